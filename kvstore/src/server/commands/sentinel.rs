//! `SENTINEL`: where the leader is, for clients that look for a master.

use bytes::BytesMut;
use paxos::NodeId;

use super::{
    ALWAYS, Context, Flags, Row, Run, Told,
    subcommands::{Subcommand, named},
};
use crate::{
    resp::{is, write},
    server::{
        Session, Shared,
        sentinel::{Instance, Instances, Port, master_names},
        texts::texts,
        topology::id,
        view::members,
    },
};

pub(super) const ROWS: &[Row] = &[Row::new(
    "sentinel",
    -2,
    ALWAYS.and(Flags::NOSCRIPT),
    Run::Later(|cx| Box::pin(sentinel(cx))),
    "Tells where the leader is, as Redis Sentinel does",
)
.group("sentinel")
.subcommands(KNOWN)];

const KNOWN: &[Subcommand] = &[
    Subcommand::new("ckquorum", 3, "<master-name>", "Return whether a majority of the nodes answers"),
    Subcommand::new("get-master-addr-by-name", 3, "<master-name>", "Return host and port of the leader"),
    Subcommand::new("master", 3, "<master-name>", "Return facts about the leader"),
    Subcommand::new("masters", 2, "", "Return facts about the leader, once for each name that it has"),
    Subcommand::new("myid", 2, "", "Return this node's id"),
    Subcommand::new("replicas", 3, "<master-name>", "Return facts about the other nodes"),
    Subcommand::new("sentinels", 3, "<master-name>", "Return the other nodes that answer SENTINEL"),
    Subcommand::new("slaves", 3, "<master-name>", "As REPLICAS"),
];

async fn sentinel(cx: &mut Context<'_>) -> Told {
    let Context { shared, args, reply, session, .. } = cx;
    let Some(subcommand) = named("sentinel", KNOWN, *args, reply) else {
        return Ok(());
    };
    if subcommand == "myid" {
        write::bulk(reply, id(shared.settings.node).as_bytes());
        return Ok(());
    }
    shared.wait_for_leaders().await;
    let names = master_names(shared);
    let name = names.iter().find(|name| is(args.get(2), name));
    let sentinels = other_sentinels(shared, session);
    match (subcommand, name, Instances::of(shared, session.door)) {
        ("masters", _, None) => write::array(reply, 0),
        ("masters", _, Some(instances)) => {
            write::array(reply, names.len());
            for name in &names {
                describe_master(name, &instances, sentinels.len(), reply);
            }
        }
        ("get-master-addr-by-name", Some(_), Some(Instances { master, .. })) => {
            write::array(reply, 2);
            texts(reply, &[&master.host, &master.port]);
        }
        ("get-master-addr-by-name", ..) => write::null(reply),
        (_, None, _) => {
            return Err(format!("ERR No such master with that name; there is {}", names.join(", or ")));
        }
        ("ckquorum", ..) => check_quorum(shared, reply)?,
        ("sentinels", ..) => {
            write::array(reply, sentinels.len());
            let fields = [("last-hello-message", "0"), ("voted-leader", "?"), ("voted-leader-epoch", "0")];
            for sentinel in &sentinels {
                describe(&sentinel.address(), sentinel, "sentinel", &fields, reply);
            }
        }
        // An error makes node-redis ask the next Sentinel; after a master flagged `s_down` it asks this one
        // again.
        (_, _, None) => return Err(format!("ERR {}", shared.why_no_master())),
        ("master", Some(name), Some(instances)) => describe_master(name, &instances, sentinels.len(), reply),
        (_, _, Some(instances)) => describe_replicas(&instances, reply),
    }
    Ok(())
}

/// The other members, at the kind of port to which the client is connected.
pub(super) fn other_sentinels(shared: &Shared, session: &Session) -> Vec<Instance> {
    let silent = shared.silent_nodes();
    let instance = |node: NodeId| {
        let data = shared.reached(node, session.door)?;
        let addresses = match session.port {
            Port::Data => data,
            Port::Sentinel => shared.sentinel_port_of(node)?,
        };
        Some(Instance::new(node, &addresses, silent.contains(&node)))
    };
    let all = shared.groups.first().into_iter().flat_map(members);
    all.filter(|node| *node != shared.settings.node).filter_map(instance).collect()
}

fn check_quorum(shared: &Shared, reply: &mut BytesMut) -> Told {
    let (heard, all) = shared.voters_heard();
    if heard <= all / 2 {
        return Err(format!("NOQUORUM {heard} of {all} voters answer, a majority is needed"));
    }
    if !shared.availability.is_serving() {
        return Err(format!("NOQUORUM {}", shared.why_no_master()));
    }
    write::simple(
        reply,
        &format!("OK {heard} usable Sentinels. Quorum and failover authorization can be reached"),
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
    let run_id = id(instance.node);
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
