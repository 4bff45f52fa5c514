//! Reads every shard of a Redis Cluster, and checks that together they cover all hash slots.
//!
//! Shards are read one after another, so a key that moves between them meanwhile could be missed. The layout
//! is therefore compared before and after, and any slot that was migrating or changed its owner is reported.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use kvstore_engine::HASH_SLOTS;

use super::{connection::Connection, server::ReadServer, sink::Sink, url::Url};
use crate::resp::Value;

/// How many slot ranges a message lists.
const MAX_LISTED_RANGES: usize = 20;

type Slots = BTreeSet<u16>;

/// A line of `CLUSTER NODES`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Node {
    id: String,
    url: Url,
    flags: Vec<String>,
    slots: Slots,
    /// Slots that are migrating to or from this node. Only its own line shows them.
    migrating: Slots,
}

/// The primaries that own or import slots.
#[derive(Debug, Default)]
pub(super) struct Layout {
    /// Each primary's description of itself, because gossip may be out of date.
    shards: Vec<Node>,
    /// Each unreachable primary as the seed node describes it, with the error.
    unreachable: Vec<(Node, anyhow::Error)>,
}

pub(super) fn read(seed: &Url, timeout: Duration, read_shard: ReadServer, sink: &mut Sink) -> Result<()> {
    let before = Layout::discover(seed, timeout)?;
    for shard in &before.shards {
        sink.foreign_slots = before.foreign_slots(shard);
        match read_shard(&shard.url, timeout, sink) {
            Ok(()) => {}
            Err(error) if sink.is_closed() => return Err(error),
            Err(error) => sink.report.missing(shard.describe_failure(&error)),
        }
    }
    let after = Layout::discover(seed, timeout);
    before.gaps(after.as_ref().unwrap_or(&before)).into_iter().for_each(|gap| sink.report.missing(gap));
    after.map(drop).context("cannot check that no slot moved during the import")
}

impl Layout {
    pub(super) fn discover(seed: &Url, timeout: Duration) -> Result<Self> {
        let mut layout = Self::default();
        for node in nodes(seed, timeout)? {
            // Keep a primary without slots unless it has failed: it may be importing its first slot.
            if !node.has_flag("master") || node.slots.is_empty() && node.has_flag("fail") {
                continue;
            }
            match node.describe_itself(timeout) {
                Ok(own) if own.slots.is_empty() && own.migrating.is_empty() => {}
                Ok(own) => layout.shards.push(own),
                // Safe to ignore: if it is importing a slot, the slot's owner reports the migration too.
                Err(_) if node.slots.is_empty() => {}
                Err(error) => layout.unreachable.push((node, error)),
            }
        }
        Ok(layout)
    }

    /// The address of each reachable shard, and the hash slots of the other shards.
    pub(super) fn shards(&self) -> impl Iterator<Item = (&Url, Slots)> {
        self.shards.iter().map(|shard| (&shard.url, self.foreign_slots(shard)))
    }

    /// Describes what a copy of all shards lacks, if it began at this layout and ended at `later`.
    pub(super) fn gaps(&self, later: &Self) -> Vec<String> {
        let mut gaps: Vec<_> =
            self.unreachable.iter().map(|(node, error)| node.describe_failure(error)).collect();
        let owners = self.owners();
        let uncovered: Slots = (0..HASH_SLOTS).filter(|slot| !owners.contains_key(slot)).collect();
        if !uncovered.is_empty() {
            gaps.push(format!("slots {}, which no node of the cluster serves", ranges(&uncovered)));
        }
        let unstable = self.unstable_slots(later);
        if !unstable.is_empty() {
            gaps.push(format!(
                "possibly keys of slots {}, which were migrating or changed their owner; import again when \
                 'redis-cli --cluster check' finds the cluster stable",
                ranges(&unstable)
            ));
        }
        gaps
    }

    fn foreign_slots(&self, shard: &Node) -> Slots {
        let slots = self.owners().into_keys();
        slots.filter(|slot| !shard.slots.contains(slot) && !shard.migrating.contains(slot)).collect()
    }

    /// The ids of the nodes that claim each slot.
    fn owners(&self) -> BTreeMap<u16, BTreeSet<&str>> {
        let mut owners = BTreeMap::<_, BTreeSet<_>>::new();
        for node in self.shards.iter().chain(self.unreachable.iter().map(|(node, _)| node)) {
            for slot in &node.slots {
                owners.entry(*slot).or_default().insert(node.id.as_str());
            }
        }
        owners
    }

    /// The slots that are migrating in either layout, have several owners, or changed their owner.
    fn unstable_slots(&self, later: &Self) -> Slots {
        let before = self.owners();
        let after = later.owners();
        let changed = (0..HASH_SLOTS).filter(|slot| {
            before.get(slot) != after.get(slot) || before.get(slot).is_some_and(|owners| owners.len() > 1)
        });
        let migrating = self.shards.iter().chain(&later.shards).flat_map(|shard| &shard.migrating);
        changed.chain(migrating.copied()).collect()
    }
}

impl Node {
    /// Parses `id ip:port@bus[,hostname] flags primary ping pong epoch link slot...`, as sent by `asked`.
    fn parse(line: &str, asked: &Url) -> Option<Self> {
        let mut fields = line.split(' ');
        let id = fields.next()?;
        let endpoint = fields.next()?;
        let flags = fields.next()?;
        let mut node = Self {
            id: id.to_owned(),
            url: asked.clone(),
            flags: flags.split(',').map(str::to_owned).collect(),
            slots: Slots::new(),
            migrating: Slots::new(),
        };
        // For the node that we asked, keep the address that we used: it may not know its own.
        if !node.has_flag("myself") {
            let (ip, port) = endpoint.split(['@', ',']).next()?.rsplit_once(':')?;
            // Certificates are usually issued for the hostname.
            let hostname = endpoint.split(',').nth(1).filter(|name| asked.is_tls && !name.is_empty());
            node.url = asked.with_host(hostname.unwrap_or(ip), port);
        }
        let slot = |text: &str| text.parse().ok().filter(|slot| *slot < HASH_SLOTS);
        for field in fields.skip(5) {
            if let Some(migration) = field.strip_prefix('[') {
                node.migrating.insert(slot(migration.split('-').next()?)?);
            } else {
                let (first, last) = field.split_once('-').unwrap_or((field, field));
                node.slots.extend(slot(first)?..=slot(last)?);
            }
        }
        Some(node)
    }

    fn has_flag(&self, flag: &str) -> bool {
        self.flags.iter().any(|other| other == flag)
    }

    fn describe_failure(&self, error: &anyhow::Error) -> String {
        format!("shard {} with slots {}: {error:#}", self.url, ranges(&self.slots))
    }

    fn describe_itself(&self, timeout: Duration) -> Result<Self> {
        let own = nodes(&self.url, timeout)?.into_iter().find(|node| node.has_flag("myself"));
        // Behind NAT, an announced address can lead to a different server.
        own.filter(|own| own.id == self.id)
            .with_context(|| format!("the server there is not node {}", self.id))
    }
}

fn nodes(url: &Url, timeout: Duration) -> Result<Vec<Node>> {
    ensure!(crate::net::is_address(&url.address), "the cluster does not know its address");
    let reply = Connection::open(url, timeout)?.call(&["CLUSTER", "NODES"])?;
    if let Value::Error(error) = reply {
        bail!("CLUSTER NODES is needed to find all shards of this Redis Cluster, and failed: {error}");
    }
    let parse = |line: &str| {
        Node::parse(line.trim_end(), url).with_context(|| format!("malformed line in CLUSTER NODES: {line}"))
    };
    reply.to_text().lines().map(parse).collect()
}

/// Formats slots as `0-99, 512`.
fn ranges(slots: &Slots) -> String {
    let slots: Vec<u16> = slots.iter().copied().collect();
    let mut ranges = slots.chunk_by(|slot, next| slot + 1 == *next).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run.iter().map(u16::to_string).collect(),
    });
    let listed = ranges.by_ref().take(MAX_LISTED_RANGES).collect::<Vec<_>>().join(", ");
    match ranges.count() {
        0 => listed,
        more => format!("{listed} and {more} more ranges"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(line: &str, asked: &str) -> Node {
        Node::parse(line, &Url::parse(asked).unwrap()).unwrap()
    }

    #[test]
    fn nodes_are_reached_at_the_address_that_fits_the_connection() {
        for (endpoint, asked, expected) in [
            (":7000@17000 myself,master", "redis://seed:1", "redis://seed:1"),
            ("10.0.0.2:7000 master", "redis://seed:1", "redis://10.0.0.2:7000"),
            ("fd00::2:7000@17000,db2 master", "redis://seed:1", "redis://[fd00::2]:7000"),
            ("10.0.0.2:7000@17000,db2,shard-id=f master", "rediss://seed:1", "rediss://db2:7000"),
            ("10.0.0.2:7000@17000,,tls-port=0 master", "rediss://seed:1", "rediss://10.0.0.2:7000"),
        ] {
            assert_eq!(node(&format!("a {endpoint} - 0 0 1 connected"), asked).url.to_string(), expected);
        }
    }

    #[test]
    fn slots_that_migrate_move_or_have_two_owners_are_unstable() {
        let layout = |a: &str, b: &str| {
            let shard =
                |id, slots| node(&format!("{id} h:1@2 master - 0 0 1 connected {slots}"), "redis://h");
            Layout { shards: vec![shard("a", a), shard("b", b)], unreachable: Vec::new() }
        };
        let stable = layout("0-99", "100-16383");
        assert_eq!(stable.unstable_slots(&stable), Slots::new());
        let before = layout("0-99 200 [7->-b]", "100-16383");
        let after = layout("0-89 200", "90-16383 [3-<-a]");
        assert_eq!(ranges(&before.unstable_slots(&after)), "3, 7, 90-99, 200");
    }
}
