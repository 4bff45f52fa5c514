//! Applies one group's base and entries to a state machine, and compares its digests with the recorded ones.

use std::{
    fmt,
    io::{self, Read},
    mem,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use paxos::{
    ApplyCommand, Chosen, DigestSource, GroupId, Persistent, Slot, StateMachine, comparison::Digests,
    internal::digests,
};

use crate::{
    archive::{Anachronism, Base, Digest, Entries, Entry, History, Plan},
    platform::Progress,
};

/// Entries are merged into runs of about this size, because a database commits once per run.
const RUN_COMMANDS: usize = 256;
const RUN_BYTES: usize = 1 << 20;
/// A persistent machine may buffer its writes until a checkpoint, so it gets one as often as in a node.
const CHECKPOINT_BYTES: u64 = 256 << 20;
/// A digest that takes no longer than this is never left out.
const CHEAP_DIGEST: Duration = Duration::from_millis(10);
const USUAL_CAUSES: &str = "the state machine has changed, or is not deterministic. Restore with the release that wrote the archive, and upgrade then";

/// Creates a program's state machines.
pub(crate) trait Machines {
    type Opened;

    /// An empty machine. The previous one of the same group has been dropped.
    fn open(&mut self, group: GroupId) -> io::Result<Self::Opened>;

    /// The machine as the node runs it, with all wrappers.
    fn machine(opened: &mut Self::Opened) -> &mut dyn StateMachine;
}

/// Machines that a function opens.
pub(crate) struct OpenedBy<F>(pub(crate) F);

impl<M: StateMachine, F: FnMut(GroupId) -> io::Result<M>> Machines for OpenedBy<F> {
    type Opened = M;

    fn open(&mut self, group: GroupId) -> io::Result<M> {
        self.0(group)
    }

    fn machine(opened: &mut M) -> &mut dyn StateMachine {
        opened
    }
}

/// Which recorded digests are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scrutiny {
    /// All of them.
    Verify,
    /// The last one, and as many others as take a tenth of the time, since a digest may scan the whole state.
    Restore,
}

/// Where a replay has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replayed {
    pub group: GroupId,
    pub base: Slot,
    pub slot: Slot,
    /// The time of that slot, in Unix milliseconds.
    pub time: u64,
    pub commands: u64,
    /// How many recorded digests were compared and found equal.
    pub matched: u64,
    pub digest: Option<u64>,
    /// The next slot was left out because of its time, which is only an upper bound.
    pub is_next_late: bool,
    /// It was left out because of a time that may be wrong.
    pub anachronism: Option<Anachronism>,
    /// Set if the commands were first executed by another version of the machine's interpreter.
    pub reinterpreted: Option<Reinterpreted>,
    /// Replicas may have differed from this slot on, and no digest since shows that the cluster has served the replayed state.
    pub disputed: Option<Slot>,
    /// The first of the digests that have differed since the last match.
    pub difference: Option<Difference>,
    /// The first digest that has differed although a later one matches, so its uploader was wrong.
    pub overruled: Option<Difference>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Difference {
    slot: Slot,
    actual: u64,
    recorded: u64,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { slot, actual, recorded } = self;
        write!(f, "the digest at slot {slot} is {actual:016x}, but the cluster recorded {recorded:016x}")
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Reinterpreted {
    by: &'static str,
    /// The last slot whose result is known to be the cluster's.
    right_upto: Slot,
    differs_at: Option<Slot>,
}

impl Replayed {
    /// Whether another version of the interpreter may have computed other results.
    pub(crate) fn may_differ(&self) -> bool {
        self.reinterpreted.is_some_and(|it| it.right_upto < self.slot)
    }

    /// Fails if the state differs from the last digest that was compared.
    pub(crate) fn ensure_matches(&self) -> Result<()> {
        match (self.difference, self.disputed) {
            (None, _) => Ok(()),
            (Some(difference), None) => bail!("{difference}; {USUAL_CAUSES}"),
            (Some(difference), Some(slot)) => bail!(
                "{difference}; its replicas may have differed from slot {slot} on, and it has continued from a state that \
                 the log does not give. Choose an earlier point, or one after the next base"
            ),
        }
    }

    /// Fails if a dispute leaves it open whether this is the state that the cluster has served.
    pub(crate) fn ensure_undisputed(&self) -> Result<()> {
        let Some(first) = self.disputed else { return Ok(()) };
        bail!(
            "its replicas may have differed from slot {first} on, and no later base or digest shows which state the \
             cluster has kept; to accept the state that the log gives, restore to {}:{}",
            self.group,
            self.slot
        )
    }

    pub(crate) fn caveats(&self) -> impl Iterator<Item = String> + use<> {
        let reinterpreted = self.reinterpreted.map(|Reinterpreted { by, right_upto, differs_at }| {
            let first = right_upto.next();
            let finding = match differs_at {
                Some(last) => format!("the result of a command in slots {first} to {last} differs, and later ones cannot be checked; only the version that executed them gives the original results"),
                None if self.may_differ() => format!("slots {first} to {} have no digest to check the results against", self.slot),
                None => "the digests match, but do not cover migrations or virtual tables".into(),
            };
            format!("group {}: {by} has replayed commands that the cluster executed with another version: {finding}", self.group)
        });
        let group = self.group;
        let disputed = self.disputed.map(|first| {
            format!(
                "group {group}: its replicas may have differed from slot {first} on, so the cluster may have served \
                 another state at slot {} than the log gives",
                self.slot
            )
        });
        let overruled = self.overruled.map(|difference| {
            format!(
                "group {group}: {difference}; a later one matches, so the state of its uploader was wrong"
            )
        });
        self.time_caveat().into_iter().chain(reinterpreted).chain(disputed).chain(overruled)
    }

    fn time_caveat(&self) -> Option<String> {
        if let Some(anachronism) = self.anachronism {
            return Some(anachronism.to_string());
        }
        self.is_next_late.then(|| {
            format!(
                "slot {} of group {} is left out, but may be older than the requested time, because its uploader had \
                 restarted or fallen behind; see 'archive log'",
                self.slot.next(),
                self.group
            )
        })
    }
}

/// After an error, it must be dropped.
pub(crate) struct Replay<M: Machines> {
    opened: M::Opened,
    /// Includes `run`.
    reached: Replayed,
    /// The commands that have not been applied yet.
    run: Vec<ApplyCommand>,
    run_bytes: usize,
    bytes_since_checkpoint: u64,
    scrutiny: Scrutiny,
    /// `None` once another interpreter has made the digests differ, after which they all would.
    next_comparison: Option<Instant>,
    /// The slot and the value of the last recorded digest, with the state there, if it has not been compared.
    postponed: Option<(Slot, u64, Box<dyn DigestSource>)>,
}

impl<M: Machines> Replay<M> {
    /// Loads the base of `plan` into a new machine.
    pub(crate) fn start(
        history: &History,
        plan: &Plan,
        machines: &mut M,
        scrutiny: Scrutiny,
        progress: &mut Progress,
    ) -> Result<Self> {
        let object = &plan.base;
        let group = object.group;
        let slot = object.last;
        let mut base = history.base(object)?;
        let recorded = base.digest;
        let mut opened = machines.open(group).context("cannot open the state")?;
        let restored = M::machine(&mut opened).restore(slot, &mut BaseReader(&mut base, progress));
        // If the object is at fault, its error says more than the machine's.
        base.finish()?;
        restored.with_context(|| format!("cannot load the base at slot {slot}"))?;
        let mut replay = Self {
            opened,
            reached: Replayed {
                group,
                base: slot,
                slot,
                time: object.time,
                commands: 0,
                matched: 0,
                digest: None,
                is_next_late: false,
                anachronism: None,
                reinterpreted: None,
                disputed: None,
                difference: None,
                overruled: None,
            },
            run: Vec::new(),
            run_bytes: 0,
            bytes_since_checkpoint: 0,
            scrutiny,
            next_comparison: Some(Instant::now()),
            postponed: None,
        };
        replay.compare(recorded)?;
        replay.reached.ensure_matches()?;
        replay.reached.disputed = plan.has_suspect_base().then_some(slot);
        Ok(replay)
    }

    /// Applies the entries of `plan` up to `limit`. Returns the entry after them, if it was read.
    pub(crate) fn follow(
        &mut self,
        history: &History,
        plan: &Plan,
        limit: Option<Slot>,
        progress: &mut Progress,
    ) -> Result<Option<Entry>> {
        let mut entries = Entries::new(history, plan);
        while let Some(entry) = entries.next().transpose()? {
            if limit.is_some_and(|limit| entry.slot > limit) {
                return Ok(Some(entry));
            }
            self.push(entry)?;
            progress.advance_to(plan.base.bytes + entries.read_bytes());
        }
        Ok(entries.excluded().cloned())
    }

    pub(crate) fn push(&mut self, entry: Entry) -> Result<()> {
        let Entry { slot, time, commands, skipped, digest, is_disputed, .. } = entry;
        ensure!(slot == self.reached.slot.next(), "slot {slot} follows slot {}", self.reached.slot);
        // The effect of a skip on the sessions is defined only for a run of one entry.
        if !skipped.is_empty() {
            self.apply(Vec::new())?;
        }
        self.reached.slot = slot;
        self.reached.time = time;
        self.reached.disputed = self.reached.disputed.or_else(|| is_disputed.then_some(slot));
        self.reached.commands += commands.len() as u64;
        self.run_bytes += commands.iter().map(|command| command.payload.len()).sum::<usize>();
        self.run.extend(commands);
        if !skipped.is_empty() || self.run.len() >= RUN_COMMANDS || self.run_bytes >= RUN_BYTES {
            self.apply(skipped)?;
        }
        self.compare(digest)
    }

    /// The result is right only if it passes [`Replayed::ensure_matches`].
    pub(crate) fn finish(mut self) -> Result<(M::Opened, Replayed)> {
        if let Some((slot, recorded, frozen)) = self.postponed.take() {
            let actual = frozen.compute(&|| false).context("cannot compute a digest")?;
            self.reached.matched += u64::from(actual == recorded);
            self.reached.difference = (actual != recorded).then_some(Difference { slot, actual, recorded });
        }
        let digest = self.digest()?;
        Ok((self.opened, Replayed { digest, ..self.reached }))
    }

    /// The digest after all entries so far.
    pub(crate) fn digest(&mut self) -> Result<Option<u64>> {
        self.apply(Vec::new())?;
        let frozen = M::machine(&mut self.opened).freeze_digest();
        frozen.map(|frozen| frozen.compute(&|| false)).transpose().context("cannot compute a digest")
    }

    fn digests(&mut self) -> Result<Option<Digests>> {
        let frozen = M::machine(&mut self.opened).freeze_digest();
        frozen.map(|frozen| frozen.compute_all(&|| false)).transpose().context("cannot compute a digest")
    }

    fn apply(&mut self, skipped: Vec<ApplyCommand>) -> Result<()> {
        let machine = M::machine(&mut self.opened);
        let upto = self.reached.slot;
        let first = machine.applied().next();
        if upto < first {
            return Ok(());
        }
        paxos::internal::replay_run(machine, Chosen { upto, commands: &self.run }, skipped)
            .and_then(|()| machine.health())
            .with_context(|| format!("cannot apply slots {first} to {upto}"))?;
        if !self.run.is_empty()
            && let Some(interpreter) = machine.persistent().and_then(Persistent::interpreter)
            && let Some(right_upto) = interpreter.unconfirmed_after()
        {
            let right_upto = right_upto.max(first.previous());
            self.reached.reinterpreted.get_or_insert(Reinterpreted {
                by: interpreter.name,
                right_upto,
                differs_at: None,
            });
        }
        self.run.clear();
        self.bytes_since_checkpoint += mem::take(&mut self.run_bytes) as u64;
        if self.bytes_since_checkpoint >= CHECKPOINT_BYTES
            && let Some(database) = machine.persistent()
            && self.bytes_since_checkpoint >= database.checkpoint_bytes()
        {
            self.bytes_since_checkpoint = 0;
            database.checkpoint()?.write_to(&mut io::sink()).context("cannot write a checkpoint")?;
        }
        Ok(())
    }

    fn compare(&mut self, recorded: Option<Digest>) -> Result<()> {
        let (Some(recorded), Some(due)) = (recorded, self.next_comparison) else { return Ok(()) };
        self.apply(Vec::new())?;
        let began = Instant::now();
        let is_in_doubt = self.reached.disputed.is_some() || self.reached.difference.is_some();
        let machine = M::machine(&mut self.opened);
        self.postponed = None;
        // A frozen database would keep its old pages until the end.
        if self.scrutiny == Scrutiny::Restore && began < due && !is_in_doubt && machine.persistent().is_none()
        {
            self.postponed =
                machine.freeze_digest().map(|frozen| (self.reached.slot, recorded.value, frozen));
            return Ok(());
        }
        let Some(actual) = self.digest()? else { return Ok(()) };
        self.next_comparison = Some(due + 10 * began.elapsed().saturating_sub(CHEAP_DIGEST));
        // Release 0.2.5 has recorded another digest for a key-value state.
        if actual == recorded.value
            || self.digests()?.is_some_and(|all| digests::includes(&all, recorded.value))
        {
            self.reached.matched += 1;
            // SQLite's digest covers only changes, so it also matches if a row has differed all along.
            if self.reached.disputed.is_some() && self.digests()?.is_some_and(|all| !all.is_incomplete()) {
                self.reached.disputed = None;
            }
            let difference = self.reached.difference.take();
            self.reached.overruled = self.reached.overruled.or(difference);
            self.reached.reinterpreted.iter_mut().for_each(|it| it.right_upto = self.reached.slot);
            return Ok(());
        }
        if let Some(reinterpreted) = &mut self.reached.reinterpreted {
            reinterpreted.differs_at = Some(self.reached.slot);
            self.next_comparison = None;
            return Ok(());
        }
        let difference = Difference { slot: self.reached.slot, actual, recorded: recorded.value };
        // The uploader may have been wrong itself, which a later digest shows.
        self.reached.difference.get_or_insert(difference);
        Ok(())
    }
}

/// Reports the stored bytes, which are compressed.
struct BaseReader<'a>(&'a mut Base, &'a mut Progress);

impl Read for BaseReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.advance_to(self.0.read_bytes());
        self.0.read(buffer)
    }
}
