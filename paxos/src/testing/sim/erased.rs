//! A [`Workload`] without its machine's type, so that the simulator is compiled once, not once per workload.

use std::{
    boxed::Box,
    format,
    panic::{AssertUnwindSafe, catch_unwind},
    string::String,
    vec::Vec,
};

use bytes::Bytes;

use super::{
    Random,
    machine::{Auditor, PayloadKind, Script, Workload},
    oracle::Violation,
    service::{InContext, START_MS, Stamping, own_reply, stamp},
};
use crate::{
    service::machine::{self, state::State},
    state_machine::{MachineError, SnapshotSource, StateMachine},
    testing::{database::Database, storage::Place},
    types::NodeId,
};

pub(super) type Machine = Box<dyn StateMachine>;

pub(super) trait AnyWorkload {
    fn machine(&self) -> Machine;
    fn database(&self) -> Option<Box<dyn AnyDatabase>>;
    fn command(&self, random: &mut Random, unique: u64) -> Bytes;
    fn query(&self, random: &mut Random) -> Bytes;
    fn setup(&self) -> Vec<Bytes>;
    fn is_failure(&self, reply: &Bytes) -> bool;
    fn script(&self) -> Option<Box<dyn Script>>;
    fn auditor(&self) -> Option<Box<dyn Auditor>>;
    fn place(&self) -> Option<Box<dyn Place>>;
    fn show(&self, kind: PayloadKind, bytes: &Bytes) -> String;
}

impl<W: Workload> AnyWorkload for W {
    fn machine(&self) -> Machine {
        match self.as_service() {
            Some((_, wrap)) => wrap(W::machine(self)),
            None => Box::new(W::machine(self)),
        }
    }

    fn database(&self) -> Option<Box<dyn AnyDatabase>> {
        Some(Box::new(Typed(W::database(self)?)))
    }

    fn command(&self, random: &mut Random, unique: u64) -> Bytes {
        let command = W::command(self, random, unique);
        if self.as_service().is_some() { stamp(START_MS, random, unique, command) } else { command }
    }

    fn query(&self, random: &mut Random) -> Bytes {
        W::query(self, random)
    }

    fn setup(&self) -> Vec<Bytes> {
        self.as_service()
            .map(|(version, _)| machine::format::raise(version, START_MS))
            .into_iter()
            .chain(W::setup(self))
            .collect()
    }

    fn is_failure(&self, reply: &Bytes) -> bool {
        W::is_failure(self, reply)
    }

    fn script(&self) -> Option<Box<dyn Script>> {
        let script = W::script(self)?;
        Some(if self.as_service().is_some() { Box::new(Stamping(script)) } else { script })
    }

    fn auditor(&self) -> Option<Box<dyn Auditor>> {
        let auditor = W::auditor(self)?;
        Some(if self.as_service().is_some() {
            Box::new(InContext(auditor, State::default()))
        } else {
            auditor
        })
    }

    fn place(&self) -> Option<Box<dyn Place>> {
        W::place(self)
    }

    fn show(&self, kind: PayloadKind, bytes: &Bytes) -> String {
        let own = match (self.as_service(), kind) {
            (Some(_), PayloadKind::Command) => {
                machine::format::payload(bytes).map(|command| bytes.slice_ref(command))
            }
            (Some(_), PayloadKind::Reply) => own_reply(bytes),
            _ => Some(bytes.clone()),
        };
        own.map_or_else(|| "(the library's own)".into(), |own| W::show(self, kind, &own))
    }
}

pub(super) trait AnyDatabase {
    fn open(&mut self) -> Machine;
    fn backup(&self) -> Box<dyn AnyDatabase>;
    fn lose_unsynced(&mut self, random: &mut Random);
}

struct Typed<M>(Box<dyn Database<M>>);

impl<M: StateMachine> AnyDatabase for Typed<M> {
    fn open(&mut self) -> Machine {
        Box::new(self.0.open())
    }

    fn backup(&self) -> Box<dyn AnyDatabase> {
        Box::new(Self(self.0.backup()))
    }

    fn lose_unsynced(&mut self, random: &mut Random) {
        self.0.lose_unsynced(random);
    }
}

/// Calls into a node's state machine, and turns an error or a panic into a violation.
pub(super) fn call_machine<T>(
    node: NodeId,
    call: impl FnOnce() -> Result<T, MachineError>,
) -> Result<T, Violation> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(result) => result.map_err(|error| Violation::new("machine", format!("{node}: {error}"))),
        Err(panic) => Err(Violation::of_panic(&*panic)),
    }
}

pub(super) fn write_source(node: NodeId, source: Box<dyn SnapshotSource>) -> Result<Vec<u8>, Violation> {
    let mut bytes = Vec::new();
    let written = call_machine(node, || Ok(source.write_to(&mut bytes)))?;
    written
        .map_err(|error| Violation::new("machine", format!("{node} cannot write its snapshot: {error}")))?;
    Ok(bytes)
}
