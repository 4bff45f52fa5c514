//! `SENTINEL`: where the leader is, for clients that look for a master.

use std::collections::BTreeSet;

use bytes::BytesMut;
use paxos::{NodeId, node::Group};

use super::{
    ALWAYS, Context, Flags, Row, Run, Told,
    subcommands::{Subcommand, named},
};
use crate::{
    machine::NodeAddresses,
    resp::{is, write},
    server::{Shared, texts::texts, topology::id},
    tls::Door,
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

/// The name that nearly everybody gives a master, beside the cluster's own.
const USUAL_NAME: &str = "mymaster";

async fn sentinel(cx: &mut Context<'_>) -> Told {
    let Context { shared, args, reply, session, .. } = cx;
    let Some(name) = named("sentinel", KNOWN, *args, reply) else {
        return Ok(());
    };
    let mut names = vec![USUAL_NAME, &shared.settings.cluster];
    names.dedup();
    let master = names.iter().find(|name| is(args.get(2), name));
    match (name, master) {
        ("masters" | "myid", _) | (_, Some(_)) => {}
        ("get-master-addr-by-name", None) => {
            write::null(reply);
            return Ok(());
        }
        _ => return Err(format!("ERR No such master with that name; there is {}", names.join(", or "))),
    }
    shared.wait_for_leaders().await;
    let nodes = Nodes::of(shared, session.door);
    match name {
        "get-master-addr-by-name" => {
            let (host, port) = nodes.leader.1.for_clients();
            write::array(reply, 2);
            texts(reply, &[host, port]);
        }
        "master" => nodes.describe_leader(master.unwrap_or(&USUAL_NAME), reply),
        "masters" => {
            write::array(reply, names.len());
            for name in names {
                nodes.describe_leader(name, reply);
            }
        }
        "myid" => write::bulk(reply, id(shared.settings.node).as_bytes()),
        "ckquorum" => {
            let all = nodes.others.len() + 1;
            let heard = all - nodes.others.iter().filter(|(node, _)| nodes.silent.contains(node)).count();
            if heard <= all / 2 {
                return Err(format!("NOQUORUM {heard} of {all} nodes answer, a majority is needed"));
            }
            write::simple(
                reply,
                &format!("OK {heard} usable Sentinels. Quorum and failover authorization can be reached"),
            );
        }
        "sentinels" => {
            let own = shared.settings.node;
            let all = [&nodes.leader].into_iter().chain(&nodes.others);
            let others: Vec<_> = all.filter(|(node, _)| *node != own).collect();
            write::array(reply, others.len());
            for other in others {
                let facts = [("last-hello-message", "0"), ("voted-leader", "?"), ("voted-leader-epoch", "0")];
                nodes.describe(None, other, "sentinel", &facts, reply);
            }
        }
        _ => {
            write::array(reply, nodes.others.len());
            let (host, port) = nodes.leader.1.for_clients();
            for other in &nodes.others {
                let facts = [
                    ("master-link-down-time", "0"),
                    ("master-link-status", "ok"),
                    ("master-host", host),
                    ("master-port", port),
                    ("slave-priority", "100"),
                    ("slave-repl-offset", "0"),
                ];
                nodes.describe(None, other, "slave", &facts, reply);
            }
        }
    }
    Ok(())
}

type Node = (NodeId, NodeAddresses);

/// The nodes that have told where clients reach them.
struct Nodes {
    /// This node itself if it knows no leader.
    leader: Node,
    others: Vec<Node>,
    silent: BTreeSet<NodeId>,
}

impl Nodes {
    fn of(shared: &Shared, door: Door) -> Self {
        let found = |node: NodeId| Some((node, shared.reached(node, door)?));
        let own = || (shared.settings.node, shared.own_addresses(door));
        let leader = shared.last_leader(0).and_then(found).unwrap_or_else(own);
        let membership = shared.groups.first().map(Group::membership);
        let members: Vec<NodeId> = membership
            .map(|membership| membership.borrow().members.iter().map(|member| member.node).collect())
            .unwrap_or_default();
        let others = members.into_iter().filter(|node| *node != leader.0).filter_map(found).collect();
        Self { leader, others, silent: shared.silent_nodes() }
    }

    fn describe_leader(&self, name: &str, reply: &mut BytesMut) {
        let others = self.others.len().to_string();
        let facts = [
            ("config-epoch", "0"),
            ("num-slaves", &others[..]),
            ("num-other-sentinels", &others),
            ("quorum", "1"),
            ("failover-timeout", "1000"),
            ("parallel-syncs", "1"),
        ];
        self.describe(Some(name), &self.leader, "master", &facts, reply);
    }

    /// Facts about a node, under the names that Redis Sentinel gives them.
    fn describe(
        &self,
        name: Option<&str>,
        (node, addresses): &Node,
        role: &str,
        more: &[(&str, &str)],
        reply: &mut BytesMut,
    ) {
        let (host, port) = addresses.for_clients();
        let (address, own) = (format!("{host}:{port}"), id(*node));
        let flags = format!("{role}{}", if self.silent.contains(node) { ",s_down,disconnected" } else { "" });
        let facts = [
            ("name", name.unwrap_or(&address)),
            ("ip", host),
            ("port", port),
            ("runid", &own),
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
        write::map(reply, facts.len() + more.len());
        for (fact, value) in facts.iter().chain(more) {
            texts(reply, &[fact, value]);
        }
    }
}
