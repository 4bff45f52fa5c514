//! The manifest, `PROGRAM.json`: which node and cluster a data directory belongs to.

use std::{
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use paxos::{ClusterId, Member, Membership, NodeId, storage::Owner};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::{
    error::{GroupCountError, Mismatch, StartError},
    program::Program,
    restore::{Phase, Record},
    state_file,
};

pub(crate) const FORMAT: u32 = 2;
/// The same fields, on a node that may lack some groups. It only ever joins any group but the first.
const SHARDED_FORMAT: u32 = 3;
/// A larger file is not a manifest.
const MAX_BYTES: u64 = 1 << 20;

/// An empty file that exists from before the first manifest until the node has its log and any restored data. Without
/// it, a missing log is a lost one. Losing files can therefore never make a node bootstrap or restore again.
const FIRST_START: &str = "first-start";

/// The node's old and new peer address, on a line each. It exists from before the manifest has the new one
/// until the cluster has accepted or refused it.
const NEW_ADDRESS: &str = "new-address";

/// The identity of a node. Only the format, the addresses and the progress of a restore change once it has
/// voted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Manifest {
    pub format: u32,
    pub storage: String,
    /// Nodes reject peers with another cluster id.
    #[serde(serialize_with = "to_hex", deserialize_with = "from_hex")]
    pub cluster: ClusterId,
    /// The cluster's name, if it has one.
    pub name: Option<String>,
    pub node: u64,
    pub groups: u16,
    /// The initial members, with their addresses in the last `--cluster`. Empty on a node that joined later.
    pub members: BTreeMap<u64, String>,
    /// The advertised peer address.
    pub peer: String,
    /// The address of the peer listener, if it differs from `peer`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen: Option<String>,
    /// Peer addresses of other nodes: the last `--join`, or the last `--cluster` if all nodes have moved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub join: Vec<String>,
    /// Set on the initial members of a cluster that was restored from a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Record>,
    /// With `--discover`, identifies the empty disks that have agreed to bootstrap the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tokens: Vec<u64>,
    /// The directory holds only a log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
}

impl Manifest {
    pub(crate) fn path(program: Program, directory: &Path) -> PathBuf {
        directory.join(format!("{program}.json"))
    }

    /// Like [`read`](Self::read), for a directory that must belong to a node with data.
    pub(crate) fn read_existing(program: Program, directory: &Path) -> Result<Self, StartError> {
        match Self::read(program, directory)? {
            None => Err(StartError::NoManifest(Self::path(program, directory))),
            Some(Self { witness: true, .. }) => Err(StartError::NoData(directory.into())),
            Some(manifest) => Ok(manifest),
        }
    }

    /// Reads and validates the manifest in `directory`, if there is one.
    pub(crate) fn read(program: Program, directory: &Path) -> Result<Option<Self>, StartError> {
        let file = Self::path(program, directory);
        let text = match state_file::read(&file) {
            Ok(Some(text)) => text,
            Ok(None) => return Ok(None),
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                return Err(StartError::Manifest(file, error.to_string()));
            }
            Err(error) => return Err(StartError::DirectoryIo("read", directory.into(), error)),
        };
        let manifest: Self = serde_json::from_slice(text.as_bytes())
            .map_err(|error| StartError::Manifest(file, error.to_string()))?;
        if manifest.format != FORMAT && !manifest.is_sharded() {
            return Err(StartError::Mismatch(directory.into(), Mismatch::Format(manifest.format)));
        }
        GroupCountError::check(manifest.groups)
            .map_err(|error| StartError::Damaged(directory.into(), error, program.name))?;
        Ok(Some(manifest))
    }

    /// The name of the program whose manifest is in `directory`, if any.
    pub(crate) fn program_of(directory: &Path) -> Option<String> {
        let is_manifest = |path: &PathBuf| {
            path.extension().is_some_and(|extension| extension == "json")
                && path.metadata().is_ok_and(|file| file.is_file() && file.len() < MAX_BYTES)
                && state_file::read(path).is_ok_and(|text| {
                    text.is_some_and(|it| serde_json::from_slice::<Self>(it.as_bytes()).is_ok())
                })
        };
        let path = directory.read_dir().ok()?.flatten().map(|entry| entry.path()).find(is_manifest)?;
        Some(path.file_stem()?.to_string_lossy().into_owned())
    }

    /// Replaces the manifest atomically and durably. Without the final empty line, release 0.3.0 opens its
    /// peer port.
    pub(crate) fn write(&self, program: Program, directory: &Path) -> Result<(), StartError> {
        let write = || {
            state_file::write(&Self::path(program, directory), &(serde_json::to_string_pretty(self)? + "\n"))
        };
        write().map_err(|error| StartError::DirectoryIo("write to", directory.into(), error))
    }

    pub(crate) const fn is_sharded(&self) -> bool {
        self.format == SHARDED_FORMAT
    }

    /// Marks the node as one that may lack some groups, if `is_sharded`. The mark is never removed.
    #[must_use]
    pub(crate) fn sharded_if(self, is_sharded: bool) -> Self {
        Self { format: if is_sharded { SHARDED_FORMAT } else { self.format }, ..self }
    }

    pub(crate) const fn owner(&self) -> Owner {
        Owner { cluster: self.cluster, node: NodeId(self.node) }
    }

    /// The cluster's name, or its id if it has none.
    pub(crate) fn cluster_label(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.cluster.to_string())
    }

    /// The phase of the restore in which this node starts.
    pub(crate) fn restore_phase(&self) -> Phase {
        self.backup.as_ref().map_or(Phase::Complete, |it| it.phase(self.is_first_member(), self.is_sharded()))
    }

    /// Records that a phase of the restore is over.
    #[must_use]
    pub(crate) fn after(mut self, phase: Phase) -> Self {
        self.backup.iter_mut().for_each(|record| record.finish(phase));
        self
    }

    pub(crate) fn is_first_member(&self) -> bool {
        self.members.keys().next() == Some(&self.node)
    }

    /// The voters with which this node creates its groups; `None` if it joins them instead.
    pub(crate) fn initial_membership(&self) -> Option<Membership> {
        let voter = |(id, address): (&u64, &String)| Member::voter(NodeId(*id), address);
        match &self.backup {
            None if self.members.len() > 1 => Some(Membership::new(self.members.iter().map(voter))),
            // Former peers know a sole member by the address that it advertises, which `--cluster` may predate.
            _ if self.is_first_member() => Some(Membership::new([voter((&self.node, &self.peer))])),
            _ => None,
        }
    }

    /// The addresses at which to look for the cluster while no known member answers.
    pub(crate) fn seeds(&self) -> Vec<String> {
        self.join.iter().chain(self.members.values()).cloned().collect()
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn to_hex<S: Serializer>(cluster: &ClusterId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(cluster)
}

fn from_hex<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ClusterId, D::Error> {
    let id = u64::from_str_radix(&String::deserialize(deserializer)?, 16);
    id.map(ClusterId).map_err(|_| D::Error::custom("the cluster id is not a hexadecimal number"))
}

/// Whether the node in `directory` has never served.
pub(crate) fn is_first_start(directory: &Path) -> bool {
    directory.join(FIRST_START).exists()
}

pub(crate) fn begin_first_start(directory: &Path) -> Result<(), StartError> {
    let create = || {
        paxos::internal::directory::create(directory)?;
        paxos::internal::directory::replace_file(&directory.join(FIRST_START), b"")
    };
    create().map_err(|error| StartError::DirectoryIo("write to", directory.into(), error))
}

pub(crate) fn end_first_start(directory: &Path) -> Result<(), StartError> {
    remove_marker(directory, FIRST_START)
}

/// The old address of the node in `directory`, if it has yet to put `new` into the membership.
pub(crate) fn moving_from(directory: &Path, new: &str) -> Option<String> {
    let text = state_file::read(&directory.join(NEW_ADDRESS)).ok()??;
    let (old, recorded) = text.trim_end().split_once('\n')?;
    (recorded == new).then(|| old.into())
}

pub(crate) fn begin_move(directory: &Path, old: &str, new: &str) -> Result<(), StartError> {
    state_file::write(&directory.join(NEW_ADDRESS), &format!("{old}\n{new}"))
        .map_err(|error| StartError::DirectoryIo("write to", directory.into(), error))
}

pub(crate) fn end_move(directory: &Path) -> Result<(), StartError> {
    remove_marker(directory, NEW_ADDRESS)
}

fn remove_marker(directory: &Path, name: &str) -> Result<(), StartError> {
    let path = directory.join(name);
    if !path.exists() {
        return Ok(());
    }
    let removed = fs::remove_file(path).and_then(|()| paxos::internal::directory::sync(directory));
    removed.map_err(|error| StartError::DirectoryIo("write to", directory.into(), error))
}

/// The manifest of a running node. The file is only ever written from this copy.
#[derive(Debug)]
pub(crate) struct ManifestFile {
    program: Program,
    directory: PathBuf,
    current: Mutex<Manifest>,
}

impl ManifestFile {
    pub(crate) const fn new(program: Program, directory: PathBuf, current: Manifest) -> Self {
        Self { program, directory, current: Mutex::new(current) }
    }

    /// Blocks. Even without a change, this repairs a file that is lost or damaged.
    pub(crate) fn update(&self, change: impl FnOnce(Manifest) -> Manifest) -> Result<(), StartError> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        *current = change(current.clone());
        current.write(self.program, &self.directory)
    }
}
