//! Who is connected.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;

use super::{
    sentinel::Port,
    session::{End, Line, Session},
    waits::Unblock,
};
use crate::net::ListenerKind as Door;

/// All connected clients.
#[derive(Debug, Default)]
pub struct Clients {
    last_id: AtomicU64,
    sessions: Mutex<BTreeMap<u64, Session>>,
    /// What waits for all clients that do not read, in bytes.
    waiting: AtomicUsize,
    /// How many clients have been disconnected because they did not read.
    unread: AtomicU64,
    is_stopping: AtomicBool,
}

impl Clients {
    /// Somebody at `peer` has reached this node at its address `own`.
    pub(super) fn connect(
        &self,
        peer: SocketAddr,
        own: Option<SocketAddr>,
        door: Door,
        port: Port,
    ) -> Session {
        let session = Session::new(self.last_id.fetch_add(1, Relaxed) + 1, peer, own, door, port);
        self.update(&session);
        if self.is_stopping.load(Relaxed) {
            session.line.drain();
        }
        session
    }

    /// Takes over what `CLIENT LIST` shows of this client.
    pub(super) fn update(&self, session: &Session) {
        self.lock().insert(session.id, session.clone());
    }

    pub(super) fn disconnect(&self, session: &Session) {
        self.note_waiting(session, 0, 0, usize::MAX);
        self.lock().remove(&session.id);
    }

    /// Notes how many bytes of commands and of answers wait now because this client does not read. If more than `limit` wait
    /// for all clients together, the one is disconnected for which most does.
    pub(super) fn note_waiting(&self, session: &Session, requests: usize, answers: usize, limit: usize) {
        let before = session.line.note_waiting(requests, answers);
        let now = requests + answers;
        self.waiting.fetch_add(now, Relaxed);
        let all = self.waiting.fetch_sub(before, Relaxed) - before;
        if now <= before || all <= limit {
            return;
        }
        let sessions = self.lock();
        // Those that end have not all given their memory back.
        let stay = || sessions.values().map(|session| &session.line).filter(|line| line.end().is_none());
        if stay().map(waiting_bytes).sum::<usize>() > limit
            && let Some(largest) = stay().max_by_key(|line| waiting_bytes(line))
        {
            largest.end_it(End::Crowded);
        }
    }

    /// How many bytes wait for all clients that do not read.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting.load(Relaxed)
    }

    /// Notes that a client is disconnected because it does not read.
    pub(super) fn count_unread(&self) {
        self.unread.fetch_add(1, Relaxed);
    }

    /// How many clients have been disconnected for that.
    pub(super) fn unread(&self) -> u64 {
        self.unread.load(Relaxed)
    }

    /// The most bytes of commands, and of answers, that wait for one client.
    pub(super) fn most_waiting(&self) -> [usize; 2] {
        let sessions = self.lock();
        [0, 1].map(|kind| {
            let waiting = sessions.values().map(|session| session.line.waiting()[kind]);
            waiting.max().unwrap_or(0)
        })
    }

    /// Has every connection end as soon as what has come over it is answered.
    pub(super) fn stop(&self) {
        self.is_stopping.store(true, Relaxed);
        self.lock().values().for_each(|session| session.line.drain());
    }

    /// Disconnects the clients that are meant; how many.
    pub(super) fn kill(&self, is_meant: impl Fn(&Session) -> bool) -> usize {
        let sessions = self.lock();
        let meant = sessions.values().filter(|session| is_meant(session));
        meant.map(|session| session.line.end_it(End::Killed)).count()
    }

    /// Whether a client is connected.
    pub(super) fn has(&self, id: u64) -> bool {
        self.lock().contains_key(&id)
    }

    /// Sends a client something that is no reply, if there is something for this one; false if it is not connected.
    pub(super) fn push_to<'a>(&self, id: u64, push: impl FnOnce(&Session) -> Option<&'a Bytes>) -> bool {
        let sessions = self.lock();
        let Some(session) = sessions.get(&id) else {
            return false;
        };
        if push(session).is_some_and(|push| !session.line.push(push)) {
            session.line.end_it(End::Behind);
        }
        true
    }

    /// How many clients wait in a blocking command.
    pub(super) fn blocked(&self) -> usize {
        self.lock().values().filter(|session| session.line.wait.is_on()).count()
    }

    /// Ends the wait of a client; whether it waited.
    pub(super) fn unblock(&self, id: u64, how: Unblock) -> bool {
        self.lock().get(&id).is_some_and(|session| session.line.wait.unblock(how))
    }

    /// How many clients are connected.
    pub fn len(&self) -> usize {
        self.lock().len()
    }

    /// Whether no client is connected.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How many clients have ever connected.
    pub fn total(&self) -> u64 {
        self.last_id.load(Relaxed)
    }

    /// Looks at every client.
    pub(super) fn for_each(&self, look: impl FnMut(&Session)) {
        self.lock().values().for_each(look);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<u64, Session>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn waiting_bytes(line: &Arc<Line>) -> usize {
    line.waiting().iter().sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn when_too_much_waits_for_all_the_one_ends_for_which_most_does() {
        let clients = Clients::default();
        let connect = || clients.connect("127.0.0.1:50000".parse().unwrap(), None, Door::Plain, Port::Data);
        let (small, large, last) = (connect(), connect(), connect());
        clients.note_waiting(&small, 10, 10, 100);
        clients.note_waiting(&large, 30, 30, 100);
        assert_eq!((clients.waiting_bytes(), clients.most_waiting()), (80, [30, 30]));
        clients.note_waiting(&last, 0, 40, 100);
        let ends = || [&small, &large, &last].map(|session| session.line.end());
        assert_eq!(ends(), [None, Some(End::Crowded), None]);
        // It is on its way out: nobody else has to go for it.
        clients.note_waiting(&last, 0, 41, 100);
        assert_eq!(ends(), [None, Some(End::Crowded), None]);
        clients.disconnect(&large);
        assert_eq!(clients.waiting_bytes(), 61);
    }
}
