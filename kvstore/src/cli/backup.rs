//! `backup`: all keys of a cluster in one file.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
};

use clap::Subcommand;
use serde_json::json;

use super::{
    ClientOptions, Exit, Failure, Output, complain,
    new_file::{NewFile, parent},
    progress::Progress,
    restore,
    signals::unless_ended,
    terminal::{Table, print, say},
    with_advice,
};
use crate::{
    backup::{directory, file::Facts},
    client::{Client, shown},
    resp::Value,
};

#[derive(Clone, Debug, Subcommand)]
pub(super) enum BackupVerb {
    /// Save all keys of a running cluster, or of a node that runs no more
    #[command(mut_arg("timeout", |timeout| timeout.default_value("1m")))]
    Save {
        /// The file; - for standard output. One that exists is replaced when the new one is whole
        file: PathBuf,
        /// Not from a running cluster but from the data directory of a node, or a copy of it, which stays as it is. For when
        /// so many nodes are gone that the others accept nothing any more. Needs room for a copy beside the file
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Read a whole backup and say whether anything is missing or damaged
    Verify {
        /// The file
        file: PathBuf,
        /// How to print the result
        #[arg(short, long, env = "KVSTORE_OUTPUT", value_enum, default_value_t)]
        output: Output,
    },
    /// Show what a backup is of, at once
    Show {
        /// The file
        file: PathBuf,
        /// How to print the result
        #[arg(short, long, env = "KVSTORE_OUTPUT", value_enum, default_value_t)]
        output: Output,
    },
}

pub(super) async fn run(verb: &BackupVerb) -> Result<Exit, Failure> {
    match verb {
        BackupVerb::Save { file, data_dir, client } => {
            unless_ended(save(file, data_dir.as_deref(), client)).await
        }
        BackupVerb::Verify { file, output } => {
            let facts = verify(file)?;
            match output {
                Output::Table => say!("{} is whole: {}", file.display(), summary(&facts)),
                Output::Json => show_json(&facts)?,
            }
            Ok(Exit::Ok)
        }
        BackupVerb::Show { file, output } => {
            let facts = restore::open(file)?.facts().clone();
            match output {
                Output::Table => show(&facts),
                Output::Json => show_json(&facts)?,
            }
            Ok(Exit::Ok)
        }
    }
}

async fn save(file: &Path, data_dir: Option<&Path>, client: &ClientOptions) -> Result<Exit, Failure> {
    let failed = |error: io::Error| Failure::error(format!("cannot write {}: {error}", file.display()));
    let mut to = NewFile::create(file).map_err(failed)?;
    let facts = match data_dir {
        None => receive(client, &mut to).await?,
        Some(data_dir) => {
            let source = super::directory::source(data_dir)?;
            let copy_in =
                if to.is_standard_output() { std::env::temp_dir() } else { parent(file).to_owned() };
            let saved =
                directory::save_with(&source, &copy_in, |facts| Progress::new(facts.bytes()).of(&mut to))
                    .await;
            saved.map_err(|why| Failure::error(format!("{} cannot be saved: {why}", data_dir.display())))?
        }
    };
    let is_file = !to.is_standard_output();
    to.finish().map_err(failed)?;
    for caveat in &facts.caveats {
        complain(format_args!("note: {caveat}"));
    }
    if !is_file {
        complain(format_args!("saved {}", summary(&facts)));
        return Ok(Exit::Ok);
    }
    match client.output {
        Output::Table => say!("saved {}: {}", file.display(), summary(&facts)),
        Output::Json => show_json(&facts)?,
    }
    Ok(Exit::Ok)
}

/// Receives a backup from the first endpoint that gives one.
pub(super) async fn receive(options: &ClientOptions, to: &mut impl Write) -> Result<Facts, Failure> {
    let (mut client, facts) = begin(options).await?;
    let mut to = Progress::new(facts.bytes()).of(to);
    let broke_off = |why: String| Failure::error(format!("the backup broke off: {why}; try it again"));
    loop {
        match client.call(&[b"KV.BACKUP", b"NEXT"]).await {
            Ok(Value::Bulk(piece)) if piece.is_empty() => return Ok(facts),
            Ok(Value::Bulk(piece)) => {
                to.write_all(&piece)
                    .map_err(|error| Failure::error(format!("cannot write the backup: {error}")))?;
            }
            Ok(other) => return Err(broke_off(other.to_text())),
            Err(error) => return Err(broke_off(error.to_string())),
        }
    }
}

/// Begins a backup; what it will be of.
async fn begin(options: &ClientOptions) -> Result<(Client, Facts), Failure> {
    let (mut exit, mut failures) = (Exit::Error, Vec::new());
    for endpoint in &options.endpoints {
        let why = match Client::connect(endpoint, options.timeout).await {
            Ok(mut client) => match client.call(&[b"KV.BACKUP", b"BEGIN"]).await {
                Ok(Value::Bulk(text)) => match serde_json::from_slice(&text) {
                    Ok(facts) => return Ok((client, facts)),
                    Err(error) => format!("it runs another version: {error}"),
                },
                Ok(Value::Error(error)) => {
                    if error.starts_with("LOADING") || error.starts_with("CLUSTERDOWN") {
                        exit = Exit::NoQuorum;
                    }
                    error
                }
                Ok(other) => format!("unexpected reply: {other:?}"),
                Err(error) => error.to_string(),
            },
            Err(error) => error.to_string(),
        };
        failures.push(format!("{}: {}", shown(endpoint), with_advice(&why)));
    }
    Err(Failure::new(
        exit,
        format!(
            "no endpoint gives a backup ({}); if most nodes are gone for good, save what one of the others has: kvstore backup \
             save FILE --data-dir DIR",
            failures.join("; ")
        ),
    ))
}

/// Reads all of a backup.
fn verify(file: &Path) -> Result<Facts, Failure> {
    let mut backup = restore::open(file)?;
    let bytes = std::fs::metadata(file).map(|found| found.len()).unwrap_or_default();
    let mut progress = Progress::new(bytes);
    let mut read_bytes = 0;
    loop {
        let is_at_end = backup.record().map_err(|error| restore::unreadable(file, &error))?.is_none();
        progress.add(backup.read_bytes() - read_bytes);
        read_bytes = backup.read_bytes();
        if is_at_end {
            return Ok(backup.facts().clone());
        }
    }
}

fn summary(facts: &Facts) -> String {
    format!("{}, {} bytes, as of {}", keys(facts.keys()), facts.bytes(), utc(facts.taken_at))
}

/// So many keys, in words.
pub(super) fn keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

fn show(facts: &Facts) {
    say!("cluster   {}, taken at node {}", facts.cluster, facts.node);
    say!("taken     {}, by kvstore {}", utc(facts.taken_at), facts.version);
    say!("id        {}", facts.id);
    for caveat in &facts.caveats {
        say!("note      {caveat}");
    }
    let mut table = Table::new(&["GROUP", "SLOT", "REVISION", "KEYS", "BYTES"]);
    for group in &facts.groups {
        let cells = [group.group.into(), group.slot, group.revision, group.keys, group.bytes];
        table.row(cells.iter().map(u64::to_string).collect());
    }
    print(format_args!("{}", table.render()));
}

fn show_json(facts: &Facts) -> Result<(), Failure> {
    let mut object = serde_json::to_value(facts).map_err(|error| Failure::error(error.to_string()))?;
    // Their passwords' hashes are nobody's business.
    object["users"] = json!(facts.users.keys().collect::<Vec<_>>());
    object["keys"] = json!(facts.keys());
    object["bytes"] = json!(facts.bytes());
    say!("{object}");
    Ok(())
}

/// A time as people write it: 2026-12-20 03:15:23 UTC.
fn utc(milliseconds: u64) -> String {
    let seconds = milliseconds / 1_000;
    let (mut days, time) = (seconds / 86_400, seconds % 86_400);
    let is_leap =
        |year: u64| year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    let mut year = 1970;
    while days >= 365 + u64::from(is_leap(year)) && year < 10_000 {
        days -= 365 + u64::from(is_leap(year));
        year += 1;
    }
    let february = 28 + u64::from(is_leap(year));
    let mut month = 1;
    for length in [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30] {
        if days < length {
            break;
        }
        days -= length;
        month += 1;
    }
    let (hour, minute, second) = (time / 3_600, time / 60 % 60, time % 60);
    format!("{year}-{month:02}-{:02} {hour:02}:{minute:02}:{second:02} UTC", days + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_those_of_the_calendar() {
        for (seconds, expected) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_782_399, "2000-02-28 23:59:59 UTC"),
            (951_782_400, "2000-02-29 00:00:00 UTC"),
            (1_767_225_599, "2025-12-31 23:59:59 UTC"),
            (1_797_736_523, "2026-12-20 03:15:23 UTC"),
        ] {
            assert_eq!(utc(seconds * 1_000 + 999), expected);
        }
    }
}
