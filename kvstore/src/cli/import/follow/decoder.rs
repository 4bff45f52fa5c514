//! Turns a shard's snapshot and replication stream into batches for the target.

use std::{collections::BTreeSet, io::BufReader, mem};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::BytesMut;
use kvstore_engine::{ClusterVersion, DATABASES};
use tokio::sync::mpsc;

use super::{
    commands::Commands,
    event::{Event, Events},
    monitor::SENTINEL_CHANNEL,
    spool,
};
use crate::{
    cli::import::{
        command_reader::CommandReader,
        report::printable,
        rewrite::{depends_on_server, drops_idempotency, rewrite},
        server::Framing,
        sink::Sink,
        target::Batch,
        writer::Writer,
    },
    resp::{Limits, Parser, is, number, write},
};

/// A batch is sent when it has this size, unless a transaction is open.
const BATCH_BYTES: usize = 512 << 10;
/// A batch exceeds this size only if it holds a single command. A larger transaction is split across batches.
const MAX_BATCH_BYTES: usize = 4 << 20;
const DROPPED_IDEMPOTENCY: &str = "the idempotent IDs of new stream entries are not imported below cluster version 7, so a \
    producer's retry after the cutover can add a duplicate; finish the upgrade of the target, and import again";

const UNSPECIFIED_RESULT: &str = "the source has stored the result of a geo search with ANY or of SORT with \
    BY and ALPHA, and the cluster may have stored another one";

/// One request to the target.
#[derive(Debug)]
pub(super) enum Step {
    Commands(Commands),
    /// An idempotent `FUNCTION` command, in RESP. It changes all groups, so `KV.IMPORT` cannot number it.
    Function(BytesMut),
}

/// Reads what one link has spooled.
pub(super) struct Decoder {
    pub(super) spool: BufReader<spool::Reader>,
    /// For a shard of a Redis Cluster, the hash slots of the other shards. Otherwise empty.
    pub(super) foreign_slots: BTreeSet<u16>,
    pub(super) steps: mpsc::Sender<(usize, Step)>,
    pub(super) events: Events,
    /// The cluster version of the target when the import began.
    pub(super) version: ClusterVersion,
}

impl Decoder {
    /// Runs until the spool is closed. `offset` is the replication offset of the snapshot.
    pub(super) fn run(mut self, framing: &Framing, offset: u64) -> Result<()> {
        self.read_snapshot(framing)?;
        self.read_commands(offset)
    }

    fn batcher(&self) -> Batcher {
        Batcher { shard: self.events.shard, steps: self.steps.clone(), batch: Commands::default() }
    }

    fn read_snapshot(&mut self, framing: &Framing) -> Result<()> {
        let mut batcher = self.batcher();
        let mut sink = Sink::new(Writer::new(move |batch| batcher.send_keys(batch)));
        sink.keeps_expired = true;
        sink.foreign_slots.clone_from(&self.foreign_slots);
        framing.read_snapshot(&mut self.spool, &mut sink)?;
        sink.flush()?;
        self.events.send(Event::Decoded(sink.report))
    }

    fn read_commands(self, offset: u64) -> Result<()> {
        let mut batcher = self.batcher();
        batcher.batch.progress.offset = Some(offset);
        batcher.flush()?;
        let mut reader = CommandReader::new(self.spool, offset);
        let mut database = 0;
        let mut is_in_transaction = false;
        while let Some(command) = reader.next()? {
            let words = command.words();
            match (&words[0].to_ascii_uppercase()[..], &words[1..]) {
                (b"MULTI", _) => is_in_transaction = true,
                (b"EXEC", _) => is_in_transaction = false,
                (b"SELECT", [text]) => {
                    let number = number::integer(text).and_then(|number| u64::try_from(number).ok());
                    database = number.with_context(|| format!("invalid database {}", printable(text)))?;
                }
                (b"FLUSHALL" | b"FLUSHDB", _) if !self.foreign_slots.is_empty() => {
                    bail!("this shard was flushed, but the target cannot flush only one shard's keys")
                }
                (b"RESTORE-ASKING", _) => {
                    bail!("a hash slot is migrating to this shard; do not reshard during the import")
                }
                (b"PUBLISH", [channel, _]) if *channel == SENTINEL_CHANNEL.as_bytes() => {
                    self.events.send(Event::SentinelMessage)?;
                }
                (name, _) => {
                    if depends_on_server(&words) {
                        self.events.send(Event::Uncertain(UNSPECIFIED_RESULT))?;
                    }
                    if drops_idempotency(&words, self.version) {
                        self.events.send(Event::Warning(DROPPED_IDEMPOTENCY.into()))?;
                    }
                    let commands = rewrite(&words, self.version);
                    commands.iter().try_for_each(|command| batcher.push(database, command))?;
                    let progress = &mut batcher.batch.progress;
                    let changes = u64::from(!commands.is_empty());
                    progress.changes += changes;
                    progress.updates +=
                        if matches!(name, b"DEL" | b"UNLINK" | b"HDEL") { 0 } else { changes };
                }
            }
            if !is_in_transaction {
                batcher.batch.progress.offset = Some(reader.offset());
                let spool = reader.get_ref();
                if batcher.is_full() || spool.buffer().is_empty() && spool.get_ref().is_drained() {
                    batcher.flush()?;
                }
            }
        }
        Ok(())
    }
}

/// Collects commands. Blocks while the target is behind, so batches grow with the load.
struct Batcher {
    shard: usize,
    steps: mpsc::Sender<(usize, Step)>,
    batch: Commands,
}

impl Batcher {
    fn send_keys(&mut self, Batch { database, keys }: Batch) -> Result<()> {
        for mut key in keys {
            let mut parser = Parser::new(Limits::NONE);
            parser.parse(&mut key.bytes)?;
            for index in 0..parser.len() {
                self.push(database, &parser.command(index, &key.bytes).from(0).collect::<Vec<_>>())?;
            }
            self.batch.progress.keys += 1;
        }
        self.flush()
    }

    fn push(&mut self, database: u64, command: &[&[u8]]) -> Result<()> {
        /// An upper bound on the arguments and bytes of `KV.IMPORT APPLY` itself.
        const OVERHEAD: usize = 128;
        if let [name, subcommand, args @ ..] = command
            && is(name, "FUNCTION")
        {
            self.flush()?;
            return self.send(Step::Function(idempotent_function(subcommand, args)));
        }
        let describe = || command.iter().take(2).map(|word| printable(word)).collect::<Vec<_>>().join(" ");
        ensure!(
            database < DATABASES.into(),
            "'{}' is for database {database}, but only 0 to {} exist",
            describe(),
            DATABASES - 1
        );
        let bytes = Commands::max_bytes(command);
        let Limits { max_command_bytes, max_args, .. } = Limits::default();
        ensure!(
            bytes + OVERHEAD <= max_command_bytes && command.len() + OVERHEAD <= max_args,
            "'{}' exceeds the limit of {max_command_bytes} bytes or {max_args} arguments per command",
            describe()
        );
        if self.batch.args.len() + bytes > MAX_BATCH_BYTES {
            self.flush()?;
        }
        self.batch.push(database, command);
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.batch.args.len() >= BATCH_BYTES
    }

    /// Sends the batch even if it is empty, since it may advance the offset.
    fn flush(&mut self) -> Result<()> {
        let batch = mem::take(&mut self.batch);
        self.send(Step::Commands(batch))
    }

    fn send(&self, step: Step) -> Result<()> {
        self.steps.blocking_send((self.shard, step)).map_err(|_| anyhow!("the import has ended"))
    }
}

/// Encodes a `FUNCTION` command. Adds `REPLACE` where needed, so that a retry does not fail because the
/// library already exists.
fn idempotent_function(subcommand: &[u8], args: &[&[u8]]) -> BytesMut {
    let args: Vec<&[u8]> = match args {
        [source] if is(subcommand, "LOAD") => vec![b"REPLACE", source],
        [payload] if is(subcommand, "RESTORE") => vec![payload, b"REPLACE"],
        [payload, policy] if is(subcommand, "RESTORE") && is(policy, "APPEND") => vec![payload, b"REPLACE"],
        _ => args.to_vec(),
    };
    let mut bytes = BytesMut::new();
    write::command(&mut bytes, &[&[b"FUNCTION", subcommand], &args[..]].concat());
    bytes
}
