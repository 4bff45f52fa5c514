//! Finds a group's state in the directories of stopped nodes, or in a copy of a running one.
//!
//! The files of a database in such a copy may be from different moments. The log then gives the state, unless it is trimmed.

use std::io;

use anyhow::Result;
use paxos::{GroupId, Persistent, StateMachine, internal::directory};

use super::{directory::DataDir, state::Open};
use crate::backup::{Salvage, Salvaged};

type Found = Salvaged<Box<dyn StateMachine>>;

/// `places` has the directory of the group's state in each copy.
pub(super) async fn most_recent(
    salvage: &mut Salvage,
    group: GroupId,
    open: &Open<()>,
    places: &[DataDir],
) -> Result<Found> {
    let mut replay = async |place: fn(&DataDir) -> DataDir| {
        let open = |index: usize| {
            let data = place(&places[index]);
            directory::create(&data.root)?;
            Ok(open(&data)?.into_machine())
        };
        salvage.most_recent(group, open, |machine| machine).await
    };
    let from_files = replay(DataDir::clone).await.map_err(Into::into).and_then(verify);
    if let Ok((found, true)) = from_files {
        return Ok(found);
    }
    match (from_files, replay(DataDir::scratch).await) {
        (Ok((found, _)), from_log) => {
            Ok(from_log.ok().filter(|it| it.index == found.index).unwrap_or_else(|| unverified(group, found)))
        }
        (Err(error), from_log) => from_log.or(Err(error)),
    }
}

/// Reads all of a database, and returns whether its checksums have covered that.
fn verify(mut found: Found) -> Result<(Found, bool)> {
    let Some(files) = found.state.persistent().map(Persistent::file_check) else { return Ok((found, true)) };
    found.state.snapshot()?.write_to(&mut io::sink())?;
    let has_lost_checksums = files.is_some_and(|files| files.take_lost_checksums());
    Ok((found, !has_lost_checksums))
}

fn unverified(group: GroupId, mut found: Found) -> Found {
    found.caveats.push(format!(
        "group {group}: the database's checksums are missing or from another moment, so its rows are not verified"
    ));
    found
}
