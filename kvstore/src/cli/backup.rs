//! `kvstore backup`: saves, verifies and inspects backups.

use std::{
    collections::BTreeMap,
    fmt::Display,
    io::{self, Write},
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use bytes::Bytes;
use paxos::plugins::Plugins;
pub(super) use paxos_server::common::cli::backup::BackupCommand;
use paxos_server::common::cli::{archive::AccessOptions, backup::NewBackup};
use serde_json::json;

use super::{
    failure::{Exit, Failure, Result},
    new_file::{is_standard_output, scratch_directory},
    options::{ClientOptions, OutputFormat},
    runtime::unless_interrupted,
    sharded_backup,
    terminal::{Table, eprint_line, print, print_line, progress_bar, utc},
};
use crate::{
    backup::{FileError, Header, IS_SHARDED, Reader, save_directories},
    net::{CallError, Client, ErrorCode, explain, from_json, redact},
    node::backup_source,
    resp::Value,
};

pub(super) async fn run(command: &BackupCommand, plugins: Plugins) -> Result {
    let (header, output, text) = match command {
        BackupCommand::Save { file, data_dir, client, access } => {
            let (header, name) =
                unless_interrupted(Box::pin(save(file, access, data_dir, client, plugins))).await?;
            header.caveats.iter().for_each(|caveat| eprint_line!("note: {caveat}"));
            if is_standard_output(file) {
                eprint_line!("saved {}", summary(&header));
                return Ok(Exit::Ok);
            }
            (header, client.output, format!("saved {name}"))
        }
        BackupCommand::Verify(options) => {
            let header = Reader::open(options.open()?).and_then(verify).map_err(|it| options.unusable(it))?;
            (header, options.output, format!("{} is valid", options.file.display()))
        }
        BackupCommand::Show(options) => {
            let backup = Reader::open(options.open()?).map_err(|it| options.unusable(it))?;
            let (header, settings) = (backup.header().clone(), backup.settings().clone());
            // Clears the progress bar.
            drop(backup);
            match options.output {
                OutputFormat::Json => {
                    let mut object = to_json(&header);
                    object["settings"] = json!(settings);
                    print_line!("{object}");
                }
                OutputFormat::Table => show(&header, &settings),
            }
            return Ok(Exit::Ok);
        }
    };
    match output {
        OutputFormat::Json => print_line!("{}", to_json(&header)),
        OutputFormat::Table => print_line!("{text}: {}", summary(&header)),
    }
    Ok(Exit::Ok)
}

async fn save(
    file: &Path,
    access: &AccessOptions,
    data_dir: &[PathBuf],
    client: &ClientOptions,
    plugins: Plugins,
) -> Result<(Header, String)> {
    let (output, writer) = NewBackup::create(file, access)?;
    let header = if data_dir.is_empty() {
        receive(client, writer).await?
    } else {
        let sources = data_dir.iter().map(|it| backup_source(it, plugins)).collect::<Result<Vec<_>, _>>()?;
        let writer = |header: &Header| progress_bar(header.bytes()).wrap_write(writer);
        let saved = save_directories(&sources, plugins, &scratch_directory(file), writer).await;
        let names: Vec<_> = data_dir.iter().map(|it| it.display().to_string()).collect();
        saved.with_context(|| format!("cannot back up {}", names.join(", ")))?
    };
    Ok((header, output.finish()?))
}

/// Downloads a backup from the first endpoint that can provide one, and flushes `to`.
pub(super) async fn receive(options: &ClientOptions, to: impl Write) -> Result<Header> {
    let (header, mut client) = match begin(options).await? {
        Begun::Whole(header, client) => (header, *client),
        Begun::Sharded(endpoint) => return sharded_backup::receive(endpoint, options.timeout, to).await,
    };
    let mut to = progress_bar(header.bytes()).wrap_write(to);
    while let Some(chunk) = next_chunk(&mut client).await? {
        to.write_all(&chunk).map_err(cannot_write)?;
    }
    to.flush().map(|()| header).map_err(cannot_write)
}

/// `None` at the end of the backup.
pub(super) async fn next_chunk(client: &mut Client) -> Result<Option<Bytes>> {
    match client.call(&[b"KV.BACKUP", b"NEXT"]).await {
        Ok(Value::Bulk(chunk)) => Ok(Some(chunk).filter(|chunk| !chunk.is_empty())),
        Ok(other) => Err(interrupted(other.to_text())),
        Err(error) => Err(interrupted(error)),
    }
}

pub(super) fn interrupted(why: impl Display) -> Failure {
    Failure::error(format!("the backup was interrupted: {why}; try again"))
}

pub(super) fn cannot_write(error: impl Display) -> Failure {
    Failure::error(format!("cannot write the backup: {error}"))
}

enum Begun<'a> {
    Whole(Header, Box<Client>),
    /// No backup has begun, because this endpoint has only some groups.
    Sharded(&'a str),
}

async fn begin(options: &ClientOptions) -> Result<Begun<'_>> {
    let (mut exit, mut failures) = (Exit::Error, Vec::new());
    for endpoint in &options.endpoints {
        let begun = async {
            let mut client = Client::connect(endpoint, options.timeout).await?;
            let header = from_json(client.call(&[b"KV.BACKUP", b"BEGIN"]).await?)?;
            Ok::<_, CallError>(Begun::Whole(header, Box::new(client)))
        };
        let error = match begun.await {
            Ok(begun) => return Ok(begun),
            Err(error) if error.to_string().contains(IS_SHARDED) => return Ok(Begun::Sharded(endpoint)),
            Err(error) => error,
        };
        if matches!(error, CallError::Reply(_)) && error.code() == Some(ErrorCode::Unavailable) {
            exit = Exit::NoQuorum;
        }
        failures.push(format!("{}: {}", redact(endpoint), explain(&error)));
    }
    let advice = "if a majority is permanently lost, run: kvstore backup save FILE --data-dir DIR";
    Err(Failure::new(exit, format!("no endpoint can provide a backup ({}); {advice}", failures.join("; "))))
}

/// Reads and verifies the rest of a backup.
fn verify(mut backup: Reader<impl io::Read>) -> Result<Header, FileError> {
    while backup.record()?.is_some() {}
    Ok(backup.header().clone())
}

pub(super) fn unreadable(file: &Path, error: &FileError) -> Failure {
    Failure::error(format!("the backup {} cannot be used: {error}", file.display()))
}

fn summary(header: &Header) -> String {
    format!("{}, {} bytes, as of {}", keys(header.keys()), header.bytes(), utc(header.taken_at))
}

/// "1 key" or "2 keys".
pub(super) fn keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

fn show(header: &Header, settings: &BTreeMap<String, String>) {
    print_line!("cluster   {}, taken at node {}", header.cluster, header.node);
    print_line!("taken     {}, by kvstore {}", utc(header.taken_at), header.version);
    print_line!("id        {}", header.id);
    for (name, value) in settings {
        print_line!("setting   {name} {value}");
    }
    for caveat in &header.caveats {
        print_line!("note      {caveat}");
    }
    let mut table = Table::new(&["GROUP", "SLOT", "REVISION", "KEYS", "BYTES"]);
    for group in &header.groups {
        let cells = [group.group.into(), group.slot, group.revision, group.keys, group.bytes];
        table.row(cells.iter().map(u64::to_string));
    }
    print(table);
}

fn to_json(header: &Header) -> serde_json::Value {
    let mut object = json!(header);
    // Only the names: the rules contain password hashes.
    object["users"] = json!(header.users.keys().collect::<Vec<_>>());
    object["keys"] = json!(header.keys());
    object["bytes"] = json!(header.bytes());
    object
}
