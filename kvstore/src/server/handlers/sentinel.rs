//! `SENTINEL`: where the leader is, for clients that look for a master.

use std::cmp::Reverse;

use bytes::BytesMut;
use kvstore_engine::Flags;

use super::reply::{list, texts};
use crate::{
    admin::status::usable_voters,
    cluster::Cluster,
    coordinator::{RequestError, invalid},
    resp::{is, write},
    server::{
        context::{ALWAYS, Context, Env, HandlerResult, Row, run_async},
        role::redis_node_id,
        sentinel::{Instance, Instances, master_names, other_sentinels},
    },
    services::catalog::{Subcommand, Traits},
};

pub(super) const ROWS: &[Row] = &[Row::new(
    "sentinel",
    -2,
    ALWAYS.and(Flags::NOSCRIPT),
    run_async!(sentinel),
    "Locates the leader, as Redis Sentinel does",
)
.group("sentinel")
.traits(Traits::SENTINEL.and(Traits::NOT_PAUSED))
.subcommands(SUBCOMMANDS)];

const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand::new(
        "ckquorum",
        3,
        "<master-name>",
        "Return whether a majority of the voters is up and in sync",
    ),
    Subcommand::new("failover", 3, "<master-name>", "Make another voter the master, and end CLIENT PAUSE")
        .admin(),
    Subcommand::new("get-master-addr-by-name", 3, "<master-name>", "Return host and port of the leader"),
    Subcommand::new("master", 3, "<master-name>", "Return the state of the leader"),
    Subcommand::new("masters", 2, "", "Return the state of the leader under each master name"),
    Subcommand::new("myid", 2, "", "Return this node's ID"),
    Subcommand::new("replicas", 3, "<master-name>", "Return the state of the other nodes"),
    Subcommand::new("sentinels", 3, "<master-name>", "Return the other nodes that answer SENTINEL"),
    Subcommand::new("slaves", 3, "<master-name>", "Same as REPLICAS"),
];

async fn sentinel(cx: &mut Context<'_>) -> HandlerResult {
    let cluster = cx.env.cluster;
    let args = cx.args;
    let subcommand = cx.subcommand;
    let reply = &mut *cx.reply;
    if subcommand == "myid" {
        write::bulk(reply, redis_node_id(cluster.settings.node).as_bytes());
        return Ok(());
    }
    cluster.wait_for_leaders().await;
    let names = master_names(cluster);
    let name = names.iter().find(|name| is(args.get(2), name));
    let sentinels = other_sentinels(cluster, cx.session.endpoints);
    match (subcommand, name, Instances::of(cluster, cx.session.endpoints.listener)) {
        ("masters", _, None) => write::array(reply, 0),
        ("masters", _, Some(instances)) => {
            write::array(reply, names.len());
            for name in &names {
                describe_master(name, &instances, sentinels.len(), reply);
            }
        }
        ("get-master-addr-by-name", Some(_), Some(Instances { master, .. })) => {
            list(reply, &[master.host, master.port]);
        }
        ("get-master-addr-by-name", ..) => write::null(reply),
        (_, None, _) => {
            return Err(invalid!("No such master with that name; there is {}", names.join(", or ")));
        }
        ("ckquorum", ..) => check_quorum(cluster, reply).await?,
        ("failover", ..) => {
            failover(cx.env).await?;
            write::simple(reply, "OK");
        }
        ("sentinels", ..) => {
            write::array(reply, sentinels.len());
            let fields = [("last-hello-message", "0"), ("voted-leader", "?"), ("voted-leader-epoch", "0")];
            for sentinel in &sentinels {
                describe(&sentinel.address(), sentinel, "sentinel", &fields, reply);
            }
        }
        // An error makes node-redis ask the next Sentinel. If the reply were a master flagged `s_down`, it
        // would ask this Sentinel again.
        (_, _, None) => return Err(invalid!("{}", cluster.why_no_master())),
        ("master", Some(name), Some(instances)) => describe_master(name, &instances, sentinels.len(), reply),
        (_, _, Some(instances)) => describe_replicas(&instances, reply),
    }
    Ok(())
}

/// Returns once another voter leads the first group.
async fn failover(env: Env<'_>) -> HandlerResult {
    let cluster = env.cluster;
    let down = env.cluster.peers.down();
    let led = cluster.replicas.first().and_then(|first| Some((first.group(), first.leader()?.node)));
    let (group, master) = led.ok_or_else(|| invalid!("{}", cluster.why_no_master()))?;
    let mut voters: Vec<_> =
        group.membership().borrow().voting().map(|it| (Reverse(it.priority), it.node)).collect();
    voters.sort_unstable();
    for (_, node) in voters.into_iter().filter(|(_, node)| *node != master && !down.contains(node)) {
        let transferred =
            tokio::time::timeout(cluster.settings.request_timeout, group.transfer_leadership(node)).await;
        if matches!(transferred, Ok(Ok(leader)) if leader != master) {
            // In Redis, a pause stays behind on the old master. Stop hooks rely on that.
            env.services.pause.end();
            return env.call_other_nodes(&[b"CLIENT", b"UNPAUSE"]).await.map(drop);
        }
    }
    Err(RequestError::NoGoodReplica)
}

async fn check_quorum(cluster: &Cluster, reply: &mut BytesMut) -> HandlerResult {
    let (up, all) = cluster.voters_up();
    if up <= all / 2 {
        return Err(RequestError::NoQuorum(format!("{up} of {all} voters are up, a majority is needed")));
    }
    if !cluster.availability.is_serving() {
        return Err(RequestError::NoQuorum(cluster.why_no_master().into()));
    }
    let (usable, all) = usable_voters(cluster).await;
    if usable <= all / 2 {
        return Err(RequestError::NoQuorum(format!(
            "{usable} of {all} voters are up and in sync, a majority is needed; see 'kvstore status'"
        )));
    }
    write::simple(
        reply,
        &format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached"),
    );
    Ok(())
}

fn describe_master(name: &str, instances: &Instances, other_sentinels: usize, reply: &mut BytesMut) {
    let [replicas, sentinels] = [instances.replicas.len(), other_sentinels].map(|count| count.to_string());
    let fields = [
        ("config-epoch", "0"),
        ("num-slaves", &replicas[..]),
        ("num-other-sentinels", &sentinels),
        ("quorum", "1"),
        ("failover-timeout", "1000"),
        ("parallel-syncs", "1"),
    ];
    describe(name, &instances.master, "master", &fields, reply);
}

fn describe_replicas(Instances { master, replicas }: &Instances, reply: &mut BytesMut) {
    let fields = [
        ("master-link-down-time", "0"),
        ("master-link-status", "ok"),
        ("master-host", &master.host[..]),
        ("master-port", &master.port),
        ("slave-priority", "100"),
        ("slave-repl-offset", "0"),
    ];
    write::array(reply, replicas.len());
    for replica in replicas {
        describe(&replica.address(), replica, "slave", &fields, reply);
    }
}

/// Writes the fields that Redis Sentinel reports for every instance, and `more`.
fn describe(name: &str, instance: &Instance, role: &str, more: &[(&str, &str)], reply: &mut BytesMut) {
    let run_id = redis_node_id(instance.node);
    let flags = format!("{role}{}", if instance.is_down { ",s_down,disconnected" } else { "" });
    let fields = [
        ("name", name),
        ("ip", &instance.host),
        ("port", &instance.port),
        ("runid", &run_id),
        ("flags", &flags),
        ("link-pending-commands", "0"),
        ("link-refcount", "1"),
        ("last-ping-sent", "0"),
        ("last-ok-ping-reply", "0"),
        ("last-ping-reply", "0"),
        ("down-after-milliseconds", "1000"),
        ("info-refresh", "0"),
        ("role-reported", role),
        ("role-reported-time", "0"),
    ];
    write::map(reply, fields.len() + more.len());
    for (field, value) in fields.iter().chain(more) {
        texts(reply, &[field, value]);
    }
}
