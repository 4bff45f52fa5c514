//! What a connection gives its [pipeline](super) to work with.

use paxos_transports::tcp::Stream;

use crate::{
    resp::{Args, Parser},
    server::{Session, Shared, answers::Answers},
};

/// What a connection works with while it carries commands out.
pub(in crate::server) struct Turn<'a> {
    pub(in crate::server) shared: &'a Shared,
    pub(in crate::server) session: &'a mut Session,
    /// Has found the commands in `requests`.
    pub(in crate::server) parser: &'a Parser,
    pub(in crate::server) requests: &'a [u8],
    /// Where replies go.
    pub(in crate::server) answers: &'a mut Answers,
    pub(in crate::server) client: &'a Stream,
}

impl<'a> Turn<'a> {
    pub(super) fn command(&self, at: usize) -> Args<'a> {
        self.parser.command(at, self.requests)
    }

    /// Adds a reply, which is in version 3 of the protocol, in the client's version.
    pub(super) fn answer(&mut self, reply: &[u8]) {
        let len = self.answers.bytes.len();
        self.session.answer(&mut self.answers.bytes, reply);
        // Who wants no replies wants pushes all the same.
        let is_push = reply.first() == Some(&b'>');
        let from = if is_push { self.answers.bytes.len() } else { len };
        self.session.mute(&mut self.answers.bytes, from);
    }
}
