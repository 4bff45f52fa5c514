//! Backs up the data directory of a stopped node, for when a majority is permanently lost.

use std::{
    io::Write,
    path::{Path, PathBuf},
};

use kvstore_engine::{Machine, ReplyBudget, events::Feed, session_limits};
use paxos::{FileSnapshots, GroupId, replay::replay, sessions::Sessions, storage::Owner};
use paxos_backends::Backend;
pub use paxos_server::common::node::offline::DirectoryError;
pub(crate) use paxos_server::common::node::offline::lock;
use paxos_server::common::node::offline::{caveats, failed, single_node_caveat, temporary_copy};

use super::{
    format::Header,
    states::{describe, write},
};
use crate::{
    program::KVSTORE,
    values::{ABANDONED, DAMAGED, ValueDirectory, ValueStore},
};

/// The memory for values if the node keeps them on disk.
const VALUE_CACHE_BYTES: u64 = 64 << 20;

/// The data directory to back up.
#[derive(Clone, Debug)]
pub struct Source {
    /// Its path.
    pub directory: PathBuf,
    /// Its storage engine.
    pub backend: Backend,
    /// The cluster and node that it belongs to.
    pub owner: Owner,
    /// The cluster's name, or its id.
    pub cluster: String,
    /// The number of groups.
    pub groups: u16,
}

/// Writes a backup of everything that a stopped node has stored, using a temporary copy in `copy_in`. `to`
/// receives the header and returns the destination.
pub async fn save_directory<W: Write>(
    source: &Source,
    copy_in: &Path,
    to: impl FnOnce(&Header) -> W,
) -> Result<Header, DirectoryError> {
    let Source { directory, backend, owner, cluster, groups } = source;
    let copy = temporary_copy(KVSTORE, directory, copy_in, &[DAMAGED, ABANDONED])?;
    let mut storage = paxos_backends::open(*backend, copy.path(), *owner)?;
    let snapshots = FileSnapshots::open(copy.path().join("snapshots"))?;
    let recovered = storage.recover().await?;
    let values = ValueDirectory::new(copy.path());
    let values =
        values.engine().map(|engine| ValueStore::open(engine, &values.store(engine), VALUE_CACHE_BYTES));
    let values = values.transpose().map_err(failed("opening the value store of", directory))?;
    let mut header = Header::new(cluster, owner.node.0);
    let mut copied = Vec::with_capacity(usize::from(*groups));
    for group in 0..u32::from(*groups) {
        let machine = match &values {
            Some(values) => Machine::open(&values.cache, group, Feed::default())
                .map_err(failed("reading the value store of", directory))?,
            None => Machine::default(),
        };
        let mut machine =
            Sessions::with_limits(machine.with_reply_budget(ReplyBudget::OFFLINE), session_limits());
        let stored = recovered.groups.get(&GroupId(group)).cloned().unwrap_or_default();
        let replayed = replay(&mut storage, &snapshots, GroupId(group), &stored, &mut machine).await;
        let replayed = replayed.map_err(|cause| DirectoryError::Group { group, cause })?;
        header.caveats.extend(caveats(group, &replayed));
        copied.push((replayed.upto, machine.machine().store().clone()));
    }
    header.caveats.push(single_node_caveat(owner.node));
    describe(&mut header, &copied);
    write(to(&header), &header, copied).map_err(failed("writing the backup of", directory))?;
    Ok(header)
}
