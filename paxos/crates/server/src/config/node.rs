//! The settings that every node has, and their validation.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use paxos::{
    internal::SmallSet,
    plugins::{Plugins, StoragePlugin},
};
use paxos_backends::Backend;

use super::{Automatic, MAX_INITIAL_MEMBERS};
use crate::{
    archive::{ArchiveConfig, Store},
    error::ConfigError,
    failure::Failure,
    net::{check_advertised, is_address, is_url, is_wildcard},
    program::Program,
    restore::RestorePoint,
};

/// A node's identity, storage and replication settings. Each field corresponds to a flag of `serve`, whose
/// `--help` has the details. Addresses are `host:port`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeConfig {
    /// This node's id, at least 1.
    pub id: u64,
    /// The data directory. It is created on the first start.
    pub data_dir: PathBuf,
    /// The storage backend, which may be a [plug-in](Backend::Plugin). The default is the fastest durable one that
    /// is built in.
    pub storage: Backend,
    /// The ids and peer addresses of the initial members, to bootstrap a new cluster.
    pub cluster: Option<BTreeMap<u64, String>>,
    /// The peer addresses of some nodes of a running cluster, to join it.
    pub join: Vec<String>,
    /// Continuous backup.
    pub archive: ArchiveConfig,
    /// Discovery and automatic membership.
    pub automatic: Automatic,
    /// A backup file, or the URL of a backup or an archive, with which to bootstrap [`cluster`](Self::cluster).
    pub restore: Option<PathBuf>,
    /// The point to which that archive is restored.
    pub restore_to: RestorePoint,
    /// Which of its histories is restored, if it has several.
    pub restore_history: Option<String>,
    /// Whether a restored cluster time that is ahead of this machine's clock is set back.
    pub restore_reset_time: bool,
    /// The cluster's name (`--cluster-id`). Without one, the addresses in `cluster` identify it.
    pub cluster_name: Option<String>,
    /// The listener for other nodes. The default is this node's address in `cluster`.
    pub peer: Option<String>,
    /// The address at which other nodes reach `peer`, if it differs.
    pub advertise_peer: Option<String>,
    /// How long a follower waits for the leader before it starts an election.
    pub election_timeout: Duration,
    /// How often the leader sends heartbeats.
    pub heartbeat_interval: Duration,
    /// Whether the leader serves reads under a lease, which relies on clocks.
    pub lease_reads: bool,
    /// The number of log entries between a group's snapshots.
    pub snapshot_entries: Option<u64>,
    /// The number of log bytes between a group's snapshots.
    pub snapshot_bytes: Option<u64>,
    /// The number of log entries that a group retains before its snapshot.
    pub snapshot_tail: Option<u64>,
    /// The number of snapshots kept per group.
    pub snapshot_keep: u16,
    /// The read rate of the background scrub. Zero disables it.
    pub scrub_bytes_per_second: u64,
    /// How often the scrub reads all logs and key-value states.
    pub scrub_interval: Duration,
}

impl NodeConfig {
    /// The defaults of `serve`.
    pub fn new(id: u64, data_dir: impl Into<PathBuf>) -> Self {
        Self {
            id,
            data_dir: data_dir.into(),
            // `check` refuses an engine that is not built in, so a program with only `memory` has to ask for that.
            storage: default_engine(Plugins::default()).unwrap_or(Backend::Wal),
            cluster: None,
            join: Vec::new(),
            archive: ArchiveConfig::default(),
            automatic: Automatic::default(),
            restore: None,
            restore_to: RestorePoint::default(),
            restore_history: None,
            restore_reset_time: false,
            cluster_name: None,
            peer: None,
            advertise_peer: None,
            election_timeout: Duration::from_millis(500),
            heartbeat_interval: Duration::from_millis(100),
            lease_reads: false,
            snapshot_entries: None,
            snapshot_bytes: None,
            snapshot_tail: None,
            snapshot_keep: 2,
            scrub_bytes_per_second: 1 << 20,
            scrub_interval: Duration::from_hours(1),
        }
    }

    /// Validates the settings without opening a port or the data directory.
    pub(crate) fn check(&self, program: Program) -> Result<(), Failure> {
        if let Some(members) = self.cluster.as_ref().filter(|members| !members.contains_key(&self.id)) {
            return Err(ConfigError::NotAMember(self.id, members.keys().copied().collect()).into());
        }
        if !self.join.is_empty() && (self.cluster.is_some() || self.restore.is_some()) {
            return Err(ConfigError::JoinAndBootstrap.into());
        }
        if self.selects_point() && !self.restore.as_deref().is_some_and(is_url) {
            let needs = "--restore with the URL of an archive, such as file:///directory";
            return Err(ConfigError::Requires("--restore-to or --restore-history", needs).into());
        }
        if self.restore_reset_time && self.restore.is_none() {
            return Err(ConfigError::Requires("--restore-reset-time", "--restore").into());
        }
        self.check_addresses()?;
        self.check_ranges()?;
        self.check_automatic()?;
        self.open_archive()?;
        if !self.storage.is_built_in() {
            return Err(ConfigError::MissingEngine(self.storage.name(), program).into());
        }
        Ok(())
    }

    fn check_addresses(&self) -> Result<(), Failure> {
        let members = self.cluster.iter().flat_map(BTreeMap::values).map(|address| ("--cluster", address));
        let mut listeners = self.peer.iter().map(|peer| ("--peer", peer)).chain(members);
        if let Some((flag, address)) = listeners.find(|(_, address)| !is_address(address)) {
            return Err(ConfigError::Address(flag, address.clone()).into());
        }
        check_advertised("--advertise-peer", self.advertise_peer.as_ref())?;
        self.join.iter().try_for_each(|seed| check_advertised("--join", Some(seed)))?;
        if !self.join.is_empty() && self.peer.is_some() && self.advertised_peer().is_none() {
            let needs = "--advertise-peer host:port, the address that other nodes connect to";
            return Err(ConfigError::Requires("a wildcard --peer", needs).into());
        }
        Ok(())
    }

    fn check_automatic(&self) -> Result<(), Failure> {
        let Automatic { discover, bootstrap_expect, voters, replace_after, zone } = &self.automatic;
        discover.iter().try_for_each(|seed| check_advertised("--discover", Some(seed)))?;
        check_count("--bootstrap-expect", bootstrap_expect.unwrap_or(1).into(), MAX_INITIAL_MEMBERS.into())?;
        if voters.is_some() && *replace_after < 4 * self.election_timeout {
            return Err(ConfigError::Duration(
                "--replace-after",
                *replace_after,
                "at least four times --election-timeout",
            )
            .into());
        }
        let (flag, needs) = match discover.is_empty() {
            _ if voters.is_some_and(|voters| voters % 2 == 0 || voters > 9) => {
                ("--voters", "one of 1, 3, 5, 7 and 9")
            }
            _ if zone.len() > 128 => ("--zone", "a name of at most 128 bytes"),
            true if bootstrap_expect.is_some() => ("--bootstrap-expect", "--discover host:port,..."),
            false if self.cluster.is_some() || !self.join.is_empty() => {
                ("--discover", "neither --cluster nor --join; omit them")
            }
            false if self.cluster_name.is_none() => {
                ("--discover", "--cluster-id NAME, so that the node joins no other cluster")
            }
            false if self.advertised_peer().is_none() => {
                ("--discover", "this node's address in --peer or --advertise-peer")
            }
            _ => return Ok(()),
        };
        Err(ConfigError::Requires(flag, needs).into())
    }

    /// Validates the archive's settings. Makes no request, since a node must start while its store is down.
    pub(crate) fn open_archive(&self) -> Result<Option<Store>, ConfigError> {
        let ArchiveConfig { url: Some(url), access, interval, base_interval, .. } = &self.archive else {
            return Ok(None);
        };
        if !(Duration::from_millis(10)..=Duration::from_hours(1)).contains(interval) {
            return Err(ConfigError::Duration("--archive-interval", *interval, "between 10ms and 1h"));
        }
        if base_interval < interval {
            let expected = "at least --archive-interval";
            return Err(ConfigError::Duration("--archive-base-interval", *base_interval, expected));
        }
        Store::open(url, access).map(Some).map_err(ConfigError::Archive)
    }

    fn check_ranges(&self) -> Result<(), ConfigError> {
        check_count("--id", self.id, u64::MAX)?;
        check_count("--snapshot-keep", self.snapshot_keep.into(), 64)?;
        let heartbeat = self.heartbeat_interval;
        let election = self.election_timeout;
        let (flag, given, expected) = if heartbeat < Duration::from_millis(1) {
            ("--heartbeat-interval", heartbeat, "at least 1ms")
        } else if heartbeat > Duration::from_mins(1) {
            ("--heartbeat-interval", heartbeat, "at most 1m")
        } else if election > Duration::from_mins(10) {
            ("--election-timeout", election, "at most 10m")
        } else if election < heartbeat * 2 {
            ("--election-timeout", election, "at least twice --heartbeat-interval, preferably five times")
        } else if self.scrub_interval.is_zero() {
            ("--scrub-interval", Duration::ZERO, "positive (--scrub-bytes-per-second 0 disables the scrub)")
        } else {
            return Ok(());
        };
        Err(ConfigError::Duration(flag, given, expected))
    }

    /// Whether a setting is used that applies only to the restore of an archive.
    fn selects_point(&self) -> bool {
        self.restore_to != RestorePoint::default() || self.restore_history.is_some()
    }

    /// The peer address that other nodes connect to, if a setting other than `cluster` specifies it.
    pub(crate) fn advertised_peer(&self) -> Option<&String> {
        self.advertise_peer.as_ref().or(self.peer.as_ref().filter(|peer| !is_wildcard(peer)))
    }

    /// The peer address that other nodes connect to, unless only the data directory has it.
    pub(crate) fn own_address(&self) -> Option<&String> {
        self.advertised_peer().or_else(|| self.cluster.as_ref()?.get(&self.id))
    }

    /// The address of the peer listener, if it differs from the advertised one.
    pub(crate) fn peer_listener(&self) -> Option<String> {
        self.peer.clone().filter(|peer| Some(peer) != self.advertised_peer())
    }

    /// How long a command may wait for a leader and for its outcome: two elections and a second.
    pub fn request_timeout(&self) -> Duration {
        2 * self.election_timeout + Duration::from_secs(1)
    }
}

/// An engine that loses its data is never a default.
fn default_engine(plugins: Plugins) -> Option<Backend> {
    Backend::available(plugins).find(|engine| engine.is_durable())
}

/// The program's storage engine called `name`, or the default one.
pub(crate) fn storage_engine(program: Program, name: Option<&str>) -> Result<Backend, ConfigError> {
    let plugins = program.plugins;
    let own = plugins.of::<StoragePlugin>().map(|plugin| plugin.name);
    check_distinct("--storage", Backend::ALL.map(Backend::name).into_iter().chain(own))?;
    let engine = match name {
        Some(name) => Backend::named(name, plugins).map_err(ConfigError::UnknownEngine)?,
        None => default_engine(plugins).ok_or(ConfigError::NoDurableEngine(program))?,
    };
    if engine.is_built_in() { Ok(engine) } else { Err(ConfigError::MissingEngine(engine.name(), program)) }
}

/// A data directory records only the name of an engine, so two with one name would open each other's files.
fn check_distinct(
    flag: &'static str,
    mut names: impl Iterator<Item = &'static str>,
) -> Result<(), ConfigError> {
    let mut seen = SmallSet::new();
    names
        .find(|name| !seen.insert(*name))
        .map_or(Ok(()), |name| Err(ConfigError::DuplicatePlugin(flag, name)))
}

/// Fails if the program does not run on TCP, which `feature` needs.
pub(crate) fn require_tcp(program: Program, feature: &'static str) -> Result<(), ConfigError> {
    program.transport().map_or(Ok(()), |plugin| Err(ConfigError::NeedsTcp(feature, plugin.name)))
}

fn check_count(flag: &'static str, value: u64, max: u64) -> Result<(), ConfigError> {
    if (1..=max).contains(&value) { Ok(()) } else { Err(ConfigError::Number(flag, max)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plugin_cannot_take_the_name_of_another_backend() {
        static MINE: StoragePlugin = StoragePlugin::new("mine", |_, _| unreachable!());
        static IMPOSTOR: StoragePlugin = StoragePlugin::new("sqlite", |_, _| unreachable!());
        static PLUGINS: [Plugins; 3] =
            [Plugins::new(&[&MINE]), Plugins::new(&[&MINE, &MINE]), Plugins::new(&[&MINE, &IMPOSTOR])];
        let [alone, twice, impostor] =
            PLUGINS.map(|plugins| storage_engine(Program { plugins, ..Program::new("test") }, Some("mine")));
        assert_eq!(alone.unwrap(), Backend::Plugin(&MINE));
        assert!(matches!(twice, Err(ConfigError::DuplicatePlugin(_, "mine"))));
        assert!(matches!(impostor, Err(ConfigError::DuplicatePlugin(_, "sqlite"))));
    }
}
