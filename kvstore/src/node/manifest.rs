//! The manifest, `kvstore.json`: which node and cluster a data directory belongs to.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, ErrorKind, Write as _},
    path::Path,
};

use paxos::{ClusterId, NodeId, storage::Owner};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use super::error::{Cause, Error, GroupCountError, Mismatch};

pub(super) const FILE: &str = "kvstore.json";
pub(super) const FORMAT: u32 = 2;

/// The identity of a node. Only the addresses and `backup.done` change after the first start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Manifest {
    pub(super) format: u32,
    pub(super) storage: String,
    /// Nodes reject peers with another cluster id.
    #[serde(serialize_with = "to_hex", deserialize_with = "from_hex")]
    pub(super) cluster: ClusterId,
    /// The cluster's name, if it has one.
    pub(super) name: Option<String>,
    pub(super) node: u64,
    pub(super) groups: u16,
    /// The initial members, with their addresses at bootstrap. Empty on a node that joined later.
    pub(super) members: BTreeMap<u64, String>,
    /// The advertised peer address.
    pub(super) peer: String,
    /// The address of the peer listener, if it differs from `peer`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) listen: Option<String>,
    /// Peer addresses of other nodes: the last `--join`, or the last `--cluster` if all nodes have moved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) join: Vec<String>,
    /// Set on the initial members of a cluster that was restored from a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) backup: Option<RestoreState>,
}

/// This node's part in restoring a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RestoreState {
    /// The backup's id.
    pub(super) id: String,
    /// Whether this node has finished its part: the member with the lowest id has loaded the backup, or any
    /// other member has become a voter.
    pub(super) done: bool,
}

impl Manifest {
    /// Reads and validates the manifest in `directory`, if there is one.
    pub(super) fn read(directory: &Path) -> Result<Option<Self>, Error> {
        let file = directory.join(FILE);
        let text = match fs::read(&file) {
            Ok(text) => text,
            // A path that cannot be a directory is reported when the store tries to create it.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(None);
            }
            Err(error) => return Err(Cause::DirectoryIo("read", directory.into(), error).into()),
        };
        let manifest: Self = serde_json::from_slice(&text).map_err(|error| Cause::Manifest(file, error))?;
        if manifest.format != FORMAT {
            return Err(Cause::Mismatch(directory.into(), Mismatch::Format(manifest.format)).into());
        }
        GroupCountError::check(manifest.groups).map_err(|error| Cause::Damaged(directory.into(), error))?;
        Ok(Some(manifest))
    }

    /// Replaces the manifest atomically and durably. Does nothing for the memory engine.
    pub(super) fn write(&self, directory: &Path) -> Result<(), Error> {
        if self.storage == paxos_backends::Backend::Memory.name() {
            return Ok(());
        }
        let write = || -> io::Result<()> {
            paxos::directory::create(directory)?;
            // A fixed name, so that crashes cannot accumulate temporary files.
            let (file, temporary) = (directory.join(FILE), directory.join(FILE).with_extension("tmp"));
            let mut to =
                paxos::directory::private().write(true).create(true).truncate(true).open(&temporary)?;
            to.write_all((serde_json::to_string_pretty(self)? + "\n").as_bytes())?;
            to.sync_all()?;
            fs::rename(temporary, file)?;
            paxos::directory::sync(directory)
        };
        Ok(write().map_err(|error| Cause::DirectoryIo("write to", directory.into(), error))?)
    }

    pub(super) const fn owner(&self) -> Owner {
        Owner { cluster: self.cluster, node: NodeId(self.node) }
    }

    /// The cluster's name, or its id if it has none.
    pub(super) fn cluster_label(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.cluster.to_string())
    }

    /// Whether this node is the one that restores the backup, and has not finished loading it.
    pub(super) fn must_load_backup(&self) -> bool {
        self.backup.as_ref().is_some_and(|backup| !backup.done) && self.is_first_member()
    }

    /// Whether this node joins a restored cluster as an initial member, and has not become a voter yet.
    pub(super) fn awaits_promotion(&self) -> bool {
        self.backup.as_ref().is_some_and(|backup| !backup.done) && !self.is_first_member()
    }

    fn is_first_member(&self) -> bool {
        self.members.keys().next() == Some(&self.node)
    }

    /// The voters with which this node creates its groups. Empty if it joins them instead.
    pub(super) fn initial_voters(&self) -> BTreeMap<u64, String> {
        match &self.backup {
            None => self.members.clone(),
            Some(_) if self.is_first_member() => BTreeMap::from([(self.node, self.peer.clone())]),
            Some(_) => BTreeMap::new(),
        }
    }

    /// The addresses at which to look for the cluster while no known member answers.
    pub(super) fn seeds(&self) -> Vec<String> {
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
