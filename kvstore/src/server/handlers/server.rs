//! Commands about the server as a whole. Some exist only because programs expect them of Redis.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use kvstore_engine::{
    CommandError::{NotAnInteger, Syntax},
    Flags,
};
use paxos::Slot;
use tokio::time::sleep;

use super::reply::{list, texts};
use crate::{
    cluster::{Calls, Replica, fetch_followers, known_followers},
    coordinator::{RequestError, invalid},
    resp::{is, number, write},
    server::{
        context::{ALWAYS, Context, HandlerResult, Row, Run, run_async},
        role::Role,
        sentinel::master_names,
    },
    services::{
        catalog::{Subcommand, Traits},
        clients::{Port, Unblock},
    },
};

const ADMIN: Flags = Flags::ADMIN.and(Flags::NOSCRIPT);
const FAST: Flags = ALWAYS.and(Flags::FAST);
const WAITS: Flags = Flags::NOSCRIPT.and(Flags::BLOCKING);
const NO_FILE: &str = "Always fails: there is no RDB or AOF file";

pub(super) const ROWS: &[Row] = &[
    Row::new("bgrewriteaof", 1, ADMIN, Run::Sync(save), NO_FILE),
    Row::new("bgsave", -1, ADMIN, Run::Sync(save), NO_FILE),
    Row::new("lastsave", 1, FAST, Run::Sync(save), NO_FILE),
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
    Row::new("save", 1, ADMIN.and(Flags::NO_MULTI), Run::Sync(save), NO_FILE),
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
const MIN_WAIT_INTERVAL: Duration = Duration::from_millis(1);
const MAX_WAIT_INTERVAL: Duration = Duration::from_millis(50);

/// After a success, a backup job would copy a file that Redis has left behind.
fn save(_: &mut Context<'_>) -> HandlerResult {
    Err(invalid!(
        "kvstore writes no RDB or AOF file: every acknowledged write is already on disk, and 'kvstore backup save' \
         makes a copy"
    ))
}

fn empty_list(cx: &mut Context<'_>) -> HandlerResult {
    cx.raw(b"*0\r\n")
}

fn time(cx: &mut Context<'_>) -> HandlerResult {
    let cluster = &cx.env.cluster;
    let micros =
        (cluster.platform.unix_time().as_micros() as u64).saturating_sub_signed(cluster.clock_skew() * 1_000);
    list(cx.reply, &[micros / 1_000_000, micros % 1_000_000].map(|number| number.to_string()));
    Ok(())
}

/// Acknowledged writes are durable, so all options mean the same.
fn shutdown(cx: &mut Context<'_>) -> HandlerResult {
    if is(cx.args.get(1), "ABORT") {
        return Err(invalid!("No shutdown in progress."));
    }
    if !cx.args.from(1).all(|option| {
        ["NOSAVE", "SAVE", "NOW", "FORCE", "SAFE", "FAILOVER"].iter().any(|known| is(option, known))
    }) {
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
    let cluster = cx.env.cluster;
    let reply = &mut *cx.reply;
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
async fn wait_for_replicas(cx: &mut Context<'_>, position: usize) -> Result<usize, RequestError> {
    let wanted = number::integer(cx.args.get(position)).and_then(|wanted| usize::try_from(wanted).ok());
    let wanted = wanted.ok_or(NotAnInteger)?;
    let timeout = number::integer(cx.args.get(position + 1));
    let timeout = timeout.ok_or_else(|| invalid!("timeout is not an integer or out of range"))?;
    let timeout = Duration::from_millis(u64::try_from(timeout).map_err(|_| invalid!("timeout is negative"))?);
    let mut groups = join_all(written_replicas(cx).into_iter().map(|replica| async move {
        let slot = replica.status().await.replica.chosen;
        (known_followers(&replica, slot).await, slot, replica)
    }))
    .await;
    let client = Arc::clone(&cx.session.handle);
    let calls = &cx.env.cluster.calls;
    let _blocked = client.block();
    let counted =
        groups.iter_mut().map(|(count, slot, replica)| count_followers(calls, replica, *slot, count, wanted));
    let interrupted = async {
        while !client.is_closing() && client.unblocked().is_none() {
            client.interrupt.notified().await;
        }
    };
    tokio::select! {
        biased;
        _ = join_all(counted) => {}
        () = cx.socket.closed_by_peer() => cx.session.close(),
        () = interrupted => {}
        () = sleep(timeout), if !timeout.is_zero() => {}
    }
    if client.unblocked() == Some(Unblock::Error) {
        return Err(RequestError::Unblocked);
    }
    Ok(groups.iter().map(|(count, ..)| *count).min().unwrap_or_default())
}

/// The local replicas of the groups that the connection has written to, or else all.
fn written_replicas(cx: &Context<'_>) -> Vec<Arc<Replica>> {
    let (written, others): (Vec<_>, _) =
        cx.env.cluster.residents().into_iter().partition(|it| cx.local.written.contains(it.index));
    if written.is_empty() { others } else { written }
}

/// Raises `count` to the number of followers that have `slot`, until it has reached `wanted`.
async fn count_followers(calls: &Calls, replica: &Replica, slot: Slot, count: &mut usize, wanted: usize) {
    let mut interval = MIN_WAIT_INTERVAL;
    while *count < wanted {
        let now = match fetch_followers(calls, replica, slot).await {
            Some(count) => count,
            None => known_followers(replica, slot).await,
        };
        *count = now.max(*count);
        if *count < wanted {
            sleep(interval).await;
        }
        interval = MAX_WAIT_INTERVAL.min(2 * interval);
    }
}
