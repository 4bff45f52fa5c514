//! Backs up the data directories of stopped nodes, for when a majority is permanently lost.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
};

use kvstore_engine::{Machine, ReplyBudget, Store, events::Feed, session_limits};
use paxos::{
    GroupId, Slot, SnapshotStore, Storage,
    plugins::Plugins,
    replay::{Replayed, replay},
    sessions::Sessions,
    storage::{Owner, Recovered},
};
use paxos_backends::Backend;
pub use paxos_server::common::node::offline::DirectoryError;
pub(crate) use paxos_server::common::node::offline::lock;
use paxos_server::common::node::{
    Manifest,
    offline::{self, caveats, failed, missing_nodes_caveat, temporary_copy},
};
use paxos_server::common::platform::open_copied_snapshots;
use tempfile::TempDir;

use super::{
    format::{GroupHeader, Header},
    states::{begin, describe, write, write_state},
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
/// receives the header and returns the destination. Fails if a plug-in has written the snapshots or the values.
pub async fn save_directory<W: Write>(
    source: &Source,
    copy_in: &Path,
    to: impl FnOnce(&Header) -> W,
) -> Result<Header, DirectoryError> {
    save_directories(std::slice::from_ref(source), Plugins::default(), copy_in, to).await
}

/// Like [`save_directory`], but takes each group from the most recent of several nodes.
pub(crate) async fn save_directories<W: Write>(
    sources: &[Source],
    plugins: Plugins,
    copy_in: &Path,
    to: impl FnOnce(&Header) -> W,
) -> Result<Header, DirectoryError> {
    let [first, ..] = sources else { return Err(unusable("no directory was given".into())) };
    if let Some(other) = sources.iter().find(|other| other.owner.cluster != first.owner.cluster) {
        return Err(unusable(format!("{} belongs to another cluster", other.directory.display())));
    }
    let mut copies = Vec::new();
    for source in sources {
        copies.push(NodeCopy::open(source, plugins, copy_in).await?);
    }
    let header = Header::new(&first.cluster, first.owner.node.0);
    match &mut copies[..] {
        [only] if !only.is_sharded => save_all(only, header, to).await,
        copies => save_merged(copies, first.groups.into(), header, to).await,
    }
}

async fn save_all<W: Write>(
    copy: &mut NodeCopy<'_>,
    mut header: Header,
    to: impl FnOnce(&Header) -> W,
) -> Result<Header, DirectoryError> {
    let mut states = Vec::new();
    for group in 0..u32::from(copy.source.groups) {
        let (replayed, state) = copy.replay(group).await?;
        // A node that has only just joined a sharded cluster has empty replicas, and its manifest does not say so yet.
        if copy.is_sharded && replayed.upto == Slot::ZERO {
            return Err(unusable(format!(
                "it lacks group {group}; add a --data-dir for each node that is left"
            )));
        }
        header.caveats.extend(caveats(group, &replayed));
        states.push((replayed.upto, state));
    }
    header.caveats.push(missing_nodes_caveat(&[copy.source.owner.node]));
    describe(&mut header, &states);
    write(to(&header), &header, states).map_err(failed("writing the backup of", &copy.source.directory))?;
    Ok(header)
}

/// Has one group in memory at a time. The header comes first, so each is replayed once for that, and once for its keys.
async fn save_merged<W: Write>(
    copies: &mut [NodeCopy<'_>],
    groups: u32,
    mut header: Header,
    to: impl FnOnce(&Header) -> W,
) -> Result<Header, DirectoryError> {
    let (mut chosen, mut missing) = (Vec::new(), Vec::new());
    for group in 0..groups {
        let Some((at, replayed, described)) = most_recent(copies, group).await? else {
            missing.push(group.to_string());
            continue;
        };
        header.caveats.extend(caveats(group, &replayed));
        header.caveats.extend(described.caveats);
        header.groups.extend(described.groups.into_iter().map(|it| GroupHeader { group, ..it }));
        header.users.extend(described.users);
        chosen.push(at);
    }
    if !missing.is_empty() {
        let groups = missing.join(", ");
        return Err(unusable(format!(
            "no directory has these groups: {groups}; add a --data-dir for each node that is left"
        )));
    }
    let nodes: Vec<_> = copies.iter().map(|copy| copy.source.owner.node).collect();
    header.caveats.push(missing_nodes_caveat(&nodes));
    let failed = |cause| DirectoryError::Io { doing: "writing the backup".into(), cause };
    let (_, first) = copies[chosen[0]].replay(0).await?;
    let mut file = begin(to(&header), &header, &first).map_err(failed)?;
    write_state(&mut file, first).map_err(failed)?;
    for (group, at) in (0..).zip(chosen).skip(1) {
        write_state(&mut file, copies[at].replay(group).await?.1).map_err(failed)?;
    }
    file.end().map_err(failed)?;
    Ok(header)
}

/// The position of the copy with the best log of `group`, and what a backup of it alone would say.
async fn most_recent(
    copies: &mut [NodeCopy<'_>],
    group: u32,
) -> Result<Option<(usize, Replayed, Header)>, DirectoryError> {
    let (mut found, mut unreadable, mut failure) = (Vec::new(), Vec::new(), None);
    for (at, copy) in copies.iter_mut().enumerate() {
        let promised = copy.recovered.groups.get(&GroupId(group)).map(|log| log.hard_state.promised);
        match copy.replay(group).await {
            Ok((replayed, state)) if replayed.upto > Slot::ZERO => {
                let mut header = Header::default();
                describe(&mut header, &[(replayed.upto, state)]);
                found.push((promised.unwrap_or_default(), replayed, (at, header)));
            }
            Ok(_) => {}
            Err(error) => {
                unreadable.push(offline::unreadable_caveat(
                    group,
                    copy.source.owner.node,
                    &error.to_string(),
                ));
                failure = Some(error);
            }
        }
    }
    match offline::most_recent(found) {
        Some((replayed, (at, header))) => Ok(Some((at, replayed, Header { caveats: unreadable, ..header }))),
        None => failure.map_or(Ok(None), Err),
    }
}

fn unusable(why: String) -> DirectoryError {
    DirectoryError::Io { doing: "finding the groups".into(), cause: io::Error::other(why) }
}

/// The open stores of a temporary copy of a data directory.
struct NodeCopy<'a> {
    source: &'a Source,
    is_sharded: bool,
    storage: Box<dyn Storage>,
    snapshots: Box<dyn SnapshotStore>,
    recovered: Recovered,
    values: Option<ValueStore>,
    _directory: TempDir,
}

impl<'a> NodeCopy<'a> {
    async fn open(source: &'a Source, plugins: Plugins, copy_in: &Path) -> Result<Self, DirectoryError> {
        let copy = temporary_copy(KVSTORE, &source.directory, copy_in, &[DAMAGED, ABANDONED])?;
        let manifest = Manifest::read(KVSTORE, copy.path()).map_err(|error| unusable(error.to_string()))?;
        let mut storage = paxos_backends::open(source.backend, copy.path(), source.owner)?;
        let snapshots = open_copied_snapshots(plugins, &copy.path().join("snapshots"))?;
        let recovered = storage.recover().await?;
        let values = ValueDirectory::new(copy.path());
        let open = |engine| ValueStore::open(engine, &values.store(engine), VALUE_CACHE_BYTES);
        let values = values.engine(plugins).and_then(|engine| engine.map(open).transpose());
        let values = values.map_err(failed("opening the value store of", &source.directory))?;
        let is_sharded = manifest.is_some_and(|manifest| manifest.is_sharded());
        Ok(Self { source, is_sharded, storage, snapshots, recovered, values, _directory: copy })
    }

    async fn replay(&mut self, group: u32) -> Result<(Replayed, Store), DirectoryError> {
        let machine = match &self.values {
            Some(values) => Machine::open(&values.cache, group, Feed::default())
                .map_err(failed("reading the value store of", &self.source.directory))?,
            None => Machine::default(),
        };
        let mut machine =
            Sessions::with_limits(machine.with_reply_budget(ReplyBudget::OFFLINE), session_limits());
        let stored = self.recovered.groups.get(&GroupId(group)).cloned().unwrap_or_default();
        let replayed =
            replay(&mut self.storage, &self.snapshots, GroupId(group), &stored, &mut machine).await;
        let replayed = replayed.map_err(|cause| DirectoryError::Group { group, cause })?;
        self.is_sharded |= machine.machine().watch_placement().borrow().is_enabled();
        Ok((replayed, machine.machine().store().clone()))
    }
}
