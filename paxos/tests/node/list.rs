//! A state machine for tests.

use std::{
    sync::Arc,
    thread::{self, ThreadId},
    time::Duration,
};

use bytes::Bytes;
use paxos::{
    ApplyCommand, Chosen, MachineError, ParallelReader, QueryError, ReadView, Slot, SnapshotSource,
    StateMachine,
};

use crate::doubles::Gate;

/// The longest wait at the gate. It turns a deadlock into a failure if the machine blocks the test's thread.
const MAX_WAIT: Duration = Duration::from_secs(20);

/// Records all commands in order and replies with each one's position. The commands `fail`, `panic`, `block`
/// and `slow` inject faults. `wait` and `declared wait` block until the gate is opened, and only the latter
/// is declared slow. `block` and `wait` also work as queries.
/// The query `frozen wait` blocks in the same way, but on a copy of the list.
#[derive(Clone, Default)]
pub(crate) struct List {
    applied: Slot,
    pub(crate) commands: Vec<Bytes>,
    /// The thread on which `apply` was last called.
    pub(crate) applied_on: Option<ThreadId>,
    gate: Arc<Gate>,
}

impl List {
    pub(crate) fn gated() -> (Self, Arc<Gate>) {
        let list = Self::default();
        let gate = list.gate.clone();
        (list, gate)
    }

    fn delay(&self, request: &[u8]) {
        match request {
            b"block" => thread::sleep(Duration::from_millis(100)),
            b"slow" => thread::sleep(Duration::from_millis(1)),
            b"wait" | b"declared wait" | b"frozen wait" => {
                assert!(self.gate.pass_within(MAX_WAIT), "the gate stayed closed");
            }
            _ => {}
        }
    }
}

impl StateMachine for List {
    fn applied(&self) -> Slot {
        self.applied
    }

    fn may_be_slow(&self, command: &[u8]) -> bool {
        command == b"declared wait"
    }

    fn query_may_be_slow(&self, query: &[u8]) -> bool {
        self.may_be_slow(query) || query == b"frozen wait"
    }

    fn freeze_reader(&self) -> Option<Arc<dyn ParallelReader>> {
        Some(Arc::new(self.clone()))
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        for ApplyCommand { payload, .. } in chosen.commands {
            match &**payload {
                b"fail" => return Err(MachineError::new("asked to fail")),
                b"panic" => panic!("asked to panic"),
                other => self.delay(other),
            }
            self.commands.push(payload.clone());
            replies.push(Bytes::from(self.commands.len().to_string()));
        }
        self.applied = chosen.upto;
        self.applied_on = Some(thread::current().id());
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        assert_ne!(&*query, b"panic", "asked to panic");
        self.delay(&query);
        Bytes::from(
            self.commands
                .iter()
                .map(|command| String::from_utf8_lossy(command))
                .collect::<Vec<_>>()
                .join(" "),
        )
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(Frozen(self.commands.clone())))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn std::io::Read) -> Result<(), MachineError> {
        let mut text = String::new();
        from.read_to_string(&mut text).map_err(|error| MachineError::new(error.to_string()))?;
        self.commands = text.lines().map(|line| Bytes::copy_from_slice(line.as_bytes())).collect();
        self.applied = upto;
        Ok(())
    }

    fn digest(&self) -> Option<u64> {
        Some(self.commands.iter().flatten().fold(0, |digest, byte| {
            u64::from(*byte).wrapping_add(digest).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        }))
    }
}

impl ParallelReader for List {
    fn view(&self) -> Result<Box<dyn ReadView + '_>, QueryError> {
        Ok(Box::new(self))
    }

    fn max_views(&self) -> usize {
        1
    }

    fn accepts(&self, queries: &[Bytes]) -> bool {
        queries == ["frozen wait"]
    }
}

impl ReadView for &List {
    fn query(&mut self, query: Bytes) -> Result<Bytes, QueryError> {
        self.try_query(query)
    }
}

/// A snapshot with one command per line.
struct Frozen(Vec<Bytes>);

impl SnapshotSource for Frozen {
    fn write_to(self: Box<Self>, to: &mut dyn std::io::Write) -> std::io::Result<()> {
        for command in self.0 {
            to.write_all(&command)?;
            to.write_all(b"\n")?;
        }
        Ok(())
    }
}
