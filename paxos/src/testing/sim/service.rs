//! The clients and the leader's tasks of a [`Machine`](crate::service::Machine). Each request takes a second of its time.

use std::{
    boxed::Box,
    string::{String, ToString as _},
};

use bytes::Bytes;

use super::{
    Random,
    machine::{Auditor, Script},
};
use crate::{
    service::machine::{
        format::{self, Entry, Query, Timer},
        state::State,
    },
    sessions::{Answer, Command},
    state_machine::{ApplyCommand, StateMachine},
    typed::{IF_DUE, context},
    types::Ballot,
};

/// The start of 2020.
pub(super) const START_MS: u64 = 1_577_836_800_000;

pub(super) fn stamp(start_ms: u64, random: &mut Random, unique: u64, command: Bytes) -> Bytes {
    format::stamp(start_ms + 1_000 * unique, random.below(u64::MAX), &Command::Bare(command).encode())
}

/// The service's reply within the machine's.
pub(super) fn own_reply(reply: &Bytes) -> Option<Bytes> {
    if let Answer::Reply(own) = Answer::decode(reply)? { Some(own) } else { None }
}

/// What a group's leader proposes by itself.
#[derive(Clone, Copy)]
pub(super) struct Duties {
    version: u32,
    start_ms: u64,
    leader: Option<Ballot>,
}

impl Duties {
    /// `None` unless the workload's setup activates a service.
    pub(super) fn of(setup: &[Bytes]) -> Option<Self> {
        let Entry::Raise { version, time_ms, .. } = Entry::parse(setup.first()?) else { return None };
        Some(Self { version, start_ms: time_ms, leader: None })
    }

    /// The record of an outage, or the timer's command. The simulated clients cannot choose a slot, so that is conditional.
    pub(super) fn next(
        &mut self,
        leader: Ballot,
        machine: &dyn StateMachine,
        random: &mut Random,
        unique: u64,
    ) -> Option<Bytes> {
        let now_ms = self.start_ms + 1_000 * unique;
        if self.leader < Some(leader) {
            self.leader = Some(leader);
            return Some(format::raise(self.version, now_ms));
        }
        let timer = Timer::decode(machine.try_query(Query::Timer.encode()).ok()?)
            .filter(|timer| timer.at_ms <= now_ms)?;
        Some(stamp(self.start_ms, random, unique, [IF_DUE, &timer.command].concat().into()))
    }
}

/// Runs a script that knows only the service's own commands and replies.
pub(super) struct Stamping(pub(super) Box<dyn Script>);

impl Script for Stamping {
    fn command(&mut self, random: &mut Random, unique: u64) -> Bytes {
        let command = self.0.command(random, unique);
        stamp(START_MS, random, unique, command)
    }

    fn ended(&mut self, random: &mut Random, reply: Option<&Bytes>) {
        self.0.ended(random, reply.and_then(own_reply).as_ref());
    }
}

/// Likewise an auditor, in the context of each command.
pub(super) struct InContext(pub(super) Box<dyn Auditor>, pub(super) State);

impl Auditor for InContext {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn applied(&mut self, entry: &Bytes, reply: &Bytes) -> Result<(), String> {
        let Some((command, reply)) = format::payload(entry).zip(own_reply(reply)) else { return Ok(()) };
        self.0.applied(&entry.slice_ref(command), &reply)
    }

    fn applied_entry(&mut self, entry: &ApplyCommand, reply: &Bytes) -> Result<(), String> {
        let seed = self
            .1
            .advance(entry, &Entry::parse(&entry.payload), u32::MAX)
            .map_err(|error| error.to_string())?;
        context::with_stamp(seed.map(|seed| self.1.stamp_with(seed)), || self.applied(&entry.payload, reply))
    }
}
