//! Bugs that earlier versions had, or could easily have. They prove that the simulation finds such bugs. A unit test enables one on
//! its own thread. In any other build [`is`] is a constant, and the bugs compile to nothing.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A peer that is alive counts as having intact data, whatever it answers.
    LivePeerHasCopy,
    /// `/readyz` passes once the node knows a leader, even if its disk is not admitted.
    ReadyBeforeAdmission,
    /// A learner is promoted whether or not it has caught up.
    EarlyPromotion,
    /// The commands after a `MULTI` that a starting node has rejected run on their own.
    RejectedMultiIsForgotten,
    /// Keys are divided among as many groups as the node has opened at its start.
    GroupsAreCountedLocally,
    /// A replica that is absent or still empty holds the node's cluster version down.
    AbsentReplicaHasFirstVersion,
    /// A restored node accepts writes before its groups have a majority of their voters.
    RestoreAcceptsWrites,
    /// A first member that has lost its disk restores again, without asking the other members or waiting for them.
    RestoreRunsBesideCluster,
    /// A TTL that is set while a step of cluster time is pending loses that step.
    LagIsNotLogged,
    /// Likewise, because the end of the lag is not logged as a step.
    StepIsNotLogged,
    /// Commands see a key until the leader's `TICK` has removed it.
    ExpiryAwaitsTick,
    /// A node trusts its copy of the users, however old that is.
    UsersLeaseNeverEnds,
}

#[cfg(test)]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

#[cfg(all(test, feature = "wal", feature = "fjall"))]
pub(crate) fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

#[cfg(test)]
pub(crate) fn is(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

#[cfg(not(test))]
pub(crate) const fn is(_: Bug) -> bool {
    false
}
