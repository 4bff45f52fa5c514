//! Wraps a workload's state machine: varies the hints that choose where the host calls it, reveals the slot
//! that each query saw, and injects the machine's own faults.

use std::{
    boxed::Box,
    io::Read,
    string::ToString,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    vec::Vec,
};

use bytes::{Buf, Bytes};

use crate::{
    state_machine::{
        ApplyCommand, Chosen, DigestSource, Digests, FaultKind, FileCheck, MachineError, ParallelReader,
        Persistent, Provenance, QueryError, ReadView, SnapshotSource, StateMachine,
    },
    support::unwind::lock,
    testing::{
        database::Interrupted,
        sim::{
            cluster::world::World,
            erased::{Machine, call_machine},
            oracle::Violation,
        },
    },
    types::{NodeId, Slot},
};

/// Faults of one group's state machine on one node. They survive restarts.
#[derive(Debug, Default)]
pub(crate) struct Defects {
    /// The slot whose commands make `apply` fail, or zero.
    poison: AtomicU64,
    has_diverged: AtomicBool,
}

impl Defects {
    pub(crate) fn set_poison(&self, slot: Slot) {
        self.poison.store(slot.0, Relaxed);
    }

    pub(super) fn has_poison(&self) -> bool {
        self.poison.load(Relaxed) > 0
    }

    /// Makes the digest that replicas compare differ from the true one, until a peer's snapshot is installed.
    pub(crate) fn set_diverged(&self, has_diverged: bool) {
        self.has_diverged.store(has_diverged, Relaxed);
    }

    pub(crate) fn has_diverged(&self) -> bool {
        self.has_diverged.load(Relaxed)
    }
}

/// An error or a panic of the workload's machine.
pub(super) struct Failure {
    pub(super) violation: Violation,
    /// The command that it was applying.
    pub(super) command: Option<ApplyCommand>,
}

/// The simulator's view of a machine, wherever the host has lent it.
#[derive(Default)]
pub(super) struct Probe {
    applied: AtomicU64,
    frozen_at: AtomicU64,
    /// Set at a crash: the thousandths of a snapshot that a restore still reads.
    crashes_after: OnceLock<usize>,
    failure: Mutex<Option<Failure>>,
}

impl Probe {
    /// The slot at which the machine was last frozen for a full snapshot.
    pub(super) fn frozen_at(&self) -> Slot {
        Slot(self.frozen_at.load(Relaxed))
    }

    /// Makes a restore fail after `permille` of the snapshot. From 1000 on it fails after it has completed.
    pub(super) fn crash_in_restore(&self, permille: usize) {
        self.crashes_after.get_or_init(|| permille);
    }

    pub(super) fn take_failure(&self) -> Option<Failure> {
        lock(&self.failure).take()
    }

    /// Calls the machine of `node`. A panic is an ordinary error.
    fn call<T>(
        node: NodeId,
        call: impl FnOnce() -> Result<T, MachineError>,
    ) -> Result<T, (Violation, FaultKind)> {
        let mut kind = FaultKind::Ordinary;
        let result = call_machine(node, || call().inspect_err(|error| kind = error.kind));
        result.map_err(|violation| (violation, kind))
    }

    fn fail(&self, (violation, kind): (Violation, FaultKind), command: Option<ApplyCommand>) -> MachineError {
        let error = MachineError { kind, why: violation.detail.clone() };
        *lock(&self.failure) = Some(Failure { violation, command });
        error
    }
}

/// The answer to every query is the slot of the state that it saw.
pub(super) fn slot_of(answer: &Bytes) -> Slot {
    Slot(answer.clone().try_get_u64_le().unwrap_or_default())
}

fn answer_at(slot: Slot) -> Bytes {
    Bytes::copy_from_slice(&slot.0.to_le_bytes())
}

/// What a machine declares in addition to the workload's own hints. Replicas may differ in all but the last.
#[derive(Clone, Copy, Debug)]
struct Hints {
    may_block: bool,
    has_slow_commands: bool,
    has_slow_queries: bool,
    has_reader: bool,
    has_frozen_reader: bool,
    max_views: usize,
    is_digest_stable: bool,
}

/// True for about one of every `share` payloads.
fn is_one_of(share: u8, payload: &[u8]) -> bool {
    payload.iter().take(16).fold(0, |sum: u8, byte| sum.wrapping_add(*byte)) % share == 0
}

pub(super) struct Probed {
    pub(super) machine: Machine,
    node: NodeId,
    hints: Hints,
    probe: Arc<Probe>,
    defects: Arc<Defects>,
}

impl Probed {
    fn database(&mut self) -> &mut dyn Persistent {
        self.machine.persistent().expect("a machine stays persistent")
    }

    pub(super) fn new(
        world: &mut World<'_>,
        node: NodeId,
        machine: Machine,
        defects: Arc<Defects>,
    ) -> (Self, Arc<Probe>) {
        let random = &mut world.random;
        let hints = Hints {
            may_block: random.chance(250),
            has_slow_commands: random.chance(250),
            has_slow_queries: random.chance(300),
            has_reader: random.chance(300),
            has_frozen_reader: random.chance(500),
            max_views: 1 + random.index(3),
            is_digest_stable: world.plan.are_digests_stable,
        };
        let probe = Arc::new(Probe { applied: machine.applied().0.into(), ..Probe::default() });
        (Self { machine, node, hints, probe: probe.clone(), defects }, probe)
    }

    fn reader_of(
        &self,
        inner: Option<Arc<dyn ParallelReader>>,
        frozen_at: Option<Slot>,
    ) -> Arc<dyn ParallelReader> {
        Arc::new(Reader { inner, probe: self.probe.clone(), frozen_at, max_views: self.hints.max_views })
    }
}

impl StateMachine for Probed {
    crate::forward_state_machine!(
        self.machine,
        except apply, snapshot, restore, try_query, may_block, may_be_slow, query_may_be_slow, reader,
        freeze_reader, freeze_digest, digest_is_stable, persistent
    );

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        self.machine.persistent()?;
        Some(self)
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        let poison = Slot(self.defects.poison.load(Relaxed));
        if chosen.commands.iter().any(|command| command.slot == poison) {
            return Err(MachineError::new("a simulated poison command"));
        }
        Probe::call(self.node, || crate::testing::contexts::apply(&mut self.machine, chosen, replies))
            // The failing command is the first one without a reply.
            .map_err(|failure| self.probe.fail(failure, chosen.commands.get(replies.len()).cloned()))?;
        self.probe.applied.store(chosen.upto.0, Relaxed);
        Ok(())
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        self.probe.frozen_at.store(self.machine.applied().0, Relaxed);
        Probe::call(self.node, || self.machine.snapshot()).map_err(|failure| self.probe.fail(failure, None))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn Read) -> Result<(), MachineError> {
        let restore = || {
            let Some(permille) = self.probe.crashes_after.get() else {
                return self.machine.restore(upto, from);
            };
            let mut bytes = Vec::new();
            from.read_to_end(&mut bytes).map_err(|error| MachineError::new(error.to_string()))?;
            match bytes.get(..bytes.len() * permille / 1_000).filter(|_| *permille < 1_000) {
                Some(prefix) => self.machine.restore(upto, &mut Read::chain(prefix, Interrupted))?,
                None => self.machine.restore(upto, &mut &bytes[..])?,
            }
            Err(MachineError::new("a simulated crash"))
        };
        Probe::call(self.node, restore).map_err(|failure| self.probe.fail(failure, None))?;
        self.probe.applied.store(upto.0, Relaxed);
        self.defects.set_diverged(false);
        Ok(())
    }

    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        // The workload may contain queries that its machine rejects.
        let _ = crate::testing::contexts::query(self.applied(), || self.machine.try_query(query));
        Ok(answer_at(self.machine.applied()))
    }

    fn may_block(&self) -> bool {
        self.machine.may_block() || self.hints.may_block
    }

    fn may_be_slow(&self, command: &[u8]) -> bool {
        self.machine.may_be_slow(command) || (self.hints.has_slow_commands && is_one_of(3, command))
    }

    fn query_may_be_slow(&self, query: &[u8]) -> bool {
        self.machine.query_may_be_slow(query) || (self.hints.has_slow_queries && is_one_of(2, query))
    }

    fn reader(&self) -> Option<Arc<dyn ParallelReader>> {
        let inner = self.machine.reader();
        (inner.is_some() || self.hints.has_reader).then(|| self.reader_of(inner, None))
    }

    fn freeze_reader(&self) -> Option<Arc<dyn ParallelReader>> {
        let inner = self.machine.freeze_reader();
        (inner.is_some() || self.hints.has_frozen_reader).then(|| self.reader_of(inner, Some(self.applied())))
    }

    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        let source = self.machine.freeze_digest()?;
        Some(if self.defects.has_diverged() { Box::new(Diverged(source)) } else { source })
    }

    fn digest_is_stable(&self) -> bool {
        self.hints.is_digest_stable
    }
}

/// Leaves out `interpreter`: all simulated nodes have the same one, and the oracles know only the clients' commands.
impl Persistent for Probed {
    fn provenance(&mut self) -> Option<Provenance> {
        self.machine.persistent()?.provenance()
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        self.database().set_provenance(provenance)
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        self.database().checkpoint()
    }

    fn checkpoint_bytes(&mut self) -> u64 {
        self.database().checkpoint_bytes()
    }

    fn reopen(&mut self, upto: Slot, from: &mut dyn Read) -> Result<(), MachineError> {
        self.database().reopen(upto, from)
    }

    fn file_check(&mut self) -> Option<Box<dyn FileCheck>> {
        self.database().file_check()
    }
}

struct Diverged(Box<dyn DigestSource>);

impl DigestSource for Diverged {
    fn compute(self: Box<Self>, cancelled: &dyn Fn() -> bool) -> Result<u64, MachineError> {
        self.0.compute(cancelled).map(|digest| !digest)
    }

    fn compute_all(self: Box<Self>, cancelled: &dyn Fn() -> bool) -> Result<Digests, MachineError> {
        Ok(Digests { declines_repair: false, ..self.0.compute_all(cancelled)?.map_each(|digest| !digest) })
    }
}

/// The machine's own reader, or else one that runs no query and only reports the slot.
struct Reader {
    inner: Option<Arc<dyn ParallelReader>>,
    probe: Arc<Probe>,
    frozen_at: Option<Slot>,
    max_views: usize,
}

impl ParallelReader for Reader {
    fn view(&self) -> Result<Box<dyn ReadView + '_>, QueryError> {
        let inner = self.inner.as_deref().map(ParallelReader::view).transpose()?;
        let slot = self.frozen_at.unwrap_or_else(|| Slot(self.probe.applied.load(Relaxed)));
        Ok(Box::new(View { inner, slot }))
    }

    fn max_views(&self) -> usize {
        self.inner.as_ref().map_or(self.max_views, |inner| inner.max_views())
    }

    fn accepts(&self, queries: &[Bytes]) -> bool {
        match &self.inner {
            Some(inner) => inner.accepts(queries),
            None => !queries.iter().all(|query| is_one_of(5, query)),
        }
    }
}

struct View<'a> {
    inner: Option<Box<dyn ReadView + 'a>>,
    slot: Slot,
}

impl ReadView for View<'_> {
    fn query(&mut self, query: Bytes) -> Result<Bytes, QueryError> {
        let _ = self.inner.as_mut().map(|inner| inner.query(query));
        Ok(answer_at(self.slot))
    }

    fn query_if_short(&mut self, query: Bytes) -> Option<Result<Bytes, QueryError>> {
        (!is_one_of(3, &query)).then(|| self.query(query))
    }
}
