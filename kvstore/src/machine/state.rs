//! What a replica holds: the databases, and what the nodes say of themselves.

use std::{borrow::Cow, cell::Cell, collections::BTreeMap, mem};

use super::{
    Keyspace, Level, NodeAddresses, Record, Refused, digest, events::Noted, keyspace::Mark, scripts::Scripts,
    users::Users,
};
use crate::shards::Shards;

/// How many databases there are, by number from 0.
pub const DATABASES: u8 = 16;

/// What a replica holds.
#[derive(Clone, Debug, Default)]
pub struct State {
    /// Keys and values of the database that the present command is for; between two commands, of database 0.
    pub space: Keyspace,
    /// Where the nodes of the cluster are reached, by node id.
    pub nodes: BTreeMap<u64, NodeAddresses>,
    /// Who may use the cluster.
    pub(super) users: Users,
    /// What the group may use.
    pub level: Level,
    /// What has happened since this node was last told.
    pub(super) noted: Noted,
    /// The databases that have been used and are not selected.
    others: BTreeMap<u8, Keyspace>,
    selected: u8,
    /// The scripts that clients have sent.
    pub(super) scripts: Scripts,
    /// How the keys are divided among the groups, this one among them.
    pub(super) shards: Shards,
    /// How many steps of some 30 ns the present command or query may still take, with all that is inside of it.
    steps: Cell<u64>,
    /// Whether the command that is carried out says what time it is.
    pub(super) is_timed: bool,
    /// What time it is for who asks; means nothing to commands of the log.
    pub(super) asked_at: Cell<u64>,
    /// Where the numbers stand by which the present command or query chooses.
    chance: Cell<u64>,
}

/// So many steps one command may take, a script or a transaction with all of its commands: else others, and every replica
/// again after each restart, would wait too long.
const MAX_STEPS: u64 = 4_000_000;
/// So many bytes are copied and hashed in a step.
const BYTES_IN_A_STEP: usize = 64;

impl State {
    /// A command or query begins; who asks says what time it is, for a query.
    pub(super) fn start(&self, asked_at: Option<u64>) {
        self.steps.set(MAX_STEPS);
        self.asked_at.set(asked_at.unwrap_or_default());
        self.leave_to(self.space.revision);
    }

    /// Lets the current command take as long as it needs. Only for a state that no client waits for.
    pub(super) fn lift_cost_limit(&self) {
        // Commands multiply the remaining budget, so it stays far below `u64::MAX`.
        self.steps.set(1 << 48);
    }

    /// What is chosen at random from now on follows from this number.
    pub(super) fn leave_to(&self, chance: u64) {
        self.chance.set(digest::mix(chance));
    }

    /// A number below `end`, any of them. For a command it follows from the revision, so every replica chooses alike.
    pub(super) fn any_below(&self, end: usize) -> usize {
        self.chance.set(self.chance.get().wrapping_add(1));
        let number = u128::from(digest::mix(self.chance.get()));
        ((number * end as u128) >> 64) as usize
    }

    /// Something takes so many steps that do not show in the bytes that it names or answers.
    pub(super) fn work(&self, steps: u64) {
        self.steps.set(self.steps.get().saturating_sub(steps));
    }

    /// Whether the group has reached [`Level::METERED`].
    pub(super) fn is_metered(&self) -> bool {
        self.level >= Level::METERED
    }

    /// Counts the steps for copying or hashing so many bytes of members.
    pub(super) fn charge_bytes(&self, bytes: usize) {
        if self.is_metered() {
            self.work((bytes / BYTES_IN_A_STEP) as u64);
        }
    }

    /// As [`charge_bytes`](Self::charge_bytes), before the work is done: refuses what takes more steps than are left.
    pub(super) fn afford_bytes(&self, bytes: usize) -> Result<(), Refused> {
        self.charge_bytes(bytes);
        if self.is_metered() && self.steps() == 0 {
            return Err(Refused::new(
                "ERR so many bytes take too long for one command; ask for less at once",
            ));
        }
        Ok(())
    }

    /// What was done on another view of this state counts here too.
    pub(super) fn count_work_of(&self, view: &Self) {
        self.steps.set(view.steps.get());
        self.chance.set(view.chance.get());
    }

    /// How many steps are left.
    pub(super) fn steps(&self) -> u64 {
        self.steps.get()
    }

    /// The database that the present command is for.
    pub(super) const fn selected(&self) -> u8 {
        self.selected
    }

    /// Does something in a database, and selects the one before again.
    pub(super) fn in_database<T>(&mut self, number: u8, work: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.selected;
        self.select(number);
        let done = work(self);
        self.select(before);
        done
    }

    fn select(&mut self, number: u8) {
        if number == self.selected {
            return;
        }
        let mut next = self.others.remove(&number).unwrap_or_default();
        next.go_on_from(&self.space);
        if self.space.is_noted() && !next.is_noted() {
            next.begin();
        }
        let space = mem::replace(&mut self.space, next);
        self.others.insert(mem::replace(&mut self.selected, number), space);
    }

    /// The record of a key in a database.
    pub(super) fn record(&self, database: u8, key: &[u8]) -> Option<&Record> {
        let space = if database == self.selected { &self.space } else { self.others.get(&database)? };
        space.stored(key).filter(|record| !record.is_gone(self.space.clock))
    }

    /// The state as commands for a database see it.
    pub(super) fn seen_from(&self, number: u8) -> Cow<'_, Self> {
        if number == self.selected {
            return Cow::Borrowed(self);
        }
        Cow::Owned(self.copy_of(number))
    }

    /// A copy that has what commands for a database need. All of it is shared until one side writes to it.
    pub(super) fn copy_of(&self, number: u8) -> Self {
        let other = || self.others.get(&number).cloned().unwrap_or_default();
        let mut space = if number == self.selected { self.space.clone() } else { other() };
        space.go_on_from(&self.space);
        Self {
            space,
            level: self.level,
            shards: self.shards,
            scripts: self.scripts.clone(),
            selected: number,
            steps: self.steps.clone(),
            asked_at: self.asked_at.clone(),
            chance: self.chance.clone(),
            ..Self::default()
        }
    }

    /// Removes all keys of the selected database.
    pub(super) fn flush(&mut self) {
        self.space.clear();
        self.any_happened();
    }

    /// Has two databases take each other's place; nothing happens while writes may have to be taken back.
    pub(super) fn swap(&mut self, one: u8, other: u8) -> Result<(), Refused> {
        if self.space.is_noted() {
            return Err(Refused::new("ERR SWAPDB cannot be part of a transaction or a script"));
        }
        let third = (0..DATABASES).find(|number| ![one, other].contains(number)).unwrap_or_default();
        self.in_database(third, |state| {
            let (first, second) = (state.others.remove(&one), state.others.remove(&other));
            state.others.extend(first.map(|database| (other, database)));
            state.others.extend(second.map(|database| (one, database)));
        });
        self.any_happened();
        Ok(())
    }

    /// The current millisecond, from which TTLs are counted.
    pub(super) fn now(&self) -> u64 {
        self.space.clock.saturating_add(self.clock_lag()).max(self.asked_at.get())
    }

    /// Advances the group's clock to a command's timestamp.
    pub(super) fn advance_clock(&mut self, timestamp: u64) {
        self.space.clock = self.space.clock.max(timestamp.saturating_sub(self.clock_lag()));
    }

    /// From [`Level::V4`] on, the clock that expires keys shows the last millisecond that has completely passed.
    fn clock_lag(&self) -> u64 {
        u64::from(self.level >= Level::V4)
    }

    /// The keyspaces of all databases, the selected one first.
    pub(super) fn spaces(&self) -> impl Iterator<Item = (u8, &Keyspace)> {
        let others = self.others.iter().map(|(number, other)| (*number, other));
        [(self.selected, &self.space)].into_iter().chain(others)
    }

    /// All databases, the selected one first.
    pub(super) fn databases(&mut self) -> impl Iterator<Item = (u8, &mut Keyspace)> {
        let others = self.others.iter_mut().map(|(number, other)| (*number, other));
        [(self.selected, &mut self.space)].into_iter().chain(others)
    }

    /// The earliest deadline of all databases.
    pub(super) fn first_due(&self) -> Option<u64> {
        self.spaces().filter_map(|(_, space)| space.due.first()).min()
    }

    /// From now on writes can be taken back, until [`undo`](Self::undo) or [`keep`](Self::keep). One such span may lie in
    /// another.
    pub(super) fn begin(&mut self) -> Span {
        let marks = self.databases().map(|(number, space)| (number, space.begin())).collect();
        Span { marks, events: self.noted.len() }
    }

    /// Takes back what was written since then.
    pub(super) fn undo(&mut self, span: &Span) {
        for (number, space) in self.databases() {
            space.undo(span.mark(number));
        }
        self.noted.truncate(span.events);
    }

    /// What was written since then stays.
    pub(super) fn keep(&mut self, span: &Span) {
        for (number, space) in self.databases() {
            space.keep(span.mark(number));
        }
    }

    /// Equal states have equal digests; others have not, as good as always.
    pub(super) fn digest(&self) -> u64 {
        let nodes = self.nodes.iter().fold(0, |sum: u64, (id, addresses)| {
            let resp = digest::key_hash(addresses.resp.as_bytes());
            sum.wrapping_add(digest::record_digest(resp, addresses.http.as_bytes(), *id))
        });
        let space = &self.space;
        let first = digest::mix(space.digest().wrapping_add(nodes) ^ digest::mix(space.revision));
        // What a node of the first release makes of the same state.
        if self.level == Level::FIRST {
            return first;
        }
        let others = self.others.iter().filter(|(_, other)| !other.is_empty());
        let others = others.fold(0, |sum: u64, (number, other)| {
            sum.wrapping_add(digest::mix(other.digest() ^ digest::mix((*number).into())))
        });
        let rest = space.clock.wrapping_add(others).wrapping_add(self.users.digest());
        let scripts = digest::mix(self.scripts.digest());
        digest::mix(first ^ digest::mix(rest) ^ scripts ^ u64::from(self.level.0))
    }
}

/// From where on writes can be taken back, in each database.
#[derive(Debug)]
pub(super) struct Span {
    marks: Vec<(u8, Mark)>,
    /// So many events had been noted.
    events: usize,
}

impl Span {
    fn mark(&self, database: u8) -> Mark {
        let is_outermost = self.marks.iter().any(|(_, mark)| *mark == Mark::OUTERMOST);
        // A database that is new since then had nothing written to it before.
        let new = if is_outermost { Mark::OUTERMOST } else { Mark::BEGINNING };
        self.marks.iter().find(|(number, _)| *number == database).map_or(new, |(_, mark)| *mark)
    }
}
