//! The settings of a node, and their validation.

use std::{collections::BTreeMap, net::ToSocketAddrs as _, path::PathBuf, sync::Arc, time::Duration};

use kvstore_engine::Shards;
use kvstore_engine::eviction::EvictionPolicy;
use paxos_backends::Backend;

use super::{
    ValueStorage,
    error::{ConfigError, Error},
};
use crate::{
    net::{self, PeerTls, TlsConfig, is_address, is_wildcard},
    platform::{Platform, System},
    settings::{Options, Route, Shutdown},
    values::ValueDirectory,
};

/// The settings of a node. Each field corresponds to a flag of `kvstore serve`, whose `--help` has the
/// details. Addresses are `host:port`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// This node's id, at least 1.
    pub id: u64,
    /// The data directory. It is created on the first start.
    pub data_dir: PathBuf,
    /// The storage engine. The default is the fastest durable one that is built in.
    pub storage: Backend,
    /// The most bytes of values to keep in memory; the others are on disk. Zero keeps all values in memory.
    pub value_cache: u64,
    /// The engine for values on disk. The default is that of the data directory, or else the best that is
    /// built in.
    pub value_storage: Option<ValueStorage>,
    /// The ids and peer addresses of the initial members, to bootstrap a new cluster.
    pub cluster: Option<BTreeMap<u64, String>>,
    /// The peer addresses of some nodes of a running cluster, to join it.
    pub join: Vec<String>,
    /// A backup with which to bootstrap [`cluster`](Self::cluster).
    pub restore: Option<PathBuf>,
    /// The cluster's name (`--cluster-id`). Without one, the addresses in `cluster` identify it.
    pub cluster_name: Option<String>,
    /// The number of groups. The default is that of the existing cluster or the backup, or else 1.
    pub groups: Option<u16>,
    /// The listener for other nodes. The default is this node's address in `cluster`.
    pub peer: Option<String>,
    /// The plaintext listener for Redis clients. With port 0, the system picks a port.
    pub resp: Option<String>,
    /// The plaintext HTTP listener. With port 0, the system picks a port.
    pub http: Option<String>,
    /// The dedicated Sentinel listener.
    pub sentinel: Option<String>,
    /// The TLS listeners, and TLS between nodes.
    pub tls: TlsConfig,
    /// The address at which other nodes reach `peer`, if it differs.
    pub advertise_peer: Option<String>,
    /// The address at which clients reach `resp`, if it differs.
    pub advertise_resp: Option<String>,
    /// The address at which clients reach `tls.resp`, if it differs.
    pub advertise_tls_resp: Option<String>,
    /// The address at which clients reach `sentinel`, if it differs.
    pub advertise_sentinel: Option<String>,
    /// The address at which clients reach `http`, if it differs.
    pub advertise_http: Option<String>,
    /// The maximum number of connected clients.
    pub max_clients: usize,
    /// How commands for a group with another leader are handled.
    pub route: Route,
    /// Which clients may use `SHUTDOWN`.
    pub shutdown_command: Shutdown,
    /// The password, memory limit and other settings of the Redis server.
    pub server: Options,
    /// Which keys are evicted at the memory limit.
    pub max_memory_policy: EvictionPolicy,
    /// Whether the memory limit follows the size of the cgroup.
    pub(crate) derives_max_memory: bool,
    /// How long a follower waits for the leader before it starts an election.
    pub election_timeout: Duration,
    /// How often the leader sends heartbeats.
    pub heartbeat_interval: Duration,
    /// How long the node may be without a majority before it disconnects its clients. Zero means never.
    pub quorum_loss_timeout: Option<Duration>,
    /// Whether the leader serves reads under a lease, which relies on clocks.
    pub lease_reads: bool,
    /// Whether the leaders of several groups are spread over the nodes.
    pub balance_leaders: bool,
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
    /// How often the scrub reads all logs.
    pub scrub_interval: Duration,
    pub(crate) platform: Arc<dyn Platform>,
}

impl Config {
    /// The defaults of `kvstore serve`. A new node also needs [`cluster`](Self::cluster) or
    /// [`join`](Self::join).
    pub fn new(id: u64, data_dir: impl Into<PathBuf>) -> Self {
        Self {
            id,
            data_dir: data_dir.into(),
            storage: default_engine(),
            value_cache: 0,
            value_storage: None,
            cluster: None,
            join: Vec::new(),
            restore: None,
            cluster_name: None,
            groups: None,
            peer: None,
            resp: Some("127.0.0.1:6379".into()),
            http: Some("127.0.0.1:7201".into()),
            sentinel: None,
            tls: TlsConfig::default(),
            advertise_peer: None,
            advertise_resp: None,
            advertise_tls_resp: None,
            advertise_sentinel: None,
            advertise_http: None,
            max_clients: 10_000,
            route: Route::default(),
            shutdown_command: Shutdown::default(),
            server: Options::default(),
            max_memory_policy: EvictionPolicy::default(),
            derives_max_memory: false,
            election_timeout: Duration::from_millis(500),
            heartbeat_interval: Duration::from_millis(100),
            quorum_loss_timeout: None,
            lease_reads: false,
            balance_leaders: true,
            snapshot_entries: None,
            snapshot_bytes: None,
            snapshot_tail: None,
            snapshot_keep: 2,
            scrub_bytes_per_second: 1 << 20,
            scrub_interval: Duration::from_hours(1),
            platform: Arc::new(System),
        }
    }

    /// Validates the settings without opening a port or the data directory.
    /// [`Node::start`](super::Node::start) does this first.
    pub fn check(&self) -> Result<(), Error> {
        if let Some(members) = self.cluster.as_ref().filter(|members| !members.contains_key(&self.id)) {
            return Err(ConfigError::NotAMember(self.id, members.keys().copied().collect()).into());
        }
        if !self.join.is_empty() && (self.cluster.is_some() || self.restore.is_some()) {
            return Err(ConfigError::JoinAndBootstrap.into());
        }
        self.check_addresses()?;
        self.check_ranges()?;
        if !self.storage.is_built_in() {
            return Err(ConfigError::MissingEngine(self.storage.name()).into());
        }
        self.value_engine()?;
        self.tls.security().map_err(ConfigError::Tls)?;
        Ok(self.check_listeners()?)
    }

    /// The engine that the node is to use; `None` without `--value-cache`.
    pub(super) fn value_engine(&self) -> Result<Option<ValueStorage>, ConfigError> {
        if self.storage == Backend::Memory {
            return match self.value_cache {
                0 => Ok(None),
                _ => Err(ConfigError::Requires("--value-cache", "a --storage other than memory")),
            };
        }
        let existing = ValueDirectory::new(&self.data_dir).engine();
        let built_in = ValueStorage::ALL.iter().copied().find(|engine| engine.is_built_in());
        let wanted = self.value_storage.or(existing).or(built_in).unwrap_or(ValueStorage::Fjall);
        let wanted = (self.value_cache > 0).then_some(wanted);
        match [(wanted, "--value-cache"), (existing, "the data directory")] {
            [(Some(engine), user), _] | [_, (Some(engine), user)] if !engine.is_built_in() => {
                Err(ConfigError::MissingValueEngine(user, engine))
            }
            _ => Ok(wanted),
        }
    }

    /// Valid settings that have no effect, or not the expected one.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let certificate = net::certificates().filter(|certificates| certificates.can_serve());
        let serves_tls = self.tls.resp.is_some() || self.tls.http.is_some() || self.tls.peers != PeerTls::Off;
        let is_in_memory = self.storage == Backend::Memory;
        let ignored = [
            (
                certificate.is_some() && !serves_tls,
                "--tls-cert is ignored and all ports are plaintext; set --tls-resp, --tls-http or --tls-peers",
            ),
            (
                is_in_memory && self.server.room.min_free_disk.is_some(),
                "--min-free-disk is ignored with --storage memory",
            ),
        ];
        let ignored = ignored.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned());
        let defect = certificate.filter(|_| serves_tls).and_then(|it| it.check_for_server(self.host()).err());
        let defect = defect.map(|defect| {
            format!(
                "other nodes, the kvstore command and many clients will reject this certificate: {defect}"
            )
        });
        ignored.chain(defect).collect()
    }

    /// The host that this node's certificate should name.
    fn host(&self) -> &str {
        let member = self.cluster.as_ref().and_then(|members| members.get(&self.id));
        let clients = [&self.advertise_tls_resp, &self.advertise_resp, &self.tls.resp];
        let mut addresses = clients.into_iter().flatten().chain(self.advertised_peer()).chain(member);
        addresses.find(|address| !is_wildcard(address)).map_or("HOST", |address| net::host(address))
    }

    fn check_addresses(&self) -> Result<(), ConfigError> {
        let single = [
            ("--peer", &self.peer),
            ("--advertise-peer", &self.advertise_peer),
            ("--advertise-resp", &self.advertise_resp),
            ("--advertise-tls-resp", &self.advertise_tls_resp),
            ("--advertise-sentinel", &self.advertise_sentinel),
            ("--advertise-http", &self.advertise_http),
        ];
        let single = single.into_iter().filter_map(|(flag, address)| Some((flag, address.as_ref()?)));
        let members = self.cluster.iter().flat_map(BTreeMap::values).map(|address| ("--cluster", address));
        for (flag, address) in single.chain(members).chain(self.join.iter().map(|seed| ("--join", seed))) {
            if !is_address(address) {
                return Err(ConfigError::Address(flag, address.clone()));
            }
            if !matches!(flag, "--peer" | "--cluster") && is_wildcard(address) {
                return Err(ConfigError::Wildcard(flag, address.clone()));
            }
        }
        Ok(())
    }

    fn check_listeners(&self) -> Result<(), ConfigError> {
        let (flag, needs) = if self.resp.is_none() && self.tls.resp.is_none() {
            ("--resp off", "--tls-resp host:port, or no client could connect")
        } else if self.http.is_none() && self.tls.http.is_none() {
            ("--http off", "--tls-http host:port, or no client could connect")
        } else if self.advertise_sentinel.is_some() && self.sentinel.is_none() {
            ("--advertise-sentinel", "--sentinel host:port, the address to listen on")
        } else if self.advertise_tls_resp.is_some() && (self.resp.is_none() || self.tls.resp.is_none()) {
            ("--advertise-tls-resp", "both --tls-resp and --resp; with only one, use --advertise-resp")
        } else if !self.join.is_empty() && self.peer.is_some() && self.advertised_peer().is_none() {
            ("a wildcard --peer", "--advertise-peer host:port, the address that other nodes connect to")
        } else {
            let listeners = [
                ("--resp", &self.resp),
                ("--tls-resp", &self.tls.resp),
                ("--sentinel", &self.sentinel),
                ("--http", &self.http),
                ("--tls-http", &self.tls.http),
            ];
            return listeners.into_iter().try_for_each(|(flag, address)| {
                let Some(address) = address else { return Ok(()) };
                let resolved = address.to_socket_addrs();
                resolved.map(drop).map_err(|error| ConfigError::Unresolved(flag, address.clone(), error))
            });
        };
        Err(ConfigError::Requires(flag, needs))
    }

    fn check_ranges(&self) -> Result<(), ConfigError> {
        for (flag, value, max) in [
            ("--id", self.id, u64::MAX),
            ("--groups", self.groups.unwrap_or(1).into(), Shards::MAX_GROUPS.into()),
            ("--max-clients", self.max_clients as u64, 1_000_000),
            ("--snapshot-keep", self.snapshot_keep.into(), 64),
        ] {
            if !(1..=max).contains(&value) {
                return Err(ConfigError::Number(flag, max));
            }
        }
        let (heartbeat, election) = (self.heartbeat_interval, self.election_timeout);
        let quorum_loss = self.quorum_loss_timeout.unwrap_or_default();
        let (flag, given, expected) = if heartbeat < Duration::from_millis(1) {
            ("--heartbeat-interval", heartbeat, "at least 1ms")
        } else if heartbeat > Duration::from_mins(1) {
            ("--heartbeat-interval", heartbeat, "at most 1m")
        } else if election > Duration::from_mins(10) {
            ("--election-timeout", election, "at most 10m")
        } else if election < heartbeat * 2 {
            ("--election-timeout", election, "at least twice --heartbeat-interval, preferably five times")
        } else if !quorum_loss.is_zero() && quorum_loss < election {
            ("--quorum-loss-timeout", quorum_loss, "at least --election-timeout, or 0 for never")
        } else if self.scrub_interval.is_zero() {
            ("--scrub-interval", Duration::ZERO, "positive (--scrub-bytes-per-second 0 disables the scrub)")
        } else {
            return Ok(());
        };
        Err(ConfigError::Duration(flag, given, expected))
    }

    /// The peer address that other nodes connect to, if a setting other than `cluster` specifies it.
    pub(super) fn advertised_peer(&self) -> Option<&String> {
        self.advertise_peer.as_ref().or(self.peer.as_ref().filter(|peer| !is_wildcard(peer)))
    }

    /// The address of the peer listener, if it differs from the advertised one.
    pub(super) fn peer_listener(&self) -> Option<String> {
        self.peer.clone().filter(|peer| Some(peer) != self.advertised_peer())
    }

    /// How long a command may wait for a leader and for its outcome: two elections and a second.
    pub(super) fn request_timeout(&self) -> Duration {
        2 * self.election_timeout + Duration::from_secs(1)
    }
}

fn default_engine() -> Backend {
    let durable = [Backend::Wal, Backend::LevelDb, Backend::Sqlite];
    durable.into_iter().find(|engine| engine.is_built_in()).unwrap_or(Backend::Memory)
}

/// The built-in storage engine called `name`, or the default one.
pub(crate) fn storage_engine(name: Option<&str>) -> Result<Backend, Error> {
    let engine = name.map_or(Ok(default_engine()), str::parse).map_err(ConfigError::UnknownEngine)?;
    if engine.is_built_in() { Ok(engine) } else { Err(ConfigError::MissingEngine(engine.name()).into()) }
}
