//! Client-side caching: which client has which keys in its cache, and is told when they change.
//!
//! A client's keys are noted before they are read. What happens to keys arrives here once this node has applied it, and a read
//! that comes later sees it. So whatever a client has read, it is told of the first write that its copy does not have. Pushes
//! go out between replies only: a client never hears that a key has changed before it has the value from before.

pub(super) mod choice;
mod message;
mod table;

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use paxos::metrics::Counter;
use tokio::time::{sleep, timeout};

use self::{choice::Choice, message::Message, table::Table};
use super::{Session, Shared, clients::Clients};
use crate::{
    commands::{Command, Flags, Keys},
    machine::events::{Classes, Event, Heard},
    resp::Args,
};

/// The clients of this node that keep copies of values.
#[derive(Debug, Default)]
pub(super) struct Tracking {
    table: Mutex<Table>,
    clients: AtomicUsize,
    /// Messages that keys have changed.
    pub(super) told: Counter,
}

/// How much is tracked.
#[derive(Clone, Copy, Debug)]
pub(super) struct Counts {
    pub(super) keys: usize,
    pub(super) items: usize,
    pub(super) prefixes: usize,
}

impl Tracking {
    /// How many clients have keys tracked.
    pub(super) fn clients(&self) -> usize {
        self.clients.load(Relaxed)
    }

    pub(super) fn counts(&self) -> Counts {
        self.table().counts()
    }

    /// A client's prefixes, in order.
    pub(super) fn prefixes(&self, client: u64) -> Vec<Bytes> {
        self.table().prefixes(client)
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shared {
    /// Tracks keys for a client from now on, also those with these prefixes.
    pub(super) fn track(&self, session: &Session, choice: Choice, prefixes: &[&[u8]]) -> Result<(), String> {
        let mut table = self.tracking.table();
        table.add(session.id, choice, prefixes)?;
        self.tracking.clients.store(table.clients().len(), Relaxed);
        drop(table);
        self.choose_events();
        Ok(())
    }

    /// Tracks no keys for a client any more.
    pub(super) fn untrack(&self, session: &Session) {
        if self.tracking.clients() == 0 {
            return;
        }
        let mut table = self.tracking.table();
        table.remove(session.id);
        self.tracking.clients.store(table.clients().len(), Relaxed);
        drop(table);
        self.choose_events();
    }

    /// Notes which keys a client is about to read and to keep.
    pub(super) fn note_reads<'a>(&self, session: &Session, keys: impl IntoIterator<Item = &'a [u8]>) {
        let mut table = self.tracking.table();
        for key in keys {
            table.note(session.id, key);
        }
        while let Some(key) = table.next_to_forget() {
            self.tracking.tell_of(&mut table, &self.clients, &key, None);
        }
    }

    /// Tells clients which keys have changed.
    pub(super) fn tell_of_changes(&self, heard: &[Heard]) {
        if self.tracking.clients() == 0 {
            return;
        }
        let mut table = self.tracking.table();
        if heard.iter().any(|heard| heard.event == Event::Reset) {
            return self.tracking.tell_of_all(&mut table, &self.clients);
        }
        // Whoever reads a key now sees all of these writes, so it need not be told twice.
        let mut changed: BTreeMap<&Bytes, Option<u64>> = BTreeMap::new();
        for Heard { event, .. } in heard {
            if let Event::Key { class, key, client, .. } = event
                && class.intersects(Classes::CHANGES)
            {
                let by = changed.entry(key).or_insert(*client);
                *by = by.filter(|_| by == client);
            }
        }
        for (key, by) in changed {
            self.tracking.tell_of(&mut table, &self.clients, key, by);
        }
    }
}

/// The keys that a command may read.
pub(super) fn read_keys<'a>(command: &Command, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    // A script says which keys it uses, and not what for.
    let reads = command.flags.has(Flags::READONLY) || command.group == "scripting";
    if reads { command.keys } else { Keys::NONE }.of(args)
}

impl Tracking {
    /// Tells of a key that only the client with this number has written, or others too.
    fn tell_of(&self, table: &mut Table, clients: &Clients, key: &Bytes, by: Option<u64>) {
        let readers = table.take_readers(key);
        let mut who = table.clients_with_prefixes_of(key);
        who.extend(&readers);
        who.retain(|client| by.is_none() || table.number(*client) != by);
        // Who has written a key itself keeps it until others write.
        readers.difference(&who).for_each(|writer| table.note(*writer, key));
        if !who.is_empty() {
            let message = Message::of(Some(key));
            who.iter().for_each(|client| self.tell(table, clients, *client, &message));
        }
    }

    fn tell_of_all(&self, table: &mut Table, clients: &Clients) {
        table.forget_all();
        let message = Message::of(None);
        table.clients().for_each(|client| self.tell(table, clients, client, &message));
    }

    fn tell(&self, table: &Table, clients: &Clients, client: u64, message: &Message) {
        let Some(choice) = table.choice(client) else { return };
        self.told.increment();
        let told = choice.redirect.unwrap_or(client);
        let is_there = clients.push_to(told, |session| match session {
            Session { resp3: true, .. } => Some(&message.push),
            // Version 2 has no pushes, but subscribers get messages.
            _ if told != client && session.line.subscriptions.are_there() => Some(&message.published),
            _ => None,
        });
        if !is_there {
            let broken = Message::broken(told);
            clients.push_to(client, |session| session.resp3.then_some(&broken));
        }
    }
}

/// A node that gets no answer from a group for so long may not hear of writes to it, and has its clients forget everything.
const PATIENCE: Duration = Duration::from_secs(1);

/// Looks for ever whether this node hears what is written to a group.
pub(super) async fn watch(shared: &Shared, group: usize) {
    let mut was_left = false;
    loop {
        sleep(PATIENCE).await;
        // Nobody reads here what others serve.
        let is_left = shared.view.is_left(group);
        if shared.tracking.clients() == 0 || (is_left && was_left) {
            continue;
        }
        was_left = is_left;
        let answer = crate::machine::events::mark_caught_up(&shared.groups[group]);
        if !matches!(timeout(PATIENCE, answer).await, Ok(Ok(_))) {
            shared.tracking.tell_of_all(&mut shared.tracking.table(), &shared.clients);
        }
    }
}
