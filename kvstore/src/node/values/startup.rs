//! Prepares the value store and the state machines before the groups start. Everything here blocks.

use std::{io, sync::Arc};

use kvstore_blobs::Engine;
use kvstore_engine::{Machine, ValueCache, events::Feed, session_limits};
use paxos::{GroupId, Slot, StateMachine as _, sessions::Sessions, snapshot::save_from_checkpoint};
use paxos_server::node::Opening;

use crate::{
    node::{config::Config, error::ValueError},
    values::{DAMAGED, ValueDirectory, ValueStore},
};

/// A smaller `--value-cache` keeps nothing in memory, which is useful only for tests.
const MIN_CAPACITY: u64 = 1 << 20;
/// The cache for copying a store into snapshots.
const CONVERSION_CAPACITY: u64 = 16 << 20;

/// The state machines, and what they share.
#[derive(Debug)]
pub(in crate::node) struct Machines {
    pub(in crate::node) by_group: Vec<Machine>,
    pub(in crate::node) feed: Feed,
    pub(in crate::node) values: Option<Arc<ValueStore>>,
}

fn capacity(config: &Config) -> u64 {
    if config.value_cache < MIN_CAPACITY { 0 } else { config.value_cache }
}

/// If the directory has a store of an engine other than `wanted`, replaces it with full snapshots.
pub(in crate::node) fn convert(
    config: &Config,
    wanted: Option<Engine>,
    &Opening { groups, is_sharded, snapshots, .. }: &Opening<'_>,
) -> Result<(), ValueError> {
    let directory = ValueDirectory::new(&config.data_dir);
    directory.finish_move()?;
    directory.remove_scratch()?;
    let Some(engine) = directory.engine(config.platform.plugins())?.filter(|engine| Some(*engine) != wanted)
    else {
        return Ok(());
    };
    if directory.needs_repair() || directory.damaged().is_some() {
        return Err(ValueError::Incomplete);
    }
    tracing::info!(%engine, "converting the value store to snapshots");
    let store = config.platform.open_values(engine, &directory.store(engine), CONVERSION_CAPACITY)?;
    for group in 0..u32::from(groups) {
        let machine = Machine::open_read_only(&store.cache, group).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => ValueError::Incomplete,
            _ => error.into(),
        })?;
        // A node of a sharded cluster lacks some groups.
        if is_sharded && machine.applied() == Slot::ZERO {
            continue;
        }
        let mut machine = Sessions::with_limits(machine, session_limits());
        if !save_from_checkpoint(snapshots, GroupId(group), &mut machine)? {
            return Err(ValueError::Incomplete);
        }
    }
    drop(store);
    Ok(directory.remove(&directory.store(engine))?)
}

/// Runs `work` with the cache of a temporary store, if the node keeps values on disk.
pub(in crate::node) fn with_scratch_cache<T>(
    config: &Config,
    engine: Option<Engine>,
    work: impl FnOnce(Option<&ValueCache>) -> T,
) -> Result<T, ValueError> {
    let Some(engine) = engine else { return Ok(work(None)) };
    let directory = ValueDirectory::new(&config.data_dir);
    let store = config.platform.open_values(engine, &directory.scratch(), capacity(config))?;
    let result = work(Some(&store.cache));
    drop(store);
    directory.remove_scratch()?;
    Ok(result)
}

/// Opens the state machines at their last checkpoints, or creates empty ones if the store is damaged or the
/// node keeps all values in memory.
pub(in crate::node) fn open_machines(
    config: &Config,
    engine: Option<Engine>,
    groups: u16,
) -> Result<Machines, ValueError> {
    let feed = Feed::default();
    let Some(engine) = engine else {
        let by_group = (0..groups).map(|_| Machine::with_feed(feed.clone())).collect();
        return Ok(Machines { by_group, feed, values: None });
    };
    if capacity(config) == 0 {
        tracing::warn!("--value-cache is less than 1mb: no value stays in memory, and commands are slow");
    }
    let directory = ValueDirectory::new(&config.data_dir);
    let open = || -> io::Result<Machines> {
        let store = config.platform.open_values(engine, &directory.store(engine), capacity(config))?;
        let machines = (0..u32::from(groups)).map(|group| Machine::open(&store.cache, group, feed.clone()));
        let by_group = machines.collect::<io::Result<_>>()?;
        Ok(Machines { by_group, feed: feed.clone(), values: Some(Arc::new(store)) })
    };
    // Even a store that is known to be damaged is opened first, to be sure that nothing else has it open.
    let why = match open() {
        Err(error) if matches!(error.kind(), io::ErrorKind::ResourceBusy | io::ErrorKind::Unsupported) => {
            return Err(error.into());
        }
        Err(error) if error.kind() == io::ErrorKind::InvalidData => error.to_string(),
        opened if !directory.needs_repair() => return Ok(opened?),
        _ => "the previous run found damage".to_owned(),
    };
    tracing::error!(
        why,
        "the value store is damaged; moving it to {DAMAGED} and rebuilding it. If no other node has the data, \
         stop this node and run 'kvstore values put-back', or restore a backup"
    );
    directory.set_aside(engine)?;
    Ok(open()?)
}
