//! Polls a source for its replication offset, which shows how far behind the target is.
//!
//! If the source is a replica, its own offset would not prove that the target has all writes. The monitor
//! therefore polls the primary, whose stream has the same ID and offsets.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    iter, thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};

use super::event::{Event, Events, Sample, Topology};
use crate::{
    cli::import::{connection::Connection, info::Info, url::Url},
    resp::Value,
};

/// Every Sentinel subscribes to this channel on the servers that it monitors, and publishes on it.
pub(super) const SENTINEL_CHANNEL: &str = "__sentinel__:hello";

const INTERVAL: Duration = Duration::from_millis(200);
/// Ends the search for the primary if replicas form a cycle.
const MAX_CHAIN_LENGTH: usize = 8;

pub(super) struct Monitor {
    source: Url,
    timeout: Duration,
    /// By address.
    connections: BTreeMap<String, Connection>,
    /// `PUBSUB` has failed. Repeating it would fill the source's ACL log.
    is_pubsub_denied: bool,
}

impl Monitor {
    pub(super) fn new(source: &Url, timeout: Duration) -> Self {
        Self { source: source.clone(), timeout, connections: BTreeMap::new(), is_pubsub_denied: false }
    }

    /// Reports samples until the import ends.
    pub(super) fn run(mut self, events: &Events) -> Result<()> {
        loop {
            events.send(match self.sample() {
                Ok((sample, topology)) => Event::Sampled(sample, topology),
                // The link decides when to give up. Without samples, no cutover completes.
                Err(error) => {
                    self.connections.clear();
                    Event::Warning(format!("cannot measure the lag of {}: {error:#}", self.source))
                }
            })?;
            thread::sleep(INTERVAL);
        }
    }

    pub(super) fn sample(&mut self) -> Result<(Sample, Topology)> {
        let at = Instant::now();
        let mut url = self.source.clone();
        let mut info = self.info(&url)?;
        let counts_replicas =
            info.get("role") == Some("master") && info.get("min_slaves_good_slaves").is_some();
        for _ in 0..MAX_CHAIN_LENGTH {
            if text(&info, "role")? == "master" {
                let number = |name| {
                    text(&info, name)?.parse::<u64>().with_context(|| format!("invalid {name} in INFO"))
                };
                let sample = Sample {
                    at,
                    replication_id: text(&info, "master_replid")?.to_owned(),
                    offset: number("master_repl_offset")?,
                    writes: (number("rdb_changes_since_last_save")?, number("rdb_last_save_time")?),
                };
                let replicas = info.numbered("slave").filter_map(|(_, line)| replica(&url, line));
                let members = iter::once(url.clone()).chain(replicas).collect();
                let has_sentinel = self.has_sentinel(&url)?;
                return Ok((
                    sample,
                    Topology { members, has_sentinel, counts_replicas, history: history(&info) },
                ));
            }
            url = url.with_host(text(&info, "master_host")?, text(&info, "master_port")?);
            info = self.info(&url).with_context(|| {
                format!("it is a replica, so the same login must be able to run INFO on its primary, {url}")
            })?;
        }
        bail!("it is a replica, and no primary is among the {MAX_CHAIN_LENGTH} servers above it")
    }

    fn info(&mut self, url: &Url) -> Result<Info> {
        self.connection(url)?.info("default")?.context(
            "the source rejected INFO; use a user with +psync +replconf +info, or stop the writers and \
             import without --follow",
        )
    }

    fn has_sentinel(&mut self, url: &Url) -> Result<Option<bool>> {
        if !self.is_pubsub_denied
            && let Value::Array(reply) =
                self.connection(url)?.call(&["PUBSUB", "NUMSUB", SENTINEL_CHANNEL])?
        {
            return Ok(Some(matches!(reply[..], [_, Value::Integer(1..)])));
        }
        self.is_pubsub_denied = true;
        Ok(None)
    }

    fn connection(&mut self, url: &Url) -> Result<&mut Connection> {
        Ok(match self.connections.entry(url.address.clone()) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(new) => new.insert(Connection::open(url, self.timeout)?),
        })
    }
}

/// A server's replication ID, and the one that it had before its promotion.
pub(super) fn history(info: &Info) -> [String; 2] {
    ["master_replid", "master_replid2"].map(|name| info.get(name).unwrap_or_default().to_owned())
}

fn text<'a>(info: &'a Info, name: &str) -> Result<&'a str> {
    info.get(name)
        .with_context(|| format!("--follow needs Redis 5 or later, or Valkey: INFO has no field {name}"))
}

/// Parses `ip=10.0.0.8,port=6379,...`. A replica without a port is a tool, such as this importer.
fn replica(primary: &Url, line: &str) -> Option<Url> {
    let field = |prefix| line.split(',').find_map(|field| field.strip_prefix(prefix));
    Some(primary.with_host(field("ip=")?, field("port=").filter(|port| *port != "0")?))
}
