//! `kvstore member`: lists and changes the members of a cluster.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};

use super::{
    admin::{GroupOptions, describe, exit_status, or_dash},
    failure::{Exit, Failure, Result},
    terminal::{Table, eprint_line},
};
use crate::{
    admin::{Listing, Outcome, Reason},
    net::is_address,
};

/// How often to retry while a node catches up.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Subcommand)]
pub(super) enum MemberCommand {
    /// Show the members of each group
    List(GroupOptions),
    /// Add a node as a learner, which replicates but does not vote
    Add {
        /// The node's id and peer address: 4=host:port
        #[arg(value_parser = member)]
        member: Member,
        /// Wait until it has caught up, then promote it to a voter
        #[arg(long)]
        promote: bool,
        #[command(flatten)]
        catch_up: CatchUpOptions,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Promote a learner to a voter
    Promote {
        /// The node's id
        id: u64,
        /// Wait until the node has caught up
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        catch_up: CatchUpOptions,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Demote a voter to a learner
    Demote {
        /// The node's id
        id: u64,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Set a node's priority for leadership. A healthy voter with the highest priority leads
    Priority {
        /// The node's id
        id: u64,
        /// From 0, the default, to 255
        priority: u8,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Remove a node, which can then be shut down
    Remove {
        /// The node's id
        id: u64,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Replace a node: add the new one, wait until it has caught up, then swap the two. If interrupted, run
    /// it again to resume
    Replace {
        /// The id of the node to remove
        old: u64,
        /// The new node's id and peer address: 4=host:port
        #[arg(value_parser = member)]
        new: Member,
        #[command(flatten)]
        catch_up: CatchUpOptions,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Change a node's peer address, after restarting it at the new one
    Update {
        /// The node's id and new peer address: 4=host:port
        #[arg(value_parser = member)]
        member: Member,
        #[command(flatten)]
        options: ChangeOptions,
    },
}

/// A node's id and peer address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member {
    id: String,
    address: String,
}

fn member(text: &str) -> Result<Member, String> {
    text.split_once('=')
        .filter(|(id, address)| id.parse::<u64>().is_ok_and(|id| id > 0) && is_address(address))
        .map(|(id, address)| Member { id: id.to_owned(), address: address.to_owned() })
        .ok_or_else(|| "write the node's id and peer address, as in 4=127.0.0.1:7104".into())
}

#[derive(Clone, Debug, Args)]
pub(super) struct CatchUpOptions {
    /// How long a node may take to catch up (30s, 10m, 2h)
    #[arg(long, value_parser = crate::input::duration, default_value = "10m")]
    within: Duration,
}

#[derive(Clone, Debug, Args)]
pub(super) struct ChangeOptions {
    /// Proceed even if the cluster would lose its quorum until other nodes are up or have caught up, or if
    /// another process seems to be at the given address
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    groups: GroupOptions,
}

impl ChangeOptions {
    async fn execute(&self, words: &[&str]) -> Result<Vec<Outcome>> {
        let force: &[&str] = if self.force { &["FORCE"] } else { &[] };
        let words = [&["KV.MEMBER"][..], words, force].concat();
        self.groups.execute(&words).await
    }

    /// Retries for up to `limit` while a node is catching up.
    async fn retry(&self, words: &[&str], limit: Duration) -> Result<Vec<Outcome>> {
        let deadline = Instant::now() + limit;
        let mut reported = String::new();
        loop {
            let outcomes = self.execute(words).await;
            let waits = match &outcomes {
                Ok(outcomes) => waits_for(outcomes),
                // The quorum may be lost only briefly.
                Err(failure) if failure.exit == Exit::NoQuorum => Some(failure.text.clone()),
                Err(_) => None,
            };
            let Some(why) = waits.filter(|_| Instant::now() + POLL_INTERVAL < deadline) else {
                return outcomes;
            };
            if why != reported {
                eprint_line!("waiting: {why}");
                reported = why;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The reason to wait, if every group that failed may still succeed.
fn waits_for(outcomes: &[Outcome]) -> Option<String> {
    let failed: Vec<&Outcome> = outcomes.iter().filter(|outcome| !outcome.ok).collect();
    let is_temporary = |outcome: &&Outcome| {
        use Reason::{Behind, Busy, NoLeader, Unknown, Unreachable};
        matches!(outcome.reason, Some(Behind | Busy | NoLeader | Unknown | Unreachable))
    };
    failed.first().filter(|_| failed.iter().all(is_temporary)).map(|first| describe(first))
}

pub(super) async fn run(command: &MemberCommand) -> Result {
    use MemberCommand::{Add, Demote, List, Priority, Promote, Remove, Replace, Update};
    let (options, outcomes) = match command {
        List(options) => return options.show(&options.execute_as(&["KV.MEMBER", "LIST"]).await?, members),
        Add { member, promote, catch_up, options } => {
            let mut outcomes = options.execute(&["ADD", &member.id, &member.address]).await?;
            if *promote && exit_status(&outcomes).is_ok() {
                outcomes = options.retry(&["PROMOTE", &member.id], catch_up.within).await?;
            }
            (options, outcomes)
        }
        Promote { id, wait, catch_up, options } => {
            let limit = if *wait { catch_up.within } else { Duration::ZERO };
            (options, options.retry(&["PROMOTE", &id.to_string()], limit).await?)
        }
        Demote { id, options } => (options, options.execute(&["DEMOTE", &id.to_string()]).await?),
        Priority { id, priority, options } => {
            (options, options.execute(&["PRIORITY", &id.to_string(), &priority.to_string()]).await?)
        }
        Remove { id, options } => (options, options.execute(&["REMOVE", &id.to_string()]).await?),
        Update { member: Member { id, address }, options } => {
            (options, options.execute(&["UPDATE", id, address]).await?)
        }
        Replace { old, new, catch_up, options } => {
            (options, replace(&old.to_string(), new, catch_up.within, options).await?)
        }
    };
    options.groups.show(&outcomes, changes)
}

/// Every step is idempotent. The last step swaps the two nodes atomically, so the quorum never grows and
/// never depends on the new node before it has caught up.
async fn replace(old: &str, new: &Member, limit: Duration, options: &ChangeOptions) -> Result<Vec<Outcome>> {
    let listed = options.groups.execute(&["KV.MEMBER", "LIST"]).await?;
    exit_status(&listed)?;
    for group in &listed {
        let has = |id: &str| group.members.iter().any(|member| member.id.to_string() == id);
        if !has(old) && !has(&new.id) {
            let why = format!("group {}: node {old} is not a member; see 'kvstore member list'", group.group);
            return Err(Failure::new(Exit::NotFound, why));
        }
    }
    exit_status(&options.execute(&["ADD", &new.id, &new.address]).await?)?;
    let limit = if options.force { Duration::ZERO } else { limit };
    options.retry(&["REPLACE", old, &new.id, &new.address], limit).await
}

fn members(listings: &[Listing]) -> Table {
    let mut table =
        Table::new(&["GROUP", "NODE", "ADDRESS", "ROLE", "LEADER", "MATCHED", "ALIVE", "DISK", "PRIORITY"]);
    for Listing { outcome, priorities } in listings {
        for member in &outcome.members {
            let alive = member.alive.map(|alive| if alive { "yes" } else { "no" });
            table.row(vec![
                outcome.group.to_string(),
                member.id.to_string(),
                member.address.clone(),
                member.role.clone(),
                if outcome.leader == Some(member.id) { "*" } else { "" }.to_owned(),
                or_dash(member.matched),
                alive.unwrap_or("-").to_owned(),
                member.disk.clone().unwrap_or_else(|| "-".into()),
                or_dash(priorities.get(&member.id).copied().map(u64::from)),
            ]);
        }
    }
    table
}

fn changes(outcomes: &[Outcome]) -> Table {
    let mut table = Table::new(&["GROUP", "RESULT", "VERSION"]);
    for outcome in outcomes {
        let result = match (outcome.ok, outcome.changed) {
            (false, _) => "not done",
            (true, Some(true)) => "done",
            (true, _) => "unchanged",
        };
        table.row(vec![outcome.group.to_string(), result.to_owned(), or_dash(outcome.version)]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_given_as_id_and_address() {
        let found = member("4=host:7104").unwrap();
        assert_eq!((found.id.as_str(), found.address.as_str()), ("4", "host:7104"));
        for text in ["", "4", "4=", "host:7104", "0=host:7104", "4=host", "x=host:1"] {
            assert!(member(text).unwrap_err().contains("4=127.0.0.1:7104"), "{text}");
        }
    }

    #[test]
    fn only_temporary_failures_are_waited_for() {
        let failed =
            |reason| Outcome { reason: Some(reason), error: Some("why".into()), ..Outcome::default() };
        let done = Outcome { ok: true, ..Outcome::default() };
        assert_eq!(waits_for(std::slice::from_ref(&done)), None);
        let waiting = Some("group 0: why".to_owned());
        assert_eq!(waits_for(&[done, failed(Reason::Behind)]), waiting);
        assert_eq!(waits_for(&[failed(Reason::Behind), failed(Reason::NotFound)]), None);
    }
}
