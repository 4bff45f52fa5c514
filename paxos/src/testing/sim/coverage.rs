//! Coverage events: rare situations that a set of runs must reach for its success to mean anything.

use core::fmt::Write;
use std::{string::String, vec::Vec};

use super::{oracle::StepCounts, paths::Paths};

macro_rules! events {
    ($(#[$attribute:meta])* $enum:ident: $($name:ident = $text:literal,)*) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $enum {
            $(#[doc = $text] $name,)*
        }

        impl $enum {
            /// All events, in declaration order.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// A description of the event.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)*
                }
            }
        }
    };
}

events! {
    /// A rare situation in the protocol, which a large set of runs should reach many times.
    Event:
    LeaderWithPendingSlots = "a new leader inherited slots that were not chosen yet",
    LeaderBehind = "a candidate was promised by a node that knew more chosen slots",
    LeaderSteppedDown = "a leader stepped down without crashing",
    PromisesDiffer = "two promises to a candidate reported a slot at different ballots",
    LeaderCrashed = "a leader crashed",
    LeaderPaused = "a leader was paused",
    AllCrashed = "all nodes crashed at once",
    NoopFilled = "a no-op was chosen",
    TwoBallots = "a slot was accepted at two ballots",
    TwoValues = "a slot was accepted with two values",
    RefusedLeader = "a leader was refused",
    CanvassDenied = "a pre-vote was denied",
    PromiseInChunks = "a promise came in several chunks",
    AcceptedOverwritten = "an acceptor replaced a value that it had accepted",
    CopiesSent = "a peer was sent entries that had been chosen without it",
    Learned = "a replica learned entries from a peer",
    Loaded = "entries were read back from the disk",
    WritesLost = "a crash lost unsynced writes",
    WritesKept = "a crash kept unsynced writes",
    WritesCut = "a crash kept some unsynced writes and lost others",
    WriteTorn = "a crash interrupted a write, which was dropped entirely",
    SharedWrite = "one write carried the changes of several groups",
    SharedWriteLost = "a crash lost a write of several groups",
    RestartedWithTail = "a replica restarted with entries above its commit index",
    SyncFailed = "a sync failed",
    FullAtSync = "a disk was full at a sync, and its node stopped",
    FullAtStart = "a node could not start because its disk was full",
    DamageAtStart = "a node found damaged records of chosen entries when it started",
    DamagedVoteAtStart = "a node found damaged records above its commit index when it started",
    DamagedMembership = "a node found its membership record damaged",
    SnapshotsLost = "a node lost the snapshots that covered its trimmed log",
    DamageAtRead = "a read or a scrub found damaged records on a running node",
    DamagePromised = "a promise reported damaged slots",
    RepairedByLearning = "a damaged slot was repaired by learning",
    RepairedByAccept = "a damaged slot was repaired by an accept",
    RepairedBySnapshot = "a damaged slot was repaired by trimming behind a snapshot",
    GroupCommit = "several writes shared a sync",
    ReplayAcrossElection = "a late message arrived after a higher ballot",
    Duplicated = "a message was delivered twice",
    Lost = "a message was lost",
    Cut = "a message was sent over a cut link",
    Refused = "the transport refused a message",
    UnknownPeer = "a node did not know where to reach another one",
    Disconnected = "a broken connection was noticed",
    Forwarded = "a command was forwarded to the leader",
    ForwardedAgain = "a command was forwarded again",
    CopySkipped = "a duplicate command was chosen and skipped",
    BatchOfMany = "an entry held several commands",
    WindowOfMany = "a leader had several slots in flight",
    WindowFull = "a leader's window was full",
    EmptyCommand = "an empty command was applied",
    ProposalUnknown = "a proposal had an unknown outcome",
    ProposalExpired = "a cancelled proposal was rejected",
    Overloaded = "a proposal was rejected for overload",
    TooLarge = "a command was rejected for its size",
    ProposalAtLeaving = "a proposal was rejected by a node that left its group, or was about to",
    NotLeader = "a proposal was rejected with a hint",
    ReadOnFollower = "a follower answered a read",
    ReadWaited = "a read waited for a slot to be applied",
    ReadAtNewLeader = "a leader was asked to read before its inherited slots were chosen",
    Transferred = "leadership was handed over on request",
    TransferRefused = "a transfer of leadership was refused, or another node led",
    TransferTimedOut = "a leadership transfer timed out",
    ToldToTakeOver = "a node was asked to take over",
    LateTakeOver = "a node was asked to take over by a leader that it no longer followed",
    GroupRested = "a group quiesced",
    WokenByRequest = "a quiesced replica was woken by a proposal or a read",
    WokenByMessage = "a quiesced leader was woken by a peer's request",
    WokenByCanvass = "a quiesced replica was woken by a pre-vote",
    WokenBySilence = "a quiesced replica was woken because a peer fell silent",
    WokenByReturn = "a quiesced leader was woken by a returning peer",
    RestedWithoutPeer = "a group quiesced while a peer was silent",
    MembershipChosen = "a membership was chosen",
    MembershipBesideDamage = "a membership was chosen while a disk was damaged",
    ChangeAcrossCut = "a membership was chosen while nodes were cut off from each other",
    MembershipAdopted = "a new leader proposed again a membership that an earlier one had proposed",
    BarrierAsked = "a leader asked new voters for promises",
    NewVoterReported = "a new voter reported entries to a leader",
    DisjointChange = "a membership had no voter in common with the one before",
    DiskPinned = "a member's disk was recorded",
    DiskLost = "a node lost its disk",
    DiskLostBesideDamage = "a node lost its disk while another disk was damaged",
    DiskLostAndJoined = "a node that had lost its disk came back without knowing any member",
    Moved = "a node moved to another address",
    DiskReadmitted = "a node was admitted with its new disk",
    DrainedBeforeRemoval = "a node that was removed had been drained before",
    DrainGivenUp = "a draining node accepted commands again",
    UnknownAtRemoved = "a proposal had an unknown outcome at a removed node",
    RemovedTold = "a node learned that it was removed",
    LeaderRemovedItself = "a leader stepped down because it was no longer a voter",
    ChangeAnswered = "a membership change was acknowledged",
    ChangeUnknown = "the outcome of a membership change stayed unknown",
    ChangeOfOldVersion = "a change for another version of the membership was refused",
    ChangeWhileAnother = "a change was refused because another was in progress",
    ChangeAtNewLeader = "a change was refused because the leader was new",
    ChangeWithoutLeader = "a change was refused because no leader was known",
    ChangeNotReady = "a change was refused because a new voter was not reached, or lagged behind",
    ChangeInvalid = "an invalid change was refused",
    ReadByLease = "a leader answered a read by its lease",
    LeaseOver = "a lease expired while a query was running",
    LeaseSucceeded = "a node got a lease within a lease's duration of another one's",
    SnapshotSwapped = "a machine was replaced by a copy restored from its snapshot",
    SnapshotTaken = "a snapshot was taken",
    SnapshotFailed = "a snapshot could not be written",
    LogTrimmed = "a log was trimmed",
    TrimWaited = "a leader kept entries for a peer that was behind",
    Trimmed = "a peer had trimmed the entries that a replica asked for",
    SnapshotGone = "a peer requested a snapshot that had been deleted",
    SnapshotDamaged = "a damaged snapshot was received, and not installed",
    ReceiverCrashed = "a replica crashed while it received a snapshot",
    FetchResumed = "a snapshot transfer resumed after its sender had crashed",
    SnapshotInstalled = "a snapshot of a peer was installed",
    InstalledAcrossElection = "the leader changed while a snapshot was fetched",
    InstallOvertaken = "a newer snapshot arrived during an installation",
    AppliesWaited = "entries waited until a snapshot was installed",
    UnknownByInstall = "a proposal had an unknown outcome because a snapshot covered it",
    RestartedFromSnapshot = "a replica restarted from a snapshot and the log after it",
    DivergedQuarantined = "a replica whose log was altered quarantined itself",
    LivesNumberedAgain = "a disk and its clock were rolled back, so incarnation numbers were reused",
    RolledBackQuarantined = "a replica whose disk was rolled back quarantined itself",
    RestartedHalfInstalled = "a replica restarted with a snapshot ahead of its log",
}

events! {
    /// A situation that only some state machines reach, so it is counted but never required.
    #[non_exhaustive]
    MachineEvent:
    HaltedOnAlteredEntry = "a state machine halted on an entry that the simulator had altered",
    CheckpointTaken = "a checkpoint was taken",
    ReopenedFromCheckpoint = "a machine was reopened from its checkpoint",
    EntrySkipped = "an entry was skipped because the database already held it",
    ReplayedThroughSessions = "an entry that the database already held was replayed through the session table",
    CrashedInCheckpoint = "a node crashed during a checkpoint",
    CrashedInRestore = "a node crashed while restoring its database",
    OlderDatabasePutBack = "an older copy of a database was put back",
    DatabaseLost = "a database was lost",
    DatabaseDistrusted = "a node started with a database from another log",
    SnapshotRemoved = "a full snapshot was deleted after its transfers",
    RestoredVoterStopped = "a voter that was restored from an image met a node with evidence",
    LossExcused = "a voter that was restored from an image formed a quorum of nodes without evidence",
    FilesLost = "running nodes lost their files",
    DirectoryMoved = "nodes started on current copies of their files",
    OldCopyWaited = "a voter on an old copy of its files met only a quorum of nodes without evidence",
    JobHung = "a job of the host never finished",
    QuarantinedByDigest = "a replica whose digest differed from a quorum's quarantined itself",
    CommandSkipped = "a group skipped a poison command",
    BootstrappedAgain = "a member bootstrapped its group again on a new disk",
    MajorityStartedEmpty = "a majority started with empty disks beside a member with data",
    GroupRemoved = "a node removed its replica of a group",
    WitnessSkipped = "a witness skipped ahead to a peer's header",
    WitnessBridged = "a group with a witness survived the failure of its nodes with data in turn",
    WitnessOutrun = "a group waited because its witness had trimmed what the only running node with data lacked",
    PermanentFaultSurvived = "a healthy majority served while the faults of the other nodes lasted",
    SkippedWithoutForce = "every member had evidence that a poison command was never acknowledged",
    SkipRefused = "an acknowledged command failed on replay, and was not skipped",
    RejoinedBesideStaleVoters = "a removed replica rejoined and met only voters that had missed its removal",
    ReadDirectly = "a read was answered without a cycle of the host",
}

/// How often each event occurred.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage {
    /// Indexed by `Event`, followed by `MachineEvent`.
    counts: Vec<u64>,
    pub(super) paths: Paths,
    pub(super) steps: StepCounts,
}

impl Default for Coverage {
    fn default() -> Self {
        Self {
            counts: std::vec![0; Event::ALL.len() + MachineEvent::ALL.len()],
            paths: Paths::default(),
            steps: StepCounts::default(),
        }
    }
}

impl Coverage {
    pub(super) fn record(&mut self, event: Event) {
        self.counts[event as usize] += 1;
    }

    pub(super) fn record_if(&mut self, condition: bool, event: Event) {
        if condition {
            self.record(event);
        }
    }

    pub(super) fn record_machine(&mut self, event: MachineEvent) {
        self.counts[Event::ALL.len() + event as usize] += 1;
    }

    /// How often this protocol event occurred.
    pub fn count(&self, event: Event) -> u64 {
        self.counts[event as usize]
    }

    /// How often this state machine event occurred.
    pub fn count_machine(&self, event: MachineEvent) -> u64 {
        self.counts[Event::ALL.len() + event as usize]
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (count, more) in self.counts.iter_mut().zip(&other.counts) {
            *count += more;
        }
        self.paths.add(&other.paths);
        self.steps.add(&other.steps);
    }

    /// The protocol events that occurred fewer than `limit` times.
    pub fn below(&self, limit: u64) -> Vec<Event> {
        Event::ALL.iter().copied().filter(|event| self.count(*event) < limit).collect()
    }

    /// One line for each protocol event, and for each state machine event that occurred.
    pub fn table(&self) -> String {
        let protocol = Event::ALL.iter().map(|event| (self.count(*event), event.name()));
        let machine = MachineEvent::ALL.iter().map(|event| (self.count_machine(*event), event.name()));
        let mut table = String::new();
        for (count, name) in protocol.chain(machine.filter(|(count, _)| *count > 0)) {
            let _ = writeln!(table, "{count:>12}  {name}");
        }
        table
    }
}
