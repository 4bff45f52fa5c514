//! Backs up the data directories of stopped nodes, for when a majority is permanently lost.

use std::{
    io::{self, Write},
    path::Path,
};

use kvstore_engine::{Machine, ReplyBudget, Store, events::Feed, session_limits};
use paxos::{GroupId, StateMachine as _, plugins::Plugins, sessions::Sessions};
use paxos_server::backup::{Directory, DirectoryError, Salvage, Salvaged};

use super::{
    format::{GroupHeader, Header},
    states::{begin, describe, write_state},
};
use crate::{
    program::with_plugins,
    values::{ABANDONED, DAMAGED, ValueDirectory, ValueStore},
};

/// The memory for values if the node keeps them on disk.
const VALUE_CACHE_BYTES: u64 = 64 << 20;

/// Writes a backup of everything that stopped nodes have stored, with each group from the most recent of them, using a
/// temporary copy in `copy_in`. `to` receives the header and returns the destination.
///
/// The header comes first, so each group is replayed once for that. The groups of several nodes may not fit into
/// memory together, so those are replayed again for their keys.
pub(crate) async fn save_directories<W: Write>(
    sources: &[Directory],
    plugins: Plugins,
    copy_in: &Path,
    to: impl FnOnce(&Header) -> W,
) -> Result<Header, DirectoryError> {
    let mut salvage =
        Salvage::open(with_plugins(plugins), sources, copy_in, "", &[DAMAGED, ABANDONED]).await?;
    let failed = |doing: &'static str| move |cause| DirectoryError::Io { doing: doing.into(), cause };
    let values =
        salvage.paths().iter().map(|copy| open_values(copy, plugins)).collect::<io::Result<Vec<_>>>();
    let values = values.map_err(failed("opening the value store"))?;

    let mut header = Header::new(&sources[0].cluster, sources[0].owner.node.0);
    let mut chosen = Vec::new();
    for group in 0..u32::from(sources[0].groups) {
        let keep = |machine: Sessions<Machine>| {
            let mut alone = Header::default();
            let state = [(machine.applied(), machine.machine().store().clone())];
            describe(&mut alone, &state);
            let [(_, state)] = state;
            (alone, (sources.len() == 1).then_some(state))
        };
        let found =
            salvage.most_recent(GroupId(group), |index| open_machine(values[index].as_ref(), group), keep);
        let Salvaged { index, state: (alone, kept), caveats, .. } = found.await?;
        header.caveats.extend(caveats);
        header.groups.extend(alone.groups.into_iter().map(|it| GroupHeader { group, ..it }));
        header.users.extend(alone.users);
        chosen.push((index, kept));
    }
    header.caveats.push(salvage.caveat());

    let mut state_of = async |group, (index, kept): (usize, Option<Store>)| {
        let Some(kept) = kept else {
            let mut machine =
                open_machine(values[index].as_ref(), group).map_err(failed("reading the value store"))?;
            salvage.replay(index, GroupId(group), &mut machine).await?;
            return Ok::<_, DirectoryError>(machine.machine().store().clone());
        };
        Ok(kept)
    };
    let mut chosen = chosen.into_iter();
    let writing = failed("writing the backup");
    let first = state_of(0, chosen.next().unwrap_or_default()).await?;
    let mut file = begin(to(&header), &header, &first).map_err(writing)?;
    write_state(&mut file, first, |_| Ok(())).map_err(writing)?;
    for (group, source) in (1..).zip(chosen) {
        write_state(&mut file, state_of(group, source).await?, |_| Ok(())).map_err(writing)?;
    }
    file.end().map_err(writing)?;
    Ok(header)
}

fn open_values(copy: &Path, plugins: Plugins) -> io::Result<Option<ValueStore>> {
    let values = ValueDirectory::new(copy);
    values.finish_move()?;
    values
        .engine(plugins)?
        .map(|engine| ValueStore::open(engine, &values.store(engine), VALUE_CACHE_BYTES))
        .transpose()
}

fn open_machine(values: Option<&ValueStore>, group: u32) -> io::Result<Sessions<Machine>> {
    let open = |values: &ValueStore| Machine::open(&values.cache, group, Feed::default());
    let machine = values.map(open).transpose()?.unwrap_or_default();
    Ok(Sessions::with_limits(machine.with_reply_budget(ReplyBudget::OFFLINE), session_limits()))
}
