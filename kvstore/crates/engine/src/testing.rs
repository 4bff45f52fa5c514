//! Helpers for the tests of all layers.

use bytes::{Bytes, BytesMut};
use paxos::{ApplyCommand, Ballot, Chosen, MachineError, ProposalId, StateMachine};

use crate::{
    ClusterVersion, CommandError, Machine, Operation, Shards, Store,
    codec::{self, Header},
    dispatch::{Dispatcher, apply_entry},
    exec::{context::Context, events::EventBuffer, operation::Dispatch},
    op,
};

pub(crate) fn new_store() -> Store {
    Store::for_restore(Shards::default(), 0, 0)
}

/// A store at cluster version 3, whose lower limits are quicker to reach.
pub(crate) fn store_before_v4() -> Store {
    Replica::at(ClusterVersion::V3).machine.store().clone()
}

pub(crate) fn context(store: &mut Store) -> Context<'_> {
    Context::for_write(store, None, Header { time: Some(0), ..Header::default() })
}

/// Executes an operation without advancing the revision.
pub(crate) fn execute(
    ctx: &mut Context<'_>,
    operation: Operation,
    operands: &[impl AsRef<[u8]>],
) -> Result<String, CommandError> {
    let mut reply = BytesMut::new();
    codec::with_operands(operands.iter().map(AsRef::as_ref), |operands| {
        Dispatcher.execute(ctx, &operation, operands, &mut reply)
    })?;
    Ok(String::from_utf8_lossy(&reply).into_owned())
}

/// The reply of an operation, or the text of its error.
pub(crate) fn run(store: &mut Store, operation: Operation, operands: &[&str]) -> String {
    execute(&mut context(store), operation, operands).unwrap_or_else(|error| error.to_string())
}

pub(crate) fn encoded(operation: Operation, operands: &[&str]) -> Bytes {
    codec::encoded(0, operation.code, operands.iter().map(|operand| operand.as_bytes())).freeze()
}

pub(crate) fn saved(machine: &Machine) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot().unwrap().write_to(&mut bytes).unwrap();
    bytes
}

/// Drives a machine with one command per slot.
pub(crate) trait Drive {
    fn try_apply_one(&mut self, payload: Bytes) -> Result<Bytes, MachineError>;

    fn apply_one(&mut self, payload: Bytes) -> String {
        String::from_utf8_lossy(&self.try_apply_one(payload).unwrap()).into_owned()
    }

    /// Applies a write, or answers a read.
    fn run(&mut self, operation: Operation, operands: &[&str]) -> String;
}

impl Drive for Machine {
    fn try_apply_one(&mut self, payload: Bytes) -> Result<Bytes, MachineError> {
        let slot = self.applied().next();
        let command = ApplyCommand { slot, ballot: Ballot::ZERO, id: ProposalId::default(), payload };
        let mut replies = Vec::new();
        self.apply(Chosen { upto: slot, commands: &[command] }, &mut replies)?;
        assert_eq!(replies.len(), 1);
        Ok(replies.remove(0))
    }

    fn run(&mut self, operation: Operation, operands: &[&str]) -> String {
        let payload = encoded(operation, operands);
        if operation.is_write() {
            self.apply_one(payload)
        } else {
            String::from_utf8_lossy(&self.query(payload)).into_owned()
        }
    }
}

/// A machine that receives commands by name, with a timestamp.
pub(crate) struct Replica {
    pub(crate) machine: Machine,
    pub(crate) now: u64,
}

impl Replica {
    pub(crate) fn new() -> Self {
        Self::at(ClusterVersion::NEWEST)
    }

    pub(crate) fn at(version: ClusterVersion) -> Self {
        let mut machine = Machine::default();
        machine.run(op::UPGRADE, &[&version.to_string()]);
        Self { machine, now: 1_000_000 }
    }

    pub(crate) fn apply(&mut self, payload: Bytes) -> Bytes {
        self.machine.try_apply_one(payload).unwrap()
    }

    pub(crate) fn encode(&self, operation: &Operation, operands: &[&[u8]]) -> Bytes {
        let header = Header { time: Some(self.now), ..Header::default() };
        codec::encoded_with(header, 0, operation.code, operands.iter().copied()).freeze()
    }

    pub(crate) fn call(&mut self, args: &[&[u8]]) -> Bytes {
        let operation = op::named(args[0]).unwrap();
        assert!(operation.command.takes(args.len()), "{}", args[0].escape_ascii());
        let payload = self.encode(operation, &args[1..]);
        if operation.is_write() { self.apply(payload) } else { self.machine.query(payload) }
    }

    /// The reply on one line, with spaces instead of line breaks.
    pub(crate) fn ask(&mut self, line: &str) -> String {
        let reply = self.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        String::from_utf8_lossy(&reply).trim_end().replace("\r\n", " ")
    }

    pub(crate) fn check(&mut self, cases: &[(&str, &str)]) {
        for (line, expected) in cases {
            assert_eq!(self.ask(line), *expected, "{line}");
        }
    }

    /// The cost units that a command would use.
    pub(crate) fn cost_of(&self, line: &str) -> u64 {
        let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        let entry = self.encode(op::named(args[0]).unwrap(), &args[1..]);
        apply_entry(
            &mut self.machine.store().clone(),
            &mut EventBuffer::default(),
            &entry,
            &mut BytesMut::new(),
        )
        .unwrap()
    }

    /// Removes what has expired.
    pub(crate) fn tick(&mut self) -> Bytes {
        self.apply(self.encode(&op::TICK, &[]))
    }

    /// Another replica, restored from a snapshot of this one.
    pub(crate) fn restored(&self) -> Self {
        let mut machine = Machine::default();
        machine.restore(self.machine.applied(), &mut &saved(&self.machine)[..]).unwrap();
        Self { machine, now: self.now }
    }
}
