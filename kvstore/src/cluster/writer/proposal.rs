//! A write command in the format of the log.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kvstore_engine::{
    ValueCache,
    codec::{self, Header, Opcode},
    events::Subscribers,
    may_read_values,
};
use paxos::sessions::Call;

/// An encoded command, with space in front for its session header.
#[derive(Debug)]
pub(crate) struct Proposal(BytesMut);

impl Proposal {
    pub(crate) fn encode<'a>(
        header: Header,
        code: Opcode,
        operands: impl IntoIterator<Item = &'a [u8], IntoIter: Clone>,
    ) -> Self {
        Self(codec::encoded_with(header, Call::MAX_BYTES, code, operands))
    }

    /// The inverse of [`command`](Self::command).
    pub(crate) fn from_command(command: &[u8]) -> Self {
        let mut bytes = BytesMut::zeroed(Call::MAX_BYTES);
        bytes.extend_from_slice(command);
        Self(bytes)
    }

    pub(crate) fn may_read_disk(&self, cache: &ValueCache) -> bool {
        cache.has_unloaded_values() && may_read_values(self.command())
    }

    pub(crate) fn has_time(&self) -> bool {
        codec::header(self.command()).time.is_some()
    }

    /// The command, without the space for the session header.
    pub(crate) fn command(&self) -> &[u8] {
        &self.0[Call::MAX_BYTES..]
    }

    /// Sets the header's client tag.
    pub(crate) fn tag(&mut self, tag: u64) {
        let command = self.command();
        let header = codec::header(command);
        let tagged = Header { client: Some(tag), ..header };
        if tagged != header
            && let Some(command) = codec::with_header(command, Call::MAX_BYTES, tagged)
        {
            self.0 = command;
        }
    }

    /// Sets the counts that `PUBLISH` reports to the command's scripts. They need cluster version 9.
    pub(crate) fn set_subscribers(&mut self, subscribers: &Subscribers) {
        let counts = subscribers.as_bytes();
        if !counts.is_empty()
            && let Some(command) = codec::with_subscribers(self.command(), Call::MAX_BYTES, counts)
        {
            self.0 = command;
        }
    }

    /// Sets the header's timestamp. The command is copied unless it has one.
    pub(crate) fn stamp(&mut self, time: u64) {
        if !codec::replace_time(&mut self.0[Call::MAX_BYTES..], time)
            && let Some(stamped) = codec::with_time(self.command(), Call::MAX_BYTES, time)
        {
            self.0 = stamped;
        }
    }

    pub(super) fn with_call(self, call: &Call) -> Bytes {
        let mut header = [0; Call::MAX_BYTES];
        let mut rest = &mut header[..];
        call.put(&mut rest);
        let unused = rest.remaining_mut();
        let Self(mut bytes) = self;
        bytes.advance(unused);
        bytes[..Call::MAX_BYTES - unused].copy_from_slice(&header[..Call::MAX_BYTES - unused]);
        bytes.freeze()
    }
}
