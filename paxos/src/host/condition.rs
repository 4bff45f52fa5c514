//! The condition of a replica. Admission, leadership, the probes, the watchdog and the advice of `status` are pure
//! functions of it.

use serde::{Deserialize, Serialize};

/// Whether a replica serves, and if not, why; see [`Group::condition`](crate::Group::condition).
///
/// It says nothing about the rest of the group: a replica that serves may lag, or lack a leader. If several conditions
/// apply, the replica is in the last of them, which permits the least. Each that refuses requests has an
/// [alarm](crate::alarm) with the details, except [`Unconfirmed`](Self::Unconfirmed), which every rebuild passes through.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "name", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Condition {
    /// It takes commands and queries.
    Serving,
    /// Its state machine waits for something local, such as free space, and continues by itself.
    Waiting,
    /// Its state machine has stopped before a [poison](crate::Group::poison) command.
    Paused,
    /// Its state was rebuilt or repaired, and has not been compared with a peer's yet, so it does not become a voter. Or
    /// a new executable has yet to show that it continues the previous one's state.
    Unconfirmed,
    /// It votes, but its database has lost its checksums, so its rows must first be compared with a peer's.
    Unverified,
    /// It votes, but its state differs from a peer's, and no majority confirms it.
    Disputed,
    /// It votes, but its results are unconfirmed, because its SQLite or another interpreter differs from the group's.
    Standby {
        /// Nothing else is wrong, and it stays on standby until more nodes are upgraded.
        awaits_upgrade: bool,
    },
    /// It votes, but its state is outvoted, damaged or rewritten by a replay, and awaits a repair or an operator.
    Withheld,
    /// Its files are a copy, which may lack earlier votes. It votes once every other voter has answered, or after
    /// [`trust_copy`](crate::node::trust_copy).
    Copied,
    /// Its files have been deleted, unmounted or replaced. It does not vote until they are back, and its state in memory
    /// may be the last copy.
    FilesLost,
    /// It has failed or was stopped, and no longer votes.
    Halted {
        /// It would halt again after a restart, as it does if its program is too old for the log.
        awaits_operator: bool,
    },
    /// Its log contradicts the group's, so it no longer votes, also after a restart.
    Quarantined,
}

/// The state that a request needs, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// A state that clients may see.
    Any,
    /// One that keeps up with the log, at least soon.
    Recent,
    /// One that applies commands now.
    Latest,
}

impl Condition {
    pub(crate) const fn admits(self, need: Need) -> bool {
        match self {
            Self::Serving => true,
            Self::Waiting => !matches!(need, Need::Latest),
            Self::Paused => matches!(need, Need::Any),
            Self::Unconfirmed
            | Self::Unverified
            | Self::Disputed
            | Self::Standby { .. }
            | Self::Withheld
            | Self::Copied
            | Self::FilesLost
            | Self::Halted { .. }
            | Self::Quarantined => false,
        }
    }

    /// Whether clients may see the state, and it keeps up with the log, at least soon.
    pub const fn serves(self) -> bool {
        self.admits(Need::Recent)
    }

    /// Whether the state is kept from clients because it may be wrong, until it is confirmed, chosen or replaced.
    pub const fn withholds_state(self) -> bool {
        matches!(self, Self::Unverified | Self::Disputed | Self::Withheld)
    }

    /// A leader in any other condition hands over, because its service cannot perform a leader's duties.
    pub(crate) const fn may_lead(self) -> bool {
        self.admits(Need::Latest)
    }

    /// Whether the replica counts as ready once it is in sync. A rolling upgrade must get past one that awaits it.
    pub const fn may_be_ready(self) -> bool {
        matches!(self, Self::Serving | Self::Standby { awaits_upgrade: true })
    }

    /// Whether the replica still takes part in its group.
    pub const fn is_running(self) -> bool {
        !matches!(self, Self::Halted { .. } | Self::Quarantined)
    }

    /// Whether the replica can be part of a quorum.
    pub const fn votes(self) -> bool {
        self.is_running() && !matches!(self, Self::Copied | Self::FilesLost)
    }

    /// Whether an operator may rescue the state as it is. This condition can last, and on all of them.
    pub const fn allows_rescue(self) -> bool {
        matches!(
            self,
            Self::Paused
                | Self::Unverified
                | Self::Disputed
                | Self::Withheld
                | Self::Copied
                | Self::FilesLost
        )
    }

    /// Whether a restart would lose the state. A supervisor must then spare the process, whatever its other replicas need.
    pub const fn forbids_restart(self) -> bool {
        matches!(self, Self::FilesLost)
    }

    /// Whether a supervisor should restart the process. In any other condition, that would only hinder the operator.
    pub const fn needs_restart(self) -> bool {
        matches!(self, Self::Halted { awaits_operator: false })
    }

    /// What an operator should do, in words that a node's name completes. `None` if nothing is needed yet.
    pub const fn advice(self) -> Option<&'static str> {
        match self {
            Self::Serving
            | Self::Unconfirmed
            | Self::Unverified
            | Self::Disputed
            | Self::Standby { .. }
            | Self::Withheld => None,
            Self::Waiting => Some("check the disk and the file locks of"),
            Self::Paused => Some("skip the command that has paused"),
            Self::Copied => Some("end the wait of the copied"),
            Self::FilesLost => Some("put back the files of"),
            Self::Halted { .. } => Some("fix what has halted"),
            Self::Quarantined => Some("end the quarantine of"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use super::{Condition::*, *};

    #[test]
    fn admission_leadership_the_probes_the_watchdog_and_the_advice_follow_from_the_condition() {
        let table = [
            (Serving, "stale bounded latest leads ready running votes", None),
            (Waiting, "stale bounded running votes", Some("check the disk and the file locks of")),
            (Paused, "stale running votes rescue", Some("skip the command that has paused")),
            (Unconfirmed, "running votes", None),
            (Unverified, "running votes rescue withholds", None),
            (Disputed, "running votes rescue withholds", None),
            (Standby { awaits_upgrade: true }, "ready running votes", None),
            (Standby { awaits_upgrade: false }, "running votes", None),
            (Withheld, "running votes rescue withholds", None),
            (Copied, "running rescue", Some("end the wait of the copied")),
            (FilesLost, "running rescue spare", Some("put back the files of")),
            (Halted { awaits_operator: false }, "restart", Some("fix what has halted")),
            (Halted { awaits_operator: true }, "", Some("fix what has halted")),
            (Quarantined, "", Some("end the quarantine of")),
        ];
        for (condition, expected, advice) in table {
            let columns = [
                ("stale", condition.admits(Need::Any)),
                ("bounded", condition.serves()),
                ("latest", condition.admits(Need::Latest)),
                ("leads", condition.may_lead()),
                ("ready", condition.may_be_ready()),
                ("running", condition.is_running()),
                ("votes", condition.votes()),
                ("rescue", condition.allows_rescue()),
                ("withholds", condition.withholds_state()),
                ("spare", condition.forbids_restart()),
                ("restart", condition.needs_restart()),
            ];
            let holding: Vec<_> = columns.iter().filter(|(_, holds)| *holds).map(|(name, _)| *name).collect();
            assert_eq!((holding.join(" ").as_str(), condition.advice()), (expected, advice), "{condition:?}");
        }
    }
}
