//! Deliberate bugs that the simulators must find, and that `.ci/helpers/mutants` does not generate. They exist only in
//! builds with `--cfg paxos_planted`, where one is enabled by name. In any other build they compile to nothing.

macro_rules! bugs {
    ($($name:ident,)*) => {
        #[derive(Clone, Copy)]
        #[cfg_attr(not(feature = "runtime"), allow(dead_code, reason = "many are outside the core"))]
        pub(crate) enum Bug { $($name,)* }

        #[cfg(paxos_planted)]
        const NAMES: &[&str] = &[$(stringify!($name),)*];
    };
}

bugs! {
    AnyReleaseIsEvidence,
    AnyRoundConfirms,
    AnyStandbyTakesOver,
    ArchiveOmitsNeighbors,
    BatchHasOneFeedPosition,
    BatchWaitsToFill,
    CallInDoubtIsNotCancelled,
    CatchUpDropsDisputedState,
    ChangeAnsweredEarly,
    CommandsEndInOrder,
    CopiesAreEvidence,
    CopyNeedsOneAnswer,
    DigestAtWrongSlot,
    DisputedStateServes,
    DistrustedStateIsRead,
    DroppedCallShiftsReplies,
    EmptyNodesBootstrapAgain,
    EmptyPeerIsHealthy,
    EvidenceNotRestored,
    EvidenceNotShared,
    FenceIsIgnored,
    FirstDifferenceStops,
    FixedTransferTimeout,
    FlappingIsForgiven,
    ForkIgnored,
    FreezeOvertakesApply,
    FreshBeforeApplied,
    HashMismatchIgnored,
    HoleNotFilled,
    HungDonorIsAskedAgain,
    IdentityNotChecked,
    IdleTimeIsDowntime,
    InterruptedWatchStartsAgain,
    InvalidCallBlocksBatch,
    JumpedClockIsTrusted,
    KeyTakesNeighborsReply,
    LaggingProgressIsTrusted,
    LargeCallJoinsBatch,
    LastCopyIsWithheld,
    LaterTimeWins,
    LeaderWaitsForever,
    LeaseFromArrival,
    LoadRotatesLeaders,
    LongStepIsRefused,
    LostFilesVote,
    MajorityIsQuarantined,
    NewVotersNotAsked,
    OldQuorumAfterChange,
    OriginsNotInSnapshot,
    OutageGoesUnnoticed,
    OverloadIsQueued,
    PauseIsNoOutage,
    PipelineLeavesHoles,
    PlacementBootstrapsAgain,
    PlacementDoesNotSeal,
    PlacementFillsTarget,
    PlacementForgetsMoves,
    PlacementPromotesFirst,
    PlacementTrustsStaleMap,
    PlacementWithoutFence,
    PrepareWaitsForOwnDisk,
    QueryJoinsConfirmation,
    QueryOvertakesCalls,
    QuiescesWithoutConfirmation,
    RefusalShiftsReplies,
    RejoinWithoutFence,
    RemovalLeavesNoTombstone,
    ReplicasAskTheirTimer,
    RestartForgetsWrongState,
    RestartedVoterIsIgnored,
    RestoreIgnoresReaders,
    RetryLosesItsPlace,
    ReturningPeerWakesNobody,
    ReturningReplicaMissesSkip,
    RivalEndsGrant,
    RolledBackCounts,
    ServiceAwaitsPersistentDate,
    SessionTableNotInSnapshot,
    ShutdownWithoutCheckpoint,
    SkipDropsNeighbors,
    SlowCallGoesUnnoticed,
    SlowLeaderStays,
    StalledLeaderStays,
    StandbyNeedsNoMajority,
    StepExpiresKeys,
    StepIsNoOutage,
    StepIsRecordedAtOnce,
    TimeFollowsWallClocks,
    TimeIsNotShared,
    TimerDoesNotHoldCommands,
    TimerRunsTwice,
    TimerTrustsIdleLog,
    TrimBeforeSnapshot,
    UnheardPeerIsExcused,
    UnreadableStateIsStuck,
    WatchMissesChange,
    WatchResumesStale,
    WatchesShareNothing,
    WitnessRetainsNothing,
    WitnessSendsSnapshots,
}

#[cfg(paxos_planted)]
mod switch {
    use alloc::{format, string::String};
    use core::sync::atomic::{AtomicUsize, Ordering};

    use super::{Bug, NAMES};

    static PLANTED: AtomicUsize = AtomicUsize::new(usize::MAX);

    /// Enables one bug for the whole process.
    pub fn plant(name: &str) -> Result<(), String> {
        let index = NAMES.iter().position(|known| *known == name);
        let index =
            index.ok_or_else(|| format!("unknown bug {name:?}; expected one of {}", NAMES.join(", ")))?;
        PLANTED.store(index, Ordering::Relaxed);
        Ok(())
    }

    /// Enables the bug named by `PAXOS_PLANT`, if any. The scenario written for that bug must then fail.
    #[cfg(feature = "std")]
    pub fn plant_by_environment() {
        if let Ok(name) = std::env::var("PAXOS_PLANT")
            && !name.is_empty()
        {
            plant(&name).expect("PAXOS_PLANT names a bug");
        }
    }

    pub(crate) fn is(bug: Bug) -> bool {
        PLANTED.load(Ordering::Relaxed) == bug as usize
    }
}

#[cfg(paxos_planted)]
pub(crate) use self::switch::is;
#[cfg(paxos_planted)]
pub use self::switch::plant;
#[cfg(all(paxos_planted, feature = "std"))]
pub use self::switch::plant_by_environment;

/// No bug is planted in a normal build.
#[cfg(not(paxos_planted))]
pub(crate) const fn is(_bug: Bug) -> bool {
    false
}
