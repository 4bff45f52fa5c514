//! Rules out that another server takes the writes of a source.
//!
//! After a failover, the old primary keeps its role for several seconds, and looks as if its writers had
//! stopped. The only trace on it is that the promoted replica has disconnected.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use paxos::internal::SmallMap;

use super::{
    event::Topology,
    monitor::{self, Monitor},
};
use crate::cli::import::{connection::Connection, info::Info, url::Url};

/// Sentinel demotes an old primary that it can reach well within this time.
const MAX_DEMOTION_DELAY: Duration = Duration::from_mins(1);
/// A server that has left is often down, and writes are paused while it is queried.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Beyond this number, the server that left first is forgotten.
const MAX_MEMBERS: usize = 64;

const SENTINEL_WARNING: &str = "Sentinel monitors the source, and promotes a replica if the primary is \
    paused. Before the cutover, run 'SENTINEL REMOVE <name>' on every Sentinel";
const MIN_REPLICAS_WARNING: &str = "this import counts as a replica for the source's min-replicas-to-write; \
    raise that setting by 1 while the import runs, or follow a replica";

/// What has been seen of one shard's servers.
#[derive(Clone, Debug, Default)]
pub(super) struct Observations {
    /// By address, every primary and replica, and when it last was one.
    members: SmallMap<String, (Url, Instant)>,
    has_seen_sentinel: bool,
    counts_replicas: bool,
}

impl Observations {
    pub(super) fn record(&mut self, topology: Topology, now: Instant) {
        self.has_seen_sentinel |= topology.has_sentinel == Some(true);
        self.counts_replicas = topology.counts_replicas;
        self.members.extend(topology.members.into_iter().map(|url| (url.address.clone(), (url, now))));
        if self.members.len() > MAX_MEMBERS {
            let oldest = self.members.values().map(|(_, seen)| *seen).min();
            self.members.retain(|_, (_, seen)| Some(*seen) != oldest || *seen == now);
        }
    }

    pub(super) const fn record_sentinel(&mut self) {
        self.has_seen_sentinel = true;
    }

    /// What the operator should know before the cutover.
    pub(super) fn warnings(&self) -> impl Iterator<Item = &'static str> + use<> {
        let sentinel = self.has_seen_sentinel.then_some(SENTINEL_WARNING);
        sentinel.into_iter().chain(self.counts_replicas.then_some(MIN_REPLICAS_WARNING))
    }

    /// Fails if another primary may take writes, now or as a result of the pause. Returns warnings about what
    /// could not be checked.
    pub(super) fn check(&self, source: &Url, timeout: Duration) -> Result<Vec<String>> {
        let (_, now) = Monitor::new(source, timeout).sample().context("cannot check for a failover")?;
        let mut warnings = Vec::new();
        for (url, seen) in self.members.values().filter(|(url, _)| !now.members.contains(url)) {
            match query(url) {
                Ok(info) => ensure!(
                    !is_rival(&info, &now.history),
                    "the source has failed over: {url} is a primary too, and the cluster lacks its writes. \
                     Empty the cluster, and import from the primary that the applications use"
                ),
                Err(error) if self.has_seen_sentinel && seen.elapsed() < MAX_DEMOTION_DELAY => bail!(
                    "Sentinel may have failed over to {url}, which has just left and cannot be queried \
                     ({error:#}). Compare the cluster with the current primary: 'kvstore import --verify'"
                ),
                Err(error) => warnings.push(format!(
                    "{url} has stopped replicating and cannot be queried ({error:#}); if it was promoted, \
                     the cluster lacks its writes"
                )),
            }
        }
        ensure!(
            now.has_sentinel != Some(true),
            "Sentinel still monitors the source, and will promote a replica that accepts writes. Run \
             'SENTINEL REMOVE <name>' on every Sentinel, then compare the cluster with the current primary: \
             'kvstore import --verify'"
        );
        if self.has_seen_sentinel && now.has_sentinel.is_none() {
            warnings
                .push("cannot check that Sentinel has stopped monitoring: that needs +pubsub|numsub".into());
        }
        Ok(warnings)
    }
}

fn query(url: &Url) -> Result<Info> {
    Connection::open(url, PROBE_TIMEOUT)?.info("replication")?.context("it rejected INFO")
}

/// Whether a server is a primary whose stream has branched from the source's, or the other way round.
fn is_rival(other: &Info, [current, previous]: &[String; 2]) -> bool {
    let [other_current, other_previous] = monitor::history(other);
    other.get("role") == Some("master") && (other_previous == *current || other_current == *previous)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_primary_that_shares_the_history_of_the_source_is_a_rival() {
        for (role, current, previous, expected) in [
            ("master", "c", "b", true),
            ("master", "a", "0", true),
            ("master", "b", "a", false),
            ("master", "x", "0", false),
            ("slave", "c", "b", false),
        ] {
            let info =
                Info::parse(&format!("role:{role}\nmaster_replid:{current}\nmaster_replid2:{previous}"));
            assert_eq!(is_rival(&info, &["b".into(), "a".into()]), expected, "{info:?}");
        }
    }
}
