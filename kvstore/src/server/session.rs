//! A client's connection, as its own task knows it, and as the others see it and reach it.

use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Instant,
};

use bytes::{Bytes, BytesMut};
use tokio::sync::{Mutex, Notify};

use super::{
    commands::users::access::Access, outbox::Outbox, pubsub::subscriptions::Subscriptions, sentinel::Port,
    tracking::choice::Choice, waits::Wait,
};
use crate::{backup::running::Running, net::ListenerKind as Door, resp::write};

/// What a connection knows of its client.
#[derive(Clone, Debug)]
pub struct Session {
    /// Numbers the connections of this node, from 1.
    pub id: u64,
    /// The client's address.
    pub peer: SocketAddr,
    /// The address that it has reached.
    pub own: Option<SocketAddr>,
    /// Whether the client is on this node's machine.
    pub is_local: bool,
    /// How it has come: it is told addresses where it can come in the same way.
    pub door: Door,
    pub(super) port: Port,
    /// As given by `CLIENT SETNAME`.
    pub name: String,
    /// As given by `CLIENT SETINFO`: the library's name and version.
    pub library: (String, String),
    /// Whether the client speaks version 3 of the protocol.
    pub resp3: bool,
    /// Who the client is, and what it may do.
    pub(super) access: Access,
    /// As chosen by `SELECT`.
    pub database: u8,
    /// As said by `READONLY`: its reads are answered here, whoever leads.
    pub read_only: bool,
    /// The connection ends when its replies are written.
    pub close: bool,
    /// A command that sets the context of later ones, such as `MULTI` or `SELECT`, failed for a transient reason. The client
    /// may have sent those without waiting for the reply, so they are rejected, and then the connection is closed.
    pub(super) is_aborted: bool,
    /// As said by `CLIENT REPLY`.
    pub(super) muted: Muted,
    /// As said by `CLIENT TRACKING`, if it keeps copies of values.
    pub(super) tracking: Option<Choice>,
    pub(super) connected: Instant,
    /// The backup that is read over this connection, if any.
    pub(super) backup: Arc<Mutex<Option<Running>>>,
    pub(super) line: Arc<Line>,
}

/// A connection as the other tasks of this node see it, and how they reach it.
#[derive(Debug, Default)]
pub(super) struct Line {
    /// Bytes of commands and of answers that wait because the client does not read.
    waiting: [AtomicUsize; 2],
    /// What the client is sent without having asked for it.
    pub(super) outbox: Outbox,
    /// How much it listens to.
    pub(super) subscriptions: Subscriptions,
    end: OnceLock<End>,
    is_draining: AtomicBool,
    /// The connection's task is to look at what others want of it, although its client has sent nothing.
    pub(super) called: Notify,
    /// Whether the client waits in a blocking command.
    pub(super) wait: Wait,
    /// The last command's position in the table, from 1; 0 if there was none.
    command: AtomicUsize,
}

impl Line {
    /// The client has sent the command at this position of the table.
    pub(super) fn note_command(&self, index: usize) {
        self.command.store(index + 1, Relaxed);
    }

    /// The position in the table of the command that the client has sent last.
    pub(super) fn last_command(&self) -> Option<usize> {
        self.command.load(Relaxed).checked_sub(1)
    }

    /// How many bytes of commands, and of answers, wait because the client does not read.
    pub(super) fn waiting(&self) -> [usize; 2] {
        self.waiting.each_ref().map(|bytes| bytes.load(Relaxed))
    }

    /// Notes how many wait now; returns how many did.
    pub(super) fn note_waiting(&self, requests: usize, answers: usize) -> usize {
        let [old_requests, old_answers] = &self.waiting;
        old_requests.swap(requests, Relaxed) + old_answers.swap(answers, Relaxed)
    }

    /// Why the connection shall end now.
    pub(super) fn end(&self) -> Option<End> {
        self.end.get().copied()
    }

    /// Has the connection end.
    pub(super) fn end_it(&self, why: End) {
        let _ = self.end.set(why);
        self.call();
    }

    /// Has the connection closed once the commands that have arrived are answered. Blocked commands get no
    /// reply.
    pub(super) fn drain(&self) {
        self.is_draining.store(true, Relaxed);
        self.call();
    }

    pub(super) fn is_draining(&self) -> bool {
        self.is_draining.load(Relaxed)
    }

    /// Whether the connection is about to close, so that no command should keep waiting.
    pub(super) fn is_closing(&self) -> bool {
        self.is_draining() || self.end().is_some()
    }

    /// Has the connection's task look at what others want of it.
    pub(super) fn call(&self) {
        self.called.notify_one();
        self.wait.call();
    }

    /// Sends the client something that is no reply; false if it does not keep up.
    pub(super) fn push(&self, push: &Bytes) -> bool {
        let is_taken = self.outbox.put(push);
        self.called.notify_one();
        is_taken
    }
}

/// Which commands get no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Muted {
    No,
    /// The one that says so, and the one behind it.
    ThisAndNext,
    Next,
    All,
}

/// Why a connection ends although its client is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// `CLIENT KILL`.
    Killed,
    /// More waits for all clients together than may, and the most for this one.
    Crowded,
    /// It does not read what it listens to.
    Behind,
}

impl Session {
    /// Somebody at `peer` has reached this node at its address `own`.
    pub(super) fn new(id: u64, peer: SocketAddr, own: Option<SocketAddr>, door: Door, port: Port) -> Self {
        Self {
            id,
            peer,
            own,
            is_local: is_local(peer, own),
            door,
            port,
            name: String::new(),
            library: Default::default(),
            resp3: false,
            access: Access::default(),
            database: 0,
            read_only: false,
            close: false,
            is_aborted: false,
            muted: Muted::No,
            tracking: None,
            connected: Instant::now(),
            backup: Arc::default(),
            line: Arc::default(),
        }
    }

    /// Whether `CLIENT SETINFO` has named one of these libraries. Frameworks append their own name.
    pub(super) fn uses_library(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.library.0.starts_with(name))
    }

    /// Appends a reply, which is in version 3 of the protocol, in the client's version.
    pub(super) fn answer(&self, out: &mut BytesMut, reply: &[u8]) {
        if self.resp3 {
            write::version_3(out, reply);
        } else {
            write::downgrade(out, reply);
        }
    }

    /// Takes the answer to a command back, from this length on, if the client wants none.
    pub(super) fn mute(&mut self, out: &mut BytesMut, len: usize) {
        self.muted = match self.muted {
            Muted::No => return,
            Muted::ThisAndNext => Muted::Next,
            Muted::Next => Muted::No,
            Muted::All => Muted::All,
        };
        out.truncate(len);
    }
}

/// Whether both ends of a connection are on one machine: who comes from the very address that it has reached, or over
/// the loopback.
pub(super) fn is_local(peer: SocketAddr, own: Option<SocketAddr>) -> bool {
    let [peer, own] = [Some(peer), own].map(|end| end.map(|end| end.ip().to_canonical()));
    peer == own || peer.is_some_and(|peer| peer.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_on_the_node_s_machine_are_known_by_their_address() {
        for (peer, own, expected) in [
            ("127.0.0.1:50000", "127.0.0.1:6379", true),
            ("[::1]:50000", "[::1]:6379", true),
            ("10.0.0.1:50000", "10.0.0.1:6379", true),
            ("[::ffff:10.0.0.1]:50000", "10.0.0.1:6379", true),
            ("10.0.0.2:50000", "10.0.0.1:6379", false),
            ("[fd00::2]:50000", "[fd00::1]:6379", false),
        ] {
            let own = own.parse().ok();
            assert_eq!(is_local(peer.parse().unwrap(), own), expected, "{peer} to {own:?}");
        }
    }
}
