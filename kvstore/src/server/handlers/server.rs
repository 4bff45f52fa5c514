//! Commands about the server as a whole. Some exist only because programs expect them of Redis.

use std::{collections::BTreeMap, time::Duration};

use kvstore_engine::{
    CommandError::{NotAnInteger, Syntax},
    Flags,
};
use paxos::{GroupId, Slot, node::GroupStatus};
use tokio::time::Instant;

use super::reply::{list, texts};
use crate::{
    cluster::Cluster,
    coordinator::{RequestError, invalid},
    resp::{is, number, write},
    server::{
        context::{ALWAYS, Context, HandlerResult, Row, Run, run_async},
        role::Role,
        sentinel::master_names,
    },
    services::{
        catalog::{Subcommand, Traits},
        clients::Port,
    },
};

const ADMIN: Flags = Flags::ADMIN.and(Flags::NOSCRIPT);
const FAST: Flags = ALWAYS.and(Flags::FAST);
const WAITS: Flags = Flags::NOSCRIPT.and(Flags::BLOCKING);
const ALREADY_SAVED: &str = "Does nothing: every acknowledged write is on disk";

pub(super) const ROWS: &[Row] = &[
    Row::new("bgrewriteaof", 1, ADMIN, Run::Sync(save), ALREADY_SAVED),
    Row::new("bgsave", -1, ADMIN, Run::Sync(save), ALREADY_SAVED),
    Row::new("lastsave", 1, FAST, Run::Sync(last_save), "Returns the current time"),
    Row::new("module", -2, Flags::NONE, Run::Sync(empty_list), "Reports that there are no modules")
        .subcommands(&[Subcommand::new("list", 2, "", "Return an empty list").flags(ADMIN)]),
    Row::new(
        "role",
        1,
        FAST.and(Flags::NOSCRIPT),
        Run::Sync(role),
        "Returns the replication role of this node",
    )
    .traits(Traits::SENTINEL.and(Traits::DIAGNOSTIC)),
    Row::new("save", 1, ADMIN.and(Flags::NO_MULTI), Run::Sync(save), ALREADY_SAVED),
    Row::new(
        "shutdown",
        -1,
        ALWAYS.and(ADMIN).and(Flags::NO_MULTI),
        Run::Sync(shutdown),
        "Transfers leadership and stops the node",
    ),
    Row::new("time", 1, FAST, Run::Sync(time), "Returns the time of this node").traits(Traits::DIAGNOSTIC),
    Row::new("wait", 3, WAITS, run_async!(wait), "Waits until earlier writes have reached other nodes")
        .group("generic"),
    Row::new("waitaof", 4, WAITS, run_async!(wait_aof), "Like WAIT, and also reports the local disk")
        .group("generic"),
];

/// How often `WAIT` checks the followers' progress.
const WAIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

fn save(cx: &mut Context<'_>) -> HandlerResult {
    cx.ok()
}

fn empty_list(cx: &mut Context<'_>) -> HandlerResult {
    cx.raw(b"*0\r\n")
}

fn last_save(cx: &mut Context<'_>) -> HandlerResult {
    write::count(cx.reply, cx.env.cluster.platform.unix_time().as_secs());
    Ok(())
}

fn time(cx: &mut Context<'_>) -> HandlerResult {
    let now = cx.env.cluster.platform.unix_time();
    list(cx.reply, &[now.as_secs().to_string(), now.subsec_micros().to_string()]);
    Ok(())
}

/// Acknowledged writes are durable, so all options mean the same.
fn shutdown(cx: &mut Context<'_>) -> HandlerResult {
    if is(cx.args.get(1), "ABORT") {
        return Err(invalid!("No shutdown in progress."));
    }
    if !cx.args.from(1).all(|option| ["NOSAVE", "SAVE", "NOW", "FORCE"].iter().any(|known| is(option, known)))
    {
        return Err(Syntax.into());
    }
    if !cx.env.cluster.settings.shutdown.allows(cx.session.endpoints.is_local()) {
        let reason = "this client may not stop the node; see kvstore serve --shutdown-command";
        return Err(RequestError::NoPermission(reason.into()));
    }
    tracing::info!(client = %cx.session.endpoints.peer, "SHUTDOWN");
    // As in Redis, there is no reply.
    cx.session.close();
    cx.env.services.shutdown.cancel();
    Ok(())
}

fn role(cx: &mut Context<'_>) -> HandlerResult {
    let (cluster, reply) = (cx.env.cluster, &mut *cx.reply);
    let applied = cluster.replicas.first().map_or(0, |replica| replica.metrics().applied_index.get());
    if cx.session.endpoints.port == Port::Sentinel {
        write::array(reply, 2);
        texts(reply, &["sentinel"]);
        list(reply, &master_names(cluster));
    } else if let Role::Replica(master) = Role::of(cluster, cx.session) {
        let link = if master.is_some() { "connected" } else { "connect" };
        let master = master.unwrap_or_default();
        let (host, port) = master.host_and_port();
        write::array(reply, 5);
        texts(reply, &["slave", host]);
        write::integer(reply, port.parse().unwrap_or(0));
        texts(reply, &[link]);
        write::count(reply, applied);
    } else {
        write::array(reply, 3);
        texts(reply, &["master"]);
        write::count(reply, applied);
        write::array(reply, 0);
    }
    Ok(())
}

async fn wait(cx: &mut Context<'_>) -> HandlerResult {
    let replicas = wait_for_replicas(cx, 1).await?;
    write::count(cx.reply, replicas as u64);
    Ok(())
}

/// Nodes acknowledge only what is on their disks, so this is the same as `WAIT`.
async fn wait_aof(cx: &mut Context<'_>) -> HandlerResult {
    if number::integer(cx.args.get(1)).is_none_or(|local| !(0..=1).contains(&local)) {
        return Err(invalid!("value is out of range, must be between 0 and 1"));
    }
    let replicas = wait_for_replicas(cx, 2).await?;
    write::array(cx.reply, 2);
    write::integer(cx.reply, 1);
    write::count(cx.reply, replicas as u64);
    Ok(())
}

/// The arguments `numreplicas timeout` are at `position`.
async fn wait_for_replicas(cx: &Context<'_>, position: usize) -> Result<usize, RequestError> {
    let wanted = number::integer(cx.args.get(position)).and_then(|wanted| usize::try_from(wanted).ok());
    let wanted = wanted.ok_or(NotAnInteger)?;
    let timeout = number::integer(cx.args.get(position + 1));
    let timeout = timeout.ok_or_else(|| invalid!("timeout is not an integer or out of range"))?;
    let timeout = Duration::from_millis(u64::try_from(timeout).map_err(|_| invalid!("timeout is negative"))?);
    let started = Instant::now();
    let statuses = cx.env.cluster.statuses().await;
    let written = statuses.iter().map(|status| (status.replica.group, status.replica.chosen)).collect();
    loop {
        let replicas = replicas_at(cx.env.cluster, &written).await;
        let is_timed_out = !timeout.is_zero() && started.elapsed() >= timeout;
        if replicas >= wanted || is_timed_out || cx.session.handle.is_closing() {
            return Ok(replicas);
        }
        tokio::time::sleep(WAIT_POLL_INTERVAL).await;
    }
}

/// How many other nodes are known to have every group's log up to these committed slots. A follower knows
/// only that a majority has them.
async fn replicas_at(cluster: &Cluster, slots: &BTreeMap<GroupId, Slot>) -> usize {
    let counts = cluster.statuses().await.into_iter().filter_map(|GroupStatus { replica, .. }| {
        let (slot, majority) = (slots.get(&replica.group)?, replica.membership.voters().count() / 2);
        let matched = replica.peers.values().filter(|peer| peer.matched >= *slot).count();
        let is_leader = replica.leader.is_some_and(|ballot| ballot.node == cluster.settings.node);
        Some(if is_leader { matched.max(majority) } else { majority })
    });
    counts.min().unwrap_or_default()
}
