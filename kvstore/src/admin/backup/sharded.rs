//! Downloads a backup of a sharded cluster: each group from one of its voters.
//!
//! All nodes begin before any data is read, so the backup contains every write that was acknowledged before that.

use std::{
    collections::VecDeque,
    io::{self, Read, Write},
    time::Duration,
};

use bytes::{Buf as _, Bytes};
use paxos::internal::{SmallMap, SmallSet, tasks::spawn_blocking};
use paxos_server::{
    Exit, Failure,
    admin::PlacementReport,
    internal::{Take, rescue_advice, with_progress},
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

use super::chunks::{begin_part, cannot_write, interrupted, next_chunk};
use crate::{
    admin::protocol::fetch_report,
    backup::{Header, merge, merged_header},
    net::{Client, explain, redact, with_host},
    program::Result,
    services::backup::ChunkWriter,
};

/// Groups may move, and nodes may fail, between reading the placement and beginning.
const ATTEMPTS: usize = 8;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// A node abandons a backup whose client is silent for a minute.
const WAIT_INTERVAL: Duration = Duration::from_secs(10);
const BUFFERED_CHUNKS: usize = 2;

/// The nodes at the endpoints in `rescued` provide the groups that they have, even if those do not serve.
pub(super) async fn receive(
    seed: &str,
    rescued: &[String],
    timeout: Duration,
    to: impl Write,
) -> Result<Header> {
    let mut nodes = SmallSet::new();
    for endpoint in rescued {
        let failed = |error| Failure::error(format!("{}: {}", redact(endpoint), explain(&error)));
        nodes.insert(fetch_report(endpoint, None, timeout).await.map_err(failed)?.node_id);
    }
    let (groups, parts) = begin(seed, &nodes, timeout).await?;
    let (headers, clients): (Vec<_>, Vec<_>) = parts.into_iter().unzip();
    let header = merged_header(&headers, groups).map_err(interrupted)?;
    let (senders, parts): (Vec<_>, Vec<_>) = clients.iter().map(|_| mpsc::channel(BUFFERED_CHUNKS)).unzip();
    let (output, mut merged) = mpsc::channel(BUFFERED_CHUNKS);
    let whole = header.clone();
    let merging = spawn_blocking(move || {
        merge(&whole, parts.into_iter().map(|part| ChunkReader(part, Bytes::new())), ChunkWriter::new(output))
    });
    let download = async {
        let mut waiting: VecDeque<_> = clients.into_iter().zip(senders).collect();
        let mut next_wait = Instant::now();
        while let Some((mut client, sender)) = waiting.pop_front() {
            while let Some(chunk) = next_chunk(&mut client).await? {
                if next_wait <= Instant::now() {
                    next_wait = Instant::now() + WAIT_INTERVAL;
                    for (other, _) in &mut waiting {
                        other.call(&[b"KV.BACKUP", b"WAIT"]).await.map_err(interrupted)?;
                    }
                }
                // The merge has failed, and reports why.
                if sender.send(chunk).await.is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    };
    let mut to = with_progress(header.bytes(), to);
    let write = async {
        while let Some(chunk) = merged.recv().await {
            chunk.and_then(|chunk| to.write_all(&chunk)).map_err(cannot_write)?;
        }
        to.flush().map_err(cannot_write)
    };
    tokio::try_join!(download, write)?;
    merging.await.map_err(interrupted)?.map_err(interrupted)?;
    Ok(header)
}

/// Returns the number of groups, and the backups that have begun, starting with that of the first group.
async fn begin(
    seed: &str,
    rescued: &SmallSet<u64>,
    timeout: Duration,
) -> Result<(usize, Vec<(Header, Client)>)> {
    let mut failed = SmallSet::new();
    let mut why = String::new();
    'attempts: for attempt in 0..ATTEMPTS {
        sleep(RETRY_DELAY * attempt as u32).await;
        let status = fetch_report(seed, None, timeout).await.map_err(|error| interrupted(explain(&error)))?;
        let placement = status.placement.ok_or_else(|| interrupted("the node has no placement map yet"))?;
        let mut parts = Vec::new();
        for (node, groups) in assign(&placement, status.node_id, rescued, &failed) {
            let address = placement.nodes.iter().find(|it| it.id == node).and_then(|it| it.endpoint.as_ref());
            let endpoint = match address {
                _ if node == status.node_id => seed.to_owned(),
                Some(address) => with_host(seed, address),
                None => {
                    why = format!("node {node} has not announced its address");
                    failed.insert(node);
                    continue 'attempts;
                }
            };
            let take = if rescued.contains(&node) { Take::AsItIs } else { Take::Served };
            match begin_part(&endpoint, take, &groups, timeout).await {
                Ok(part) => parts.push(part),
                Err(error) => {
                    why = format!("{}: {}", redact(&endpoint), explain(&error));
                    failed.insert(node);
                    continue 'attempts;
                }
            }
        }
        return Ok((placement.group_count, parts));
    }
    let advice = rescue_advice("kvstore");
    Err(Failure::new(
        Exit::NoQuorum,
        format!("some groups cannot be backed up ({why}); {advice} --data-dir ..."),
    ))
}

/// Each node with its groups. That of the first group is in front, and is usually the `seed`. Nodes that are to be
/// `rescued` come first, and those that have `failed` last.
fn assign(
    placement: &PlacementReport,
    seed: u64,
    rescued: &SmallSet<u64>,
    failed: &SmallSet<u64>,
) -> Vec<(u64, Vec<u32>)> {
    let is_down = |node: u64| placement.nodes.iter().any(|it| it.id == node && it.alive == Some(false));
    let rank = |node: &u64| (is_down(*node), failed.contains(node), !rescued.contains(node));
    let nodes = [seed].into_iter().chain(placement.nodes.iter().map(|node| node.id));
    let first = nodes.min_by_key(rank).unwrap_or(seed);
    let mut assigned = SmallMap::from([(first, vec![0])]);
    for group in &placement.groups {
        let load = |node: &u64| assigned.get(node).map_or(0, Vec::len);
        let best = group.voters.iter().min_by_key(|node| (rank(node), load(node)));
        assigned.entry(best.copied().unwrap_or(seed)).or_default().push(group.group);
    }
    let mut assigned = Vec::from_iter(assigned);
    assigned.sort_by_key(|(node, _)| *node != first);
    assigned
}

/// Reads the chunks that a task sends.
struct ChunkReader(mpsc::Receiver<Bytes>, Bytes);

impl Read for ChunkReader {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.1.is_empty() {
            self.1 = self.0.blocking_recv().unwrap_or_default();
        }
        let len = to.len().min(self.1.len());
        self.1.copy_to_slice(&mut to[..len]);
        Ok(len)
    }
}
