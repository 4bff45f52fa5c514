//! `import`: keys from a running Redis, or from a file.

mod source;
mod target;

use std::{
    collections::BTreeMap,
    iter,
    path::PathBuf,
    time::{SystemTime, UNIX_EPOCH},
};

use bytes::BytesMut;
use clap::Args;
use tokio::sync::mpsc;

use self::{
    source::{Found, Source},
    target::{Batch, KeyCommands, Target},
};
use super::{ClientOptions, Exit, Failure, backup::keys, complain, terminal::say};
use crate::{
    backup::text::{self, Contents, Taken},
    client::shown,
    machine::DATABASES,
    resp::{Limits, Parser},
};

/// The flags of `import`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("timeout", |timeout| timeout.default_value("1m")))]
pub(super) struct ImportOptions {
    /// A running Redis or Valkey, redis://[user:password@]host:port, which sends what it would send a new replica (with TLS:
    /// rediss://, and --tls-ca); or a file, - for standard input: a snapshot of Redis or Valkey (dump.rdb), a backup, or lines of JSON as 'kvstore export' writes them
    from: String,
    #[command(flatten)]
    client: ClientOptions,
}

/// So many keys, or bytes, are sent at once.
const MAX_BATCH_KEYS: usize = 1_000;
const MAX_BATCH_BYTES: usize = 1 << 20;
/// So many batches wait to be sent.
const MAX_WAITING: usize = 4;
/// How many keys of each kind are named that cannot be stored.
const MAX_NAMED: usize = 3;

/// What was not stored, and why: how many, and the first of them.
#[derive(Debug, Default)]
struct LeftOut(BTreeMap<String, (u64, Vec<String>)>);

impl LeftOut {
    fn add(&mut self, why: impl Into<String>, key: &[u8]) {
        let (count, first) = self.0.entry(why.into()).or_default();
        *count += 1;
        if !key.is_empty() && first.len() < MAX_NAMED {
            first.push(key.escape_ascii().take(80).map(char::from).collect());
        }
    }
}

/// What a source had.
#[derive(Debug, Default)]
struct Counted {
    taken: u64,
    expired: u64,
    left_out: LeftOut,
}

pub(super) async fn run(options: &ImportOptions) -> Result<Exit, Failure> {
    let from = if options.from.contains("://") { shown(&options.from) } else { options.from.clone() };
    let source = if options.from.contains("://") {
        Source::running(&options.from).await
    } else {
        Source::file(&PathBuf::from(&options.from))
    };
    let source = source.map_err(|why| Failure::error(format!("cannot import {from}: {why}")))?;
    if source.has_users() {
        complain(format_args!(
            "the backup's users are not imported; 'kvstore serve --restore' takes them too"
        ));
    }
    let (batches, mut waiting) = mpsc::channel(MAX_WAITING);
    let reading = tokio::task::spawn_blocking(move || read(source, &batches));
    let mut target = Target::new(&options.client);
    let mut sent = Ok(());
    while let Some(batch) = waiting.recv().await {
        sent = target.store(batch).await;
        if sent.is_err() {
            break;
        }
    }
    drop(waiting);
    // The source may be silent for long.
    sent?;
    let read = reading.await.map_err(|error| Failure::error(error.to_string()))?;
    let counted = read.map_err(|why| {
        Failure::error(format!(
            "{from} could not be imported as a whole: {why}; what came before that is stored"
        ))
    })?;
    say!("imported {}; {} had expired", keys(counted.taken), counted.expired);
    for (why, (count, first)) in &counted.left_out.0 {
        let more = if *count > first.len() as u64 { ", ..." } else { "" };
        let named = if first.is_empty() { String::new() } else { format!(" ({}{more})", first.join(", ")) };
        complain(format_args!("not imported: {count} x {why}{named}"));
    }
    Ok(if counted.left_out.0.is_empty() { Exit::Ok } else { Exit::Error })
}

/// Reads all of a source; ends early if nobody takes it.
fn read(mut source: Source, to: &mpsc::Sender<Batch>) -> Result<Counted, String> {
    let (mut counted, mut batch, mut bytes) = (Counted::default(), Batch::default(), 0);
    let mut found = iter::from_fn(|| source.next().transpose()).peekable();
    while let Some(next) = found.next() {
        let mut taken = match next? {
            Found::Key(taken) => taken,
            Found::Other { what, name } => {
                counted.left_out.add(what, &name);
                continue;
            }
        };
        // A collection is sent as a whole, and gets its deadline last: it must not expire half made.
        while found.next_if(|next| matches!(next, Ok(Found::Key(next)) if extend(&mut taken, next))).is_some()
        {
        }
        let Some(key) = counted.admit(&taken) else { continue };
        let is_full = batch.keys.len() >= MAX_BATCH_KEYS || bytes >= MAX_BATCH_BYTES;
        if (is_full || batch.database != taken.database) && !batch.keys.is_empty() {
            if to.blocking_send(std::mem::take(&mut batch)).is_err() {
                return Ok(counted);
            }
            bytes = 0;
        }
        bytes += key.commands.len();
        batch.database = taken.database;
        batch.keys.push(key);
    }
    if !batch.keys.is_empty() {
        // Whoever takes nothing more has a reason of his own.
        let _ = to.blocking_send(batch);
    }
    Ok(counted)
}

/// Adds the next part to a collection; false if it is none of it.
fn extend(taken: &mut Taken, next: &Taken) -> bool {
    let (
        Contents::Made { commands, count, .. },
        Contents::Made { commands: more, count: added, is_more: true },
    ) = (&mut taken.value, &next.value)
    else {
        return false;
    };
    let is_same = (taken.database, &taken.key) == (next.database, &next.key);
    if is_same {
        commands.extend_from_slice(more);
        *count += added;
    }
    is_same
}

impl Counted {
    /// Counts a key, and returns what stores it, unless it has expired or cannot be stored.
    fn admit(&mut self, Taken { database, key, value, deadline }: &Taken) -> Option<KeyCommands> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        if deadline.is_some_and(|deadline| deadline <= now) {
            self.expired += 1;
            return None;
        }
        if *database >= DATABASES.into() {
            self.left_out.add(format!("key of database {database}, there are 0 to {}", DATABASES - 1), key);
            return None;
        }
        let mut commands = BytesMut::new();
        let (count, what) = match value {
            Contents::String(value) => {
                text::set(&mut commands, key, value, *deadline);
                (1, "string")
            }
            Contents::Made { commands: parts, count, is_more } => {
                (count + text::make(&mut commands, key, parts, *deadline, *is_more), "collection with a part")
            }
        };
        let most = Limits::default().max_command_bytes;
        if commands.len() > most && Parser::default().parse(&mut commands).is_err() {
            self.left_out.add(format!("{what} longer than {most} bytes"), key);
            return None;
        }
        self.taken += 1;
        Some(KeyCommands { commands, count })
    }
}
