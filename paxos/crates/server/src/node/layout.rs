//! What the application, and not its operator, decides about a node.

use paxos::GroupId;

use crate::{
    error::{ConfigError, Mismatch, StartError},
    failure::Failure,
    shards::{GROUP, HOME},
};

/// The groups of a node, and the entries of its data directory. The groups are numbered from 0.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Layout {
    /// The number of groups, at most 1,024. The default is that of the existing cluster or the backup, or else 1.
    pub groups: Option<u16>,
    /// Whether to shard a cluster that has never been sharded, once all its nodes are up. A restore then divides the
    /// groups among the initial members. It needs [`Starting::place`](super::Starting::place).
    pub is_sharded: bool,
    /// The subdirectory of the log; `log` by default. If it is empty, the log is in the data directory itself, which
    /// it locks, and the server never deletes an unfinished restore: the next attempt must overwrite it.
    pub log: &'static str,
    /// The entries of the data directory in which the application keeps its state. A restore begins only if they
    /// are absent or empty, and empties them if it is interrupted.
    pub state: Vec<String>,
    /// The limit on incoming peer connections: two per node, plus those that are closing.
    pub peer_connections: usize,
    /// Whether the peer port accepts handles in other processes; see [`Starting::offer`](super::Starting::offer).
    pub accepts_handles: bool,
    pub(crate) kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Application,
    /// The only group is [`GROUP`].
    Service,
    /// Group 0 holds nothing but the placement map.
    ShardedService,
}

impl Default for Layout {
    fn default() -> Self {
        Self {
            groups: None,
            is_sharded: false,
            log: "log",
            state: Vec::new(),
            peer_connections: 64,
            accepts_handles: false,
            kind: Kind::Application,
        }
    }
}

impl Layout {
    /// All of a cluster's `count` groups.
    pub(super) fn all_groups(&self, count: u16) -> impl Iterator<Item = GroupId> + use<> {
        let first = if self.kind == Kind::Service { GROUP } else { HOME };
        (first.0..).take(count.into()).map(GroupId)
    }

    /// Those that hold the application's state.
    pub(crate) fn data_groups(&self, count: u16) -> Vec<GroupId> {
        self.all_groups(count).skip((self.kind == Kind::ShardedService).into()).collect()
    }

    /// A service has no flag for its number of groups.
    pub(super) fn explain(&self, error: StartError) -> Failure {
        let (owner, found, own) = match error {
            _ if self.kind == Kind::Application => return error.into(),
            StartError::Mismatch(_, Mismatch::Groups { stored, given }) => ("data directory", stored, given),
            StartError::Config(ConfigError::OtherGroups { actual, given }) => ("cluster", actual, given),
            _ => return error.into(),
        };
        let [found, own] = [found, own].map(|groups| groups.saturating_sub(1));
        Failure::usage(format!(
            "this program has {own} shards, but the {owner} has {found}; run the program that created it"
        ))
    }
}
