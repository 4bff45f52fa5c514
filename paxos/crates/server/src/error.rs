//! Why a node cannot start. The messages say what to do, and name settings by the flags of `serve`.

use std::{fmt::Display, io, path::PathBuf, time::Duration};

use paxos::{NodeError, SnapshotError, StorageError, TransportError};

use crate::{
    archive,
    failure::{CHANGE_BACKEND, Exit, Failure},
    net::is_url,
    program::Program,
    restore::Location,
};

pub(crate) const MAX_GROUPS: u16 = 1024;
const PUT_BACK: &str = "put it back, or move the data directory away and let the node --join its cluster";
const CORRECTION: &str = "and 'serve' corrects that only if the node has never voted and most members stay";

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        Self::new(if matches!(error, StartError::Config(_)) { Exit::Usage } else { Exit::Error }, error)
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self::usage(error)
    }
}

/// Settings that are invalid by themselves, or for the cluster that the node is to join.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(
        "--id {} is not in --cluster, which has {}; use one of those ids, or add this node to a running \
         cluster with --join and --peer instead of --cluster", .0, list(.1)
    )]
    NotAMember(u64, Vec<u64>),
    #[error("{0} {1} is not a valid address; write host:port, as in 127.0.0.1:7101")]
    Address(&'static str, String),
    #[error(
        "--cluster {0}={1} is a wildcard address, which other nodes cannot connect to; name the host, and \
         listen on all interfaces with --peer {1}"
    )]
    WildcardMember(u64, String),
    #[error("--join cannot be combined with --cluster or --restore")]
    JoinAndBootstrap,
    #[error("{0} needs {1}")]
    Requires(&'static str, &'static str),
    #[error("{0} {1:?} is out of range; it must be {2}")]
    Duration(&'static str, Duration, &'static str),
    #[error("{0} is out of range; it must be in 1..={1}")]
    Number(&'static str, u64),
    #[error(transparent)]
    Archive(archive::Error),
    #[error("--storage: {0}")]
    UnknownEngine(<paxos_backends::Backend as std::str::FromStr>::Err),
    #[error(
        "--storage {0} is not built into this program; build it with: cargo build -p {1} --features {prefix}{0}",
 prefix = .1.feature_prefix
    )]
    MissingEngine(&'static str, Program),
    #[error(
        "this program has no durable storage engine; build it with: cargo build -p {0} --features {prefix}wal, or pass \
         --storage memory to lose all data whenever the node stops",
        prefix = .0.feature_prefix
    )]
    NoDurableEngine(Program),
    #[error("this program has two engines named {1} for {0}; rename the plug-in")]
    DuplicatePlugin(&'static str, &'static str),
    #[error("{0} is supported only by the TCP transport, but this program uses the transport {1}")]
    NeedsTcp(&'static str, &'static str),
    #[error(
        "the data directory {0} is new: pass --cluster 1=host:port,... to bootstrap a cluster, or --join \
         host:port to join a running one"
    )]
    NoCluster(PathBuf),
    #[error("--cluster-id {given} does not match the cluster, which has {actual}; omit the flag")]
    OtherName { given: String, actual: String },
    #[error("--groups {given} does not match the cluster, which has {actual}; omit the flag")]
    OtherGroups { given: u16, actual: u16 },
    #[error(
        "node {0} at {1} is already running in a cluster. To rejoin it, pass --join {1} and --peer instead of \
         --cluster and {2}; to replace it, first stop all its nodes and move their data directories away"
    )]
    AlreadyRunning(u64, String, &'static str),
    #[error(
        "node {0} at {1} is already in a cluster that was started with another --cluster, --cluster-id, \
         --groups or --restore. To add this node to it, pass --join {1} and --peer instead of --cluster; for a \
         new cluster, give all its nodes the same settings"
    )]
    ClusterExists(u64, String),
    #[error("the restore into the data directory {0} was interrupted; pass --restore again")]
    RestoreInterrupted(PathBuf),
    #[error(
        "with {0}, the member with the lowest id loads the data, which a witness cannot; give the witness a higher id"
    )]
    WitnessRestores(&'static str),
    #[error("the cluster is sharded, and so cannot have a witness; start this node without --witness")]
    ShardedWitness,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("cannot listen on {0} {1}: {2}; {advice} choose another address", advice = listen_advice(.2))]
    Listen(&'static str, String, io::Error),
    #[error("{0}; {advice} change this node's address in --cluster or --peer", advice = transport_advice(.0))]
    Transport(TransportError),
    #[error("cannot {0} the data directory {1}: {2}; choose a --data-dir that this user may write to")]
    DirectoryIo(&'static str, PathBuf, io::Error),
    #[error("{0} does not exist; pass the --data-dir of a node, or a copy of it")]
    NoManifest(PathBuf),
    #[error("{0} belongs to a witness, which has no data; pass the --data-dir of another node")]
    NoData(PathBuf),
    #[error("{0} cannot be read: {1}. It is damaged, or another version has written it; {PUT_BACK}")]
    Manifest(PathBuf, String),
    #[error("{0} does not match this node's log: {1}; {PUT_BACK}")]
    StaleManifest(PathBuf, String),
    #[error(
        "this node has run before, but its log in {0} is missing, or lacks the file \"identity\"; mount its disk, {PUT_BACK}"
    )]
    LostLog(PathBuf),
    #[error(
        "the data directory {0} is damaged: {1}; restore {2}.json from a copy, or let the node join again \
         with another --data-dir"
    )]
    Damaged(PathBuf, GroupCountError, &'static str),
    #[error("the data directory {0} {1}, or choose another --data-dir")]
    Mismatch(PathBuf, Mismatch),
    #[error(
        "the data directory {0} was created with --storage {1}, not {2}; start with --storage {1}, or {CHANGE_BACKEND}"
    )]
    OtherBackend(PathBuf, String, &'static str),
    #[error(
        "the data directory {0} holds data, which --storage {1} would ignore; start with the --storage that it was \
         created with, or choose another --data-dir"
    )]
    HiddenData(PathBuf, &'static str),
    #[error("{0}; choose a --data-dir that this user may write to")]
    StorageIo(StorageError),
    #[error(transparent)]
    Storage(StorageError),
    #[error(transparent)]
    Snapshots(SnapshotError),
    #[error(transparent)]
    Consensus(NodeError),
    #[error("group {0} cannot start: {1}")]
    Group(u32, NodeError),
    #[error(
        "--join: no node of the cluster answers ({0}); pass the peer address of one of them, as in \
         127.0.0.1:7101"
    )]
    Join(SeedErrors),
    #[error("node {0} at {1}: {2}")]
    Peer(u64, String, PeerError),
    #[error("the backup {0} cannot be used: {1}")]
    Backup(PathBuf, String),
    #[error("cannot restore {0}: {1}")]
    Restore(PathBuf, String),
    #[error("cannot load {0}: {1}")]
    Import(PathBuf, String),
    #[error(
        "node {0} at {1} belongs to a cluster that was not restored from this backup; start this node with \
         the same file or point as node {0}, or restart node {0} with this one and an empty --data-dir"
    )]
    OtherBackup(u64, String),
    #[error("the startup was interrupted: {0}")]
    StartupAborted(tokio::task::JoinError),
}

impl StartError {
    /// With a URL, the fault may be in the point or the store, so the message does not blame the backup.
    pub(crate) fn restoring(source: &Location, error: impl Display) -> Self {
        let name = source.name.clone();
        let why = format!("{error:#}");
        if source.is_import {
            Self::Import(name, why)
        } else if is_url(&name) {
            Self::Restore(name, why)
        } else {
            Self::Backup(name, why)
        }
    }
}

/// How an existing data directory contradicts the configuration.
#[derive(Debug, thiserror::Error)]
pub enum Mismatch {
    #[error("has format {0}, which this version cannot read; run the version that created it")]
    Format(u32),
    #[error("was created with {flag} {stored}, not {given}; start with {flag} {stored}")]
    Setting { flag: &'static str, stored: String, given: String },
    #[error("was created with --groups {stored}, not {given}; start with --groups {stored}")]
    Groups { stored: u16, given: u16 },
    #[error("belongs to a node that joined a running cluster; omit --cluster")]
    Joined,
    #[error("belongs to a witness; start with --witness")]
    Witness,
    #[error("holds data, which a witness would discard; omit --witness")]
    NotWitness,
    #[error("was created for a cluster of the nodes {}, not {}, {CORRECTION}; omit --cluster (new nodes use --join)", list(.0), list(.1))]
    Members(Vec<u64>, Vec<u64>),
    #[error(
        "belongs to cluster {0}, which was bootstrapped with other addresses than those in --cluster, \
         {CORRECTION}; omit --cluster (and pass --peer if this node has moved)"
    )]
    Addresses(paxos::ClusterId),
    #[error("already holds a node whose cluster was not restored from a backup; omit {0} to start it")]
    NotRestored(&'static str),
    #[error(
        "already holds a node whose cluster was restored from another backup, point or file; omit {0} to start it"
    )]
    OtherBackup(&'static str),
}

/// A number of groups, from a file or from another node, that no cluster can have.
#[derive(Debug, thiserror::Error)]
#[error("the cluster supposedly has {0} groups, but only 1 to {max} are possible", max = MAX_GROUPS)]
pub struct GroupCountError(u16);

impl GroupCountError {
    pub fn check(groups: u16) -> Result<(), Self> {
        if (1..=MAX_GROUPS).contains(&groups) { Ok(()) } else { Err(Self(groups)) }
    }
}

/// Why the node at a peer address cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it runs another program, or an incompatible version")]
    Incompatible,
    #[error("it is waiting for its cluster to be bootstrapped")]
    Waiting,
    #[error("it is a witness, which takes no requests; pass --join a node with data")]
    Witness,
    #[error(transparent)]
    Groups(#[from] GroupCountError),
    #[error("it is node {0} itself")]
    Itself(u64),
    #[error(
        "it belongs to cluster {theirs}, but this node to {ours}; pass --join an address in that cluster"
    )]
    OtherCluster { theirs: paxos::ClusterId, ours: paxos::ClusterId },
    #[error(
        "it serves clients only on its loopback address {0}; start it with a --{1} that other machines can \
         reach, or pass --join another node"
    )]
    Loopback(String, &'static str),
}

/// The error of each seed address that was tried.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(|(seed, error)| format!("{seed}: {error}")).collect::<Vec<_>>().join("; "))]
pub struct SeedErrors(pub Vec<(String, PeerError)>);

/// The first of two remedies. The second is another address.
fn listen_advice(cause: &io::Error) -> &'static str {
    match cause.kind() {
        io::ErrorKind::AddrInUse => "stop what uses it, or",
        io::ErrorKind::PermissionDenied => "allow this user to bind the port, or",
        _ => "check that its host resolves to an address of this machine, or",
    }
}

fn transport_advice(error: &TransportError) -> &'static str {
    match error {
        TransportError::Listen { cause, .. } => listen_advice(cause),
        _ => "correct that, or",
    }
}

fn list(ids: &[u64]) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}
