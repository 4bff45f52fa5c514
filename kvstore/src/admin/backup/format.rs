//! `kvstore`'s backups, as the subcommands and a restore see them.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    path::Path,
    time::Duration,
};

use async_trait::async_trait;
use kvstore_blobs::Engine;
use kvstore_engine::{Shards, codec};
use paxos::{ApplyCommand, plugins::Plugins, sessions::Command};
use paxos_server::{
    Failure,
    backup::{BackupFormat, Directory, OpenMachine, Summary},
    internal::{Table, Take, utc, with_progress},
};
use serde_json::json;

use super::download::download;
use crate::{
    backup::{Header, Reader, replay_machines, save_directories},
    program::Result,
    values::ValueStore,
};

#[derive(Debug)]
pub(crate) struct Backups {
    pub(crate) plugins: Plugins,
    /// The most bytes of values that the replay of an archive keeps in memory; 0 keeps all.
    pub(crate) value_cache: u64,
}

#[async_trait(?Send)]
impl BackupFormat for Backups {
    fn describe(&self, from: &mut dyn Read) -> Result<Summary> {
        let backup = Reader::open(from).map_err(Failure::error)?;
        let header = backup.header();
        let mut json = to_json(backup.header());
        json["settings"] = json!(header.settings);
        let mut lines = vec![
            format!("cluster   {}, taken at node {}", header.cluster, header.node),
            format!("taken     {}, by kvstore {}", utc(header.taken_at), header.version),
            format!("id        {}", header.id),
        ];
        lines.extend(header.settings.iter().map(|(name, value)| format!("setting   {name} {value}")));
        lines.extend(header.caveats.iter().map(|caveat| format!("note      {caveat}")));
        let mut table = Table::new(&["GROUP", "SLOT", "REVISION", "KEYS", "BYTES"]);
        for group in &header.groups {
            let cells = [group.group.into(), group.slot, group.revision, group.keys, group.bytes];
            table.row(cells.iter().map(u64::to_string));
        }
        let mut summary = summary(header);
        summary.details = format!("{}\n{table}", lines.join("\n")).trim_end().into();
        summary.json = json.to_string();
        Ok(summary)
    }

    fn verify(&self, from: &mut dyn Read) -> Result<Summary> {
        let mut backup = Reader::open(from).map_err(Failure::error)?;
        while backup.record().map_err(Failure::error)?.is_some() {}
        Ok(summary(backup.header()))
    }

    async fn download(
        &self,
        endpoints: &[String],
        timeout: Duration,
        to: Box<dyn Write + Send>,
    ) -> Result<Summary> {
        Ok(summary(&Box::pin(download(endpoints, Take::Served, timeout, to)).await?))
    }

    async fn rescue(
        &self,
        endpoints: &[String],
        timeout: Duration,
        to: Box<dyn Write + Send>,
    ) -> Result<Summary> {
        Ok(summary(&Box::pin(download(endpoints, Take::AsItIs, timeout, to)).await?))
    }

    async fn salvage(
        &self,
        directories: &[Directory],
        scratch: &Path,
        to: Box<dyn Write + Send>,
    ) -> Result<Summary> {
        let saved =
            save_directories(directories, self.plugins, scratch, |header| with_progress(header.bytes(), to));
        Ok(summary(&saved.await.map_err(Failure::error)?))
    }

    fn time_of(&self, command: &ApplyCommand) -> Option<u64> {
        match Command::decode(&command.payload)? {
            Command::Call(call, operation) => codec::header(&operation).time.or(Some(call.stamp_ms)),
            Command::Bare(operation) => codec::header(&operation).time,
            Command::Open { .. } | Command::Close { .. } => Some(0),
        }
    }

    fn machines(&self, scratch: &Path) -> io::Result<OpenMachine> {
        let engine = Engine::available(self.plugins).next().unwrap_or(Engine::Fjall);
        let store = (self.value_cache > 0)
            .then(|| ValueStore::open(engine, scratch, self.value_cache))
            .transpose()?;
        let open = replay_machines(store.map(|store| store.cache));
        Ok(Box::new(move |group| Ok(Box::new(open(group)?))))
    }
}

fn summary(header: &Header) -> Summary {
    let mut summary = Summary::default();
    summary.id.clone_from(&header.id);
    summary.caveats.clone_from(&header.caveats);
    summary.groups = header.groups.len().clamp(1, Shards::MAX_GROUPS.into()) as u16;
    summary.line =
        format!("{}, {} bytes, saved at {}", keys(header.keys()), header.bytes(), utc(header.taken_at));
    summary.json = to_json(header).to_string();
    summary
}

/// "1 key" or "2 keys".
pub(crate) fn keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

fn to_json(header: &Header) -> serde_json::Value {
    // Not every header has the settings, so only `describe` shows them.
    let mut object = json!(Header { settings: BTreeMap::new(), ..header.clone() });
    // Only the names: the rules contain password hashes.
    object["users"] = json!(header.users.keys().collect::<Vec<_>>());
    object["keys"] = json!(header.keys());
    object["bytes"] = json!(header.bytes());
    object
}
