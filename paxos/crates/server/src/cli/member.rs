//! `member`: lists and changes the members of a cluster.

use std::{path::PathBuf, sync::Arc, time::Duration};

use clap::{Args, Subcommand};

use super::{
    divergence,
    options::{ClientOptions, GroupOptions, OutputFormat},
    placement, step_time, trust,
};
use crate::{
    admin::{
        Action, Goal, Outcome, Protocol,
        client::{Client, exit_status},
        maintenance::Caveats,
    },
    failure::{Exit, Result},
    net::is_address,
    terminal::{Table, eprint_line, or_dash, print_json, print_line},
};

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Show the members of each group
    List(GroupOptions),
    /// Compare the members' data, and show where it differs
    Diff(GroupOptions),
    /// Give all members the data of one node; each sets its own aside
    Adopt {
        /// The id of the node whose data is right
        id: u64,
        /// Choose that node although a majority has outvoted it
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        options: GroupOptions,
    },
    /// End the report that a node's data was replaced; the next repair may then overwrite its copy
    Dismiss {
        /// The id of the node that reports it
        id: u64,
        #[command(flatten)]
        options: GroupOptions,
    },
    /// Let a node on a copied data directory vote without the other voters. An old copy can then lose writes
    Trust {
        /// The node's data directory, on this machine. The node may be running
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Step cluster time forward to the clocks of most nodes. This cannot be undone, so it asks first on a terminal
    StepTime(ClientOptions),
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
    /// In a sharded cluster, move a node's replicas to other nodes, and then remove it. The node may be down
    Drain {
        /// The node's id
        id: u64,
        /// Wait until it has been removed
        #[arg(long)]
        wait: bool,
        /// End the drain, so that the node receives its share again
        #[arg(long, conflicts_with = "wait")]
        cancel: bool,
        #[command(flatten)]
        catch_up: CatchUpOptions,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Take the leaders off a node, and do not replace it for a time, even if it is down. No data moves
    #[command(mut_arg("timeout", |timeout| timeout.default_value("30s")))]
    Maintenance {
        /// The node's id
        id: u64,
        /// How long the maintenance lasts, at most 30d
        #[arg(long = "for", value_parser = crate::duration::duration, default_value = "1h")]
        duration: Duration,
        /// End the maintenance now
        #[arg(long, conflicts_with = "duration")]
        cancel: bool,
        #[command(flatten)]
        client: ClientOptions,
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
    /// Remove all nodes with an id above LAST, before scaling down. A remaining learner takes a voter's place
    Shrink {
        /// The highest id to keep
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        last: u64,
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
pub(crate) struct Member {
    id: u64,
    address: String,
}

fn member(text: &str) -> Result<Member, String> {
    text.split_once('=')
        .and_then(|(id, address)| Some(Member { id: id.parse().ok()?, address: address.to_owned() }))
        .filter(|member| member.id > 0 && is_address(&member.address))
        .ok_or_else(|| "write the node's id and peer address, as in 4=127.0.0.1:7104".into())
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CatchUpOptions {
    /// How long a node may take to catch up (30s, 10m, 2h)
    #[arg(long, value_parser = crate::duration::duration, default_value = "10m")]
    within: Duration,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ChangeOptions {
    /// Proceed even if the cluster would lose its quorum until other nodes are up or have caught up, or if
    /// another process seems to be at the given address
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    groups: GroupOptions,
}

pub(super) async fn run(command: &MemberCommand, protocol: Arc<dyn Protocol>) -> Result {
    use MemberCommand::{
        Add, Adopt, Demote, Diff, Dismiss, Drain, List, Maintenance, Priority, Promote, Remove, Replace,
        Shrink, StepTime, Trust, Update,
    };
    let client =
        |options: &ChangeOptions| Client { force: options.force, ..options.groups.client(protocol.clone()) };
    let (options, outcomes) = match command {
        List(options) => {
            return options.show(&options.client(protocol).execute(Action::Members).await?, members);
        }
        Diff(options) => return divergence::diff(&options.client(protocol), options.client.output).await,
        Adopt { id, force, options } => {
            let client = options.client(protocol);
            return divergence::adopt(&client, paxos::NodeId(*id), *force, options.client.output).await;
        }
        Dismiss { id, options } => {
            return divergence::dismiss(&options.client(protocol), paxos::NodeId(*id), options.client.output)
                .await;
        }
        Trust { data_dir } => return trust::run(data_dir),
        StepTime(options) => return step_time::run(options, protocol).await,
        Drain { id, wait, cancel, catch_up, client: options } => {
            let client = options.client(protocol);
            let mut report = client.set_draining(*id, !cancel).await?;
            if *wait {
                report = client.drain(|node| node == *id, catch_up.within).await?;
            }
            return Ok(placement::show(&report, options.output, placement::nodes));
        }
        Maintenance { id, duration, cancel, client } => {
            return maintain(client, protocol, *id, if *cancel { Duration::ZERO } else { *duration }).await;
        }
        Add { member, promote, catch_up, options } => {
            let mut outcomes = client(options).change(member.id, Goal::Added(member.address.clone())).await?;
            if *promote && exit_status(&outcomes).is_ok() {
                outcomes = client(options).change_within(member.id, Goal::Voter, catch_up.within).await?;
            }
            (options, outcomes)
        }
        Promote { id, wait, catch_up, options } => {
            let limit = if *wait { catch_up.within } else { Duration::ZERO };
            (options, client(options).change_within(*id, Goal::Voter, limit).await?)
        }
        Demote { id, options } => (options, client(options).change(*id, Goal::Learner).await?),
        Priority { id, priority, options } => {
            (options, client(options).change(*id, Goal::Priority(*priority)).await?)
        }
        Remove { id, options } => (options, client(options).change(*id, Goal::Removed).await?),
        Shrink { last, catch_up, options } => {
            (options, client(options).shrink(*last, catch_up.within).await?)
        }
        Update { member: Member { id, address }, options } => {
            (options, client(options).change(*id, Goal::Moved(address.clone())).await?)
        }
        Replace { old, new, catch_up, options } => {
            (options, client(options).replace(*old, new.id, &new.address, catch_up.within).await?)
        }
    };
    options.groups.show(&outcomes, changes)
}

async fn maintain(
    options: &ClientOptions,
    protocol: Arc<dyn Protocol>,
    id: u64,
    duration: Duration,
) -> Result {
    let Caveats { unreachable, needed_by } = options.client(protocol).maintain(id, duration).await?;
    let seconds = duration.as_secs();
    match options.output {
        OutputFormat::Json => {
            print_json(
                &serde_json::json!({"id": id, "seconds": seconds, "unreachable": unreachable, "needed_by": needed_by}),
            );
        }
        OutputFormat::Table if duration.is_zero() => print_line!("Node {id} is no longer in maintenance."),
        OutputFormat::Table => print_line!("Node {id} leads no group, and is not replaced for {seconds} s."),
    }
    for endpoint in unreachable {
        eprint_line!("warning: {endpoint} is unreachable; it learns of this when it is back");
    }
    if let Some(group) = needed_by.first() {
        eprint_line!(
            "warning: do not stop node {id} yet: group {group} would lose its majority; see 'status'"
        );
    }
    Ok(Exit::Ok)
}

fn members(outcomes: &[Outcome]) -> Table {
    let mut table =
        Table::new(&["GROUP", "NODE", "ADDRESS", "ROLE", "LEADER", "MATCHED", "ALIVE", "DISK", "PRIORITY"]);
    for outcome in outcomes {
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
                or_dash(
                    outcome.priorities.as_ref().and_then(|all| all.get(&member.id)).copied().map(u64::from),
                ),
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
        assert_eq!((found.id, found.address.as_str()), (4, "host:7104"));
        for text in ["", "4", "4=", "host:7104", "0=host:7104", "4=host", "x=host:1"] {
            assert!(member(text).unwrap_err().contains("4=127.0.0.1:7104"), "{text}");
        }
    }
}
