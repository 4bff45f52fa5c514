//! Which group a command goes to, and how its failure is told to the client.

use std::time::Duration;

use paxos::{ProposeError, ReadError};

use super::{Session, Shared, writer::WriteError};
use crate::{
    commands::Keys, machine::NodeAddresses, net::ListenerKind as Door, resp::Args, shards::hash_slot,
};

/// What is done with commands for a group that another node leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Route {
    /// This node serves them all the same, with the leader's help.
    #[default]
    Forward,
    /// The client is told the leader's address (`-MOVED`), as in Redis Cluster.
    Redirect,
}

/// What an error adds when it will not pass by itself.
const NO_MAJORITY: &str =
    "; this node hears no majority: start the others, or restore from a backup (see 'kvstore status')";

/// What the client is told of keys that belong to different groups.
pub(super) const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same group";

impl Shared {
    /// The index of the group that all keys of a command belong to, or the error for the client, such as a redirection
    /// unless it only reads, and this client does that here.
    pub(super) fn group_for(
        &self,
        keys: Keys,
        args: Args<'_>,
        session: &Session,
        only_reads: bool,
    ) -> Result<usize, String> {
        let stays = only_reads && session.read_only;
        let mut keys = keys.of(args);
        let first = keys.next().unwrap_or_default();
        let group = self.shards.group_of(first);
        if self.groups.len() > 1 && keys.any(|key| self.shards.group_of(key) != group) {
            return Err(CROSS_SLOT.into());
        }
        if self.settings.route == Route::Forward {
            return if self.view.is_left(group) { Err(self.not_a_member(group)) } else { Ok(group) };
        }
        // The shards deal the keys out to the groups that there are.
        let elsewhere = if self.view.is_left(group) {
            self.member_to_ask(group, session.door)
        } else if !stays && !self.groups[group].is_leader() {
            // A leader that the client does not reach is reached through this node.
            self.leader(group).and_then(|leader| self.reached(leader.node, session.door))
        } else {
            None
        };
        match elsewhere {
            Some(addresses) => Err(moved(first, &addresses)),
            None => Ok(group),
        }
    }

    /// What the client is told of its command for this key when this node is being taken out of the group, and has not done it.
    pub(super) fn leaving(&self, group: usize, key: &[u8], door: Door) -> String {
        if self.settings.route == Route::Forward {
            return self.not_a_member(group);
        }
        match self.member_to_ask(group, door) {
            Some(addresses) => moved(key, &addresses),
            None => self.propose_error(&ProposeError::Leaving),
        }
    }

    /// The error in place of `-MOVED` under [`Route::Forward`], whose clients need not understand redirects.
    fn not_a_member(&self, group: usize) -> String {
        let code = self.unavailable();
        format!(
            "{code} this node is removed from group {group}: use another node; the command did not happen"
        )
    }

    /// What the client is told of its write to a group, for this key, that has no reply.
    pub(super) fn told(&self, error: &WriteError, group: usize, key: &[u8], door: Door) -> String {
        match error {
            WriteError::Proposal(ProposeError::Leaving) => self.leaving(group, key, door),
            error => self.write_error(error),
        }
    }

    /// As [`told`](Self::told), of a read.
    pub(super) fn told_of_read(&self, error: &ReadError, group: usize, key: &[u8], door: Door) -> String {
        match error {
            ReadError::Left => self.leaving(group, key, door),
            error => self.read_error(error),
        }
    }

    /// As [`told`](Self::told), if this node leaves no group.
    pub(super) fn write_error(&self, error: &WriteError) -> String {
        match error {
            WriteError::Proposal(error) => self.propose_error(error),
            WriteError::ReplyLost => {
                "UNKNOWN the command was carried out, but its reply is not kept any more".into()
            }
            WriteError::Misfit => {
                "ERR the group does not take this node's commands: the nodes run different versions; the command did \
                 not happen"
                    .into()
            }
        }
    }

    /// What the client is told of a command that was not carried out, or may not have been.
    fn propose_error(&self, error: &ProposeError) -> String {
        match error {
            ProposeError::Overloaded { retry_after } => busy(*retry_after),
            ProposeError::Unknown => {
                "UNKNOWN the outcome is unknown: the command may have happened, or may happen later".into()
            }
            ProposeError::TooLarge { .. } => format!("ERR {error}"),
            ProposeError::Stopped(_) => format!("LOADING {error}; the command did not happen"),
            ProposeError::NotLeader { .. } | ProposeError::Leaving => {
                format!("{} {error}; the command did not happen", self.unavailable())
            }
            _ => self.no_leader("; the command did not happen"),
        }
    }

    /// What the client is told of a read that was not answered.
    pub(super) fn read_error(&self, error: &ReadError) -> String {
        match error {
            ReadError::Overloaded { retry_after } => busy(*retry_after),
            ReadError::Stopped(_) => format!("LOADING {error}"),
            ReadError::Failed(_) => format!("ERR {error}"),
            ReadError::NotLeader { .. } | ReadError::Left => format!("{} {error}", self.unavailable()),
            _ => self.no_leader(""),
        }
    }

    fn no_leader(&self, consequence: &str) -> String {
        let waited = self.settings.request_timeout.as_millis();
        let advice = if self.misses_majority() { NO_MAJORITY } else { "" };
        format!("{} no leader answered within {waited} ms{consequence}{advice}", self.unavailable())
    }

    /// Whether this node has found half of the voters dead, or more.
    fn misses_majority(&self) -> bool {
        let (heard, all) = self.voters_heard();
        all > 0 && heard <= all / 2
    }

    /// The code of the error that tells a client to try again soon.
    pub(super) fn unavailable(&self) -> &'static str {
        match self.settings.route {
            Route::Forward => "LOADING",
            Route::Redirect => "CLUSTERDOWN",
        }
    }
}

/// Sends a client elsewhere with commands for this key.
fn moved(key: &[u8], to: &NodeAddresses) -> String {
    let (host, port) = to.host_and_port();
    format!("MOVED {} {host}:{port}", hash_slot(key))
}

fn busy(retry_after: Duration) -> String {
    format!("BUSY overloaded, retry after {} ms", retry_after.as_millis().max(1))
}
