//! The `KV.*` commands for operators. They reply with JSON.
//!
//! `KV.LEADER`, `KV.MEMBER` and `KV.SNAPSHOT` act on all groups in parallel, or on the one that `GROUP n`
//! names.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::try_join_all;
use kvstore_engine::{
    CommandError::{NotAnInteger, Syntax},
    Flags,
};
use paxos::{ClusterId, NodeId};
use paxos_server::{
    admin,
    admin::{Action, Goal, PlacementChange, Request},
};
use serde::{Deserialize, Serialize};

use crate::{
    admin::{ClientView, status},
    backup::Header,
    cluster::{Cluster, Replica},
    coordinator::{Coordinator, Failure, Job, RequestError, invalid},
    net::{ListenerKind, is_address},
    planted,
    planted::Bug,
    resp::{Args, is, number, write},
    server::context::{ALWAYS, Context, HandlerResult, Row, run_async},
    services::{
        backup::BackupError,
        catalog::{Subcommand, Traits},
    },
};

pub(super) const ROWS: &[Row] = &[
    Row::new(
        "kv.backup",
        -2,
        Flags::ADMIN.and(Flags::NO_MULTI).and(Flags::NOSCRIPT),
        run_async!(backup),
        "Streams a backup: BEGIN [group ...] returns its header, and NEXT the next chunk, which is empty at the end. \
         RESCUE is like BEGIN, but accepts the state of a replica that does not serve. WAIT postpones the timeout of a minute",
    ),
    Row::new(
        "kv.leader",
        -1,
        Flags::ADMIN,
        run_async!(leader),
        "Returns each group's leader; TRANSFER changes it",
    ),
    Row::new(
        "kv.member",
        -2,
        Flags::ADMIN,
        run_async!(member),
        "Lists and changes the members of the cluster",
    )
    .subcommands(MEMBER),
    Row::new(
        "kv.placement",
        -2,
        Flags::ADMIN,
        run_async!(placement),
        "Shows and changes where the groups are",
    )
    .subcommands(&[
        Subcommand::new(
            "set",
            -4,
            "[SHARDED YES|NO] [VOTERS <count>] [REPLACE-AFTER <ms>] [PAUSED YES|NO] [DRAIN|UNDRAIN <id>] \
             [PIN <group>=<id>,...|UNPIN <group>]",
            "Change the policy, drain a node or pin a group, and return the placement",
        )
        .admin(),
        Subcommand::new("show", 2, "", "Return the policy, the nodes and the groups").admin(),
    ]),
    Row::new(
        "kv.skip",
        -1,
        Flags::ADMIN,
        run_async!(skip),
        "Lists the commands that this node cannot apply, or skips the one in a slot on all nodes",
    ),
    Row::new("kv.snapshot", -2, Flags::ADMIN, run_async!(snapshot), "SAVE takes snapshots on this node"),
    Row::new("kv.status", 1, ALWAYS, run_async!(report), "Returns the status of this node")
        .traits(Traits::DIAGNOSTIC),
];

const MEMBER: &[Subcommand] = &[
    Subcommand::new("add", -4, "<id> <host:port>", "Add a node as a learner").admin(),
    Subcommand::new("adopt", -3, "<id>", "Replace this node's data by that of another").admin(),
    Subcommand::new("demote", -3, "<id>", "Make a voter a learner").admin(),
    Subcommand::new("diff", -2, "", "Return where the members' data differs").admin(),
    Subcommand::new("dismiss", -3, "<id>", "End this node's report that its data was replaced").admin(),
    Subcommand::new("enrol", -5, "<id> <host:port> <cluster>", "Like ADD, but reject a removed node").admin(),
    Subcommand::new("list", -2, "", "Return the members").admin(),
    Subcommand::new("maintenance", 4, "<id> <ms>", "Record on this node that a node is in maintenance")
        .admin(),
    Subcommand::new("priority", -4, "<id> <priority>", "Set a node's priority for leadership").admin(),
    Subcommand::new("promote", -3, "<id>", "Make a learner a voter").admin(),
    Subcommand::new("remove", -3, "<id>", "Remove a node").admin(),
    Subcommand::new("replace", -5, "<id> <new-id> <host:port>", "Replace a node with a new one").admin(),
    Subcommand::new("step-time", 2, "", "Step cluster time forward to the clocks of most nodes").admin(),
    Subcommand::new("time-lag", 2, "", "Return the length of the step that STEP-TIME would take").admin(),
    Subcommand::new("update", -4, "<id> <host:port>", "Change a node's peer address").admin(),
];

async fn report(cx: &mut Context<'_>) -> HandlerResult {
    let report = status::report(cx.env.cluster, cx.env.services, cx.session.endpoints.listener).await;
    cx.json(&report)
}

/// `KV.LEADER [GROUP n]`, `KV.LEADER TRANSFER id [GROUP n]`
async fn leader(cx: &mut Context<'_>) -> HandlerResult {
    if !is(cx.args.get(1), "TRANSFER") {
        return execute(cx, Action::Leader, 1).await;
    }
    execute(cx, Action::Transfer { to: node_id(cx.args.get(2))? }, 3).await
}

/// `KV.SNAPSHOT SAVE [GROUP n]`
async fn snapshot(cx: &mut Context<'_>) -> HandlerResult {
    if !is(cx.args.get(1), "SAVE") {
        return Err(invalid!("unknown subcommand. Try KV.SNAPSHOT SAVE."));
    }
    execute(cx, Action::Snapshot, 2).await
}

/// `KV.SKIP`, `KV.SKIP slot [COMMAND id] [GROUP n] [FORCE]`
async fn skip(cx: &mut Context<'_>) -> HandlerResult {
    if cx.args.len() == 1 {
        return execute(cx, Action::Poison, 1).await;
    }
    let slot = number::integer(cx.args.get(1)).and_then(|slot| u64::try_from(slot).ok());
    let slot = slot.ok_or_else(|| invalid!("invalid slot: expected a number that KV.SKIP lists"))?;
    let command = is(cx.args.get(2), "COMMAND").then(|| String::from_utf8_lossy(cx.args.get(3)).into_owned());
    let options_at = if command.is_some() { 4 } else { 2 };
    execute(cx, Action::Skip { slot, command }, options_at).await
}

/// `KV.MEMBER subcommand ... [GROUP n] [FORCE]`
async fn member(cx: &mut Context<'_>) -> HandlerResult {
    let cluster = cx.env.cluster;
    if cx.subcommand == "list" {
        return execute(cx, Action::Members, 2).await;
    }
    if cx.subcommand == "diff" {
        return execute(cx, Action::Diff, 2).await;
    }
    if cx.subcommand == "step-time" {
        return execute(cx, Action::StepTime, 2).await;
    }
    if cx.subcommand == "time-lag" {
        return execute(cx, Action::TimeLag, 2).await;
    }
    let node = node_id(cx.args.get(2))?;
    if cx.subcommand == "adopt" {
        return execute(cx, Action::Adopt { donor: node }, 3).await;
    }
    if cx.subcommand == "dismiss" {
        return execute(cx, Action::Dismiss { node }, 3).await;
    }
    if cx.subcommand == "maintenance" {
        let millis =
            number::integer(cx.args.get(3)).and_then(|it| u64::try_from(it).ok()).ok_or(NotAnInteger)?;
        return execute(cx, Action::Maintain { node, duration: Duration::from_millis(millis) }, 4).await;
    }
    let (goal, options_at) = goal(cx.subcommand, cx.args, cluster.settings.cluster_id)?;
    execute(cx, Action::Change { node, goal }, options_at).await
}

/// `KV.PLACEMENT SHOW`, `KV.PLACEMENT SET option value ...`
async fn placement(cx: &mut Context<'_>) -> HandlerResult {
    let mut change = PlacementChange::default();
    let mut rest = cx.args.from(2);
    while let Some(option) = rest.next() {
        let value = rest.next().ok_or(Syntax)?;
        let flag = || (is(value, "YES") || is(value, "NO")).then(|| is(value, "YES")).ok_or(Syntax);
        let count = || number::integer(value).and_then(|it| u64::try_from(it).ok()).ok_or(NotAnInteger);
        match &option.to_ascii_uppercase()[..] {
            b"SHARDED" => change.sharded = Some(flag()?),
            b"PAUSED" => change.paused = Some(flag()?),
            b"VOTERS" => change.voters = Some(count()?.try_into().map_err(|_| NotAnInteger)?),
            b"REPLACE-AFTER" => change.replace_after = Some(Duration::from_millis(count()?)),
            b"DRAIN" => change.drain = Some((node_id(value)?, true)),
            b"UNDRAIN" => change.drain = Some((node_id(value)?, false)),
            b"PIN" => {
                change.pin =
                    Some(pin(value).ok_or_else(|| invalid!("invalid pin: expected group=id,id,..."))?);
            }
            b"UNPIN" => change.pin = Some((count()?.try_into().map_err(|_| NotAnInteger)?, Vec::new())),
            _ => return Err(Syntax.into()),
        }
    }
    execute(cx, Action::Placement(change), cx.args.len()).await
}

fn pin(value: &[u8]) -> Option<(u32, Vec<NodeId>)> {
    let (group, nodes) = str::from_utf8(value).ok()?.split_once('=')?;
    Some((
        group.parse().ok()?,
        nodes.split(',').map(|id| id.parse().ok().map(NodeId)).collect::<Option<_>>()?,
    ))
}

/// The goal of a `KV.MEMBER` subcommand, and the position of its options.
fn goal(subcommand: &str, args: Args<'_>, own: ClusterId) -> Result<(Goal, usize), RequestError> {
    let address = |position| match str::from_utf8(args.get(position)) {
        Ok(text) if is_address(text) => Ok(text.to_owned()),
        _ => Err(invalid!("invalid peer address: expected host:port")),
    };
    Ok(match subcommand {
        "add" => (Goal::Added(address(3)?), 4),
        "enrol" => {
            let cluster =
                str::from_utf8(args.get(4)).ok().and_then(|text| u64::from_str_radix(text, 16).ok());
            match cluster.map(ClusterId) {
                None => return Err(invalid!("invalid cluster ID: expected a hexadecimal number")),
                Some(other) if other != own => {
                    return Err(invalid!("this node belongs to cluster {own}, not {other}"));
                }
                Some(_) => (Goal::Enrolled(address(3)?), 5),
            }
        }
        "update" => (Goal::Moved(address(3)?), 4),
        "replace" => (Goal::Replaced(node_id(args.get(3))?, address(4)?), 5),
        "priority" => {
            let priority = number::integer(args.get(3)).and_then(|priority| u8::try_from(priority).ok());
            let priority =
                priority.ok_or_else(|| invalid!("invalid priority: expected a number from 0 to 255"))?;
            (Goal::Priority(priority), 4)
        }
        "promote" => (Goal::Voter, 3),
        "demote" => (Goal::Learner, 3),
        _ => (Goal::Removed, 3),
    })
}

fn node_id(arg: &[u8]) -> Result<NodeId, RequestError> {
    let id = number::integer(arg).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0);
    id.map(NodeId).ok_or_else(|| invalid!("invalid node ID: expected a number above 0"))
}

/// Executes `action` with the options `[GROUP n] [FORCE]`, which begin at `position`.
async fn execute(cx: &mut Context<'_>, action: Action, position: usize) -> HandlerResult {
    let force =
        planted::is(Bug::EarlyPromotion) && matches!(action, Action::Change { goal: Goal::Voter, .. });
    let mut request = Request::from(action);
    request.force = force;
    let mut rest = cx.args.from(position);
    while let Some(option) = rest.next() {
        if is(option, "GROUP") {
            let group = rest.next().and_then(number::integer).and_then(|group| u32::try_from(group).ok());
            request.group = Some(group.ok_or_else(|| invalid!("GROUP needs a group number, starting at 0"))?);
        } else if is(option, "FORCE") {
            request.force = true;
        } else {
            return Err(Syntax.into());
        }
    }
    let coordinator = cx.env.coordinator;
    let count = cx.env.cluster.replicas.groups();
    let concerns_other_nodes = cx.env.cluster.sharding.is_on()
        && matches!(request.action, Action::Leader | Action::Members | Action::Transfer { .. })
        && request.group.is_none_or(|group| (group as usize) < count);
    if !concerns_other_nodes {
        return cx.json(&execute_locally(coordinator, &request).await?);
    }
    let groups = (0..count).filter(|group| request.group.is_none_or(|only| only as usize == *group));
    let outcomes = try_join_all(groups.map(|group| administer(coordinator, group, &request))).await?;
    cx.json(&outcomes.concat())
}

async fn execute_locally(
    coordinator: &Coordinator,
    request: &Request,
) -> Result<impl Serialize + use<>, RequestError> {
    let local = coordinator.cluster.local();
    let view = ClientView(&coordinator.cluster, ListenerKind::Plain);
    local.execute(request, &view).await.map_err(|error| match error {
        admin::RequestError::Unavailable(why) => coordinator.unavailable(why),
        invalid => invalid!("{invalid}"),
    })
}

/// A group that is unavailable does not hide the others.
async fn administer(
    coordinator: &Coordinator,
    group: usize,
    request: &Request,
) -> Result<Vec<serde_json::Value>, RequestError> {
    coordinator.run(group, Administer(request.clone())).await.or_else(|failed| {
        let Some(why) = failed.retry_reason() else { return Err(failed) };
        let reason = Some(admin::Reason::NoLeader);
        let error = Some(why.into());
        Ok(vec![serde_json::json!(admin::Outcome {
            group: group as u32,
            reason,
            error,
            ..Default::default()
        })])
    })
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Administer(Request);

impl Job for Administer {
    const NAME: &str = "administer";
    type Output = Vec<serde_json::Value>;

    async fn run(self, coordinator: &Coordinator, group: usize) -> Result<Self::Output, RequestError> {
        let mut request = self.0;
        request.group = Some(group as u32);
        let reply = execute_locally(coordinator, &request).await?;
        serde_json::from_value(serde_json::json!(reply))
            .map_err(|_| invalid!("the request does not concern a group"))
    }
}

/// The replicas for `KV.BACKUP BEGIN [group ...]`.
fn backup_replicas(cluster: &Cluster, args: Args<'_>) -> Result<Vec<Arc<Replica>>, RequestError> {
    let count = cluster.replicas.groups();
    let parse = |arg| {
        number::integer(arg).and_then(|group| usize::try_from(group).ok()).filter(|group| *group < count)
    };
    let groups: Option<BTreeSet<_>> = args.from(2).map(parse).collect();
    let groups =
        groups.ok_or_else(|| invalid!("no such group; the groups are 0 to {}", count.saturating_sub(1)))?;
    let replica = |group| {
        let replica =
            if cluster.sharding.is_on() { cluster.serving(group) } else { cluster.replicas.get(group) };
        let advice = "the cluster is sharded; use 'kvstore backup save'";
        replica.ok_or_else(|| invalid!("this node has no replica of group {group}: {advice}"))
    };
    (0..count).filter(|group| groups.is_empty() || groups.contains(group)).map(replica).collect()
}

async fn backup(cx: &mut Context<'_>) -> HandlerResult {
    cx.session.handle.is_backup_due.store(false, Relaxed);
    if is(cx.args.get(1), "WAIT") && cx.args.len() == 2 {
        cx.session.handle.is_backup_due.store(cx.local.backup.is_some(), Relaxed);
        write::simple(cx.reply, "OK");
        return Ok(());
    }
    if is(cx.args.get(1), "NEXT") && cx.args.len() == 2 {
        let stream = cx.local.backup.as_mut();
        let stream =
            stream.ok_or_else(|| invalid!("no backup has begun on this connection; send KV.BACKUP BEGIN"))?;
        let chunk = stream.next().await.map_err(|error| invalid!("the backup failed: {error}"))?;
        cx.session.handle.is_backup_due.store(chunk.is_some(), Relaxed);
        write::bulk(cx.reply, &chunk.unwrap_or_default());
        return Ok(());
    }
    let may_rescue = is(cx.args.get(1), "RESCUE");
    if !may_rescue && !is(cx.args.get(1), "BEGIN") {
        return Err(invalid!("unknown subcommand. Try BEGIN, RESCUE, NEXT or WAIT."));
    }
    // Cancels this connection's previous backup, which releases its memory.
    cx.local.backup = None;
    let cluster = cx.env.cluster;
    let header = Header::new(&cluster.settings.cluster, cluster.settings.node.0);
    let begun = cx.env.services.backups.begin(&backup_replicas(cluster, cx.args)?, header, may_rescue).await;
    cx.session.handle.is_reading_backup.store(begun.is_ok(), Relaxed);
    let (header, stream) = begun.map_err(|error| match error {
        BackupError::Read(error) => cx.env.coordinator.explain(&Failure::Read(error)),
        BackupError::Busy => RequestError::Busy(error.to_string()),
    })?;
    // The state may be newer than this node's users. A rescue must also work if no other node is left.
    let auth = &cx.env.services.auth;
    let allowed = auth.await_lease(cluster.settings.request_timeout).await;
    allowed
        .or_else(|error| if header.caveats.is_empty() { Err(error) } else { Ok(()) })
        .and_then(|()| auth.users.check(cx.session, cx.spec, cx.args))
        .inspect_err(|_| cx.session.handle.is_reading_backup.store(false, Relaxed))?;
    cx.local.backup = Some(stream);
    // The client reads the parts of a sharded cluster in turn, and one of release 0.2.5 sends no `WAIT` meanwhile.
    cx.session.handle.is_backup_due.store(cx.args.len() == 2, Relaxed);
    cx.json(&header)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::Parser;

    #[test]
    fn membership_goals_are_parsed_and_invalid_arguments_are_named() {
        let parse = |line: &str| {
            let mut buffer = format!("KV.MEMBER {line}\r\n").into_bytes();
            let mut parser = Parser::default();
            parser.parse(&mut buffer).unwrap();
            goal(line.split(' ').next().unwrap(), parser.command(0, &buffer), ClusterId(0x00c0_ffee))
        };
        assert_eq!(parse("add 4 host:7104"), Ok((Goal::Added("host:7104".into()), 4)));
        assert_eq!(parse("enrol 4 host:7104 c0ffee"), Ok((Goal::Enrolled("host:7104".into()), 5)));
        assert_eq!(parse("promote 4"), Ok((Goal::Voter, 3)));
        assert_eq!(parse("priority 4 255"), Ok((Goal::Priority(255), 4)));
        for (line, error) in [
            ("priority 4 256", "from 0 to 255"),
            ("priority 4 -1", "from 0 to 255"),
            ("replace 1 0 host:7104", "number above 0"),
            ("replace 1 x host:7104", "number above 0"),
            ("add 4 host", "host:port"),
            ("update 4 :7104", "host:port"),
            ("enrol 4 host:7104 GROUP 0", "hexadecimal"),
            ("enrol 4 host:7104 1", "belongs to cluster"),
        ] {
            assert!(parse(line).unwrap_err().to_string().contains(error), "{line}");
        }
    }
}
