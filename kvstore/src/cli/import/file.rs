//! Recognizes the format of a file or directory, and reads it.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Cursor, Read},
    path::Path,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::BytesMut;
use kvstore_engine::ValueCache;

use super::{
    aof::Aof,
    manifest,
    sink::{Sink, read_snapshot},
};
use crate::{
    backup::{
        Reader, Record,
        export::{Contents, Entry, JsonLine, LibraryLine, write_any_string},
    },
    rdb::Snapshot,
    resp::{Limits, Parser},
};

const BUFFER_BYTES: usize = 256 << 10;
/// Enough of a file to see its format, including the auxiliary fields of an RDB file.
const HEAD_BYTES: u64 = 4 << 10;
/// A line may hold a string of 16 MiB in which every byte is escaped as six characters.
const MAX_JSON_LINE_BYTES: u64 = 128 << 20;
/// `redis-cli --rdb -` leaves the end marker of the replication protocol after the snapshot.
const END_MARKER_BYTES: usize = 40;
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";
const LONE_BASE: &str = "all writes since the last AOF rewrite: this is only the base file of an append-only \
    file; import the directory with the manifest";

/// `cache` holds the values of an append-only file while it is replayed.
pub(super) fn read(path: &Path, cache: Option<&ValueCache>, sink: &mut Sink) -> Result<()> {
    if path == Path::new("-") {
        return read_stream(io::stdin().lock(), None, cache, sink);
    }
    if path.is_dir() {
        return read_multi_part(&manifest::find(path)?, cache, sink);
    }
    if manifest::is_manifest(path) {
        return read_multi_part(path, cache, sink);
    }
    let file = File::open(path)?;
    if let Some(manifest) = manifest::listing(path) {
        sink.report.warn(format!(
            "this is one part of an append-only file; all parts in {} were read",
            manifest.display()
        ));
        return read_multi_part(&manifest, cache, sink);
    }
    ensure!(
        !has_suffix(path, ".incr.aof"),
        "it is only an incremental part of an append-only file; import the directory with the manifest"
    );
    read_stream(file, Some(path), cache, sink)
}

fn has_suffix(path: &Path, suffix: &str) -> bool {
    path.to_string_lossy().ends_with(suffix)
}

fn read_multi_part(manifest: &Path, cache: Option<&ValueCache>, sink: &mut Sink) -> Result<()> {
    // Open all files up front, since a running Redis deletes them after a rewrite.
    let mut files = Vec::new();
    for path in manifest::files(manifest)? {
        let name = path.file_name().unwrap_or_default().display().to_string();
        let file =
            File::open(&path).with_context(|| format!("cannot open {name}, which the manifest lists"))?;
        files.push((name, file));
    }
    let mut aof = Aof::new(cache)?;
    let last = files.len();
    for ((name, file), number) in files.into_iter().zip(1..) {
        let lost_tail =
            aof.replay(BufReader::with_capacity(BUFFER_BYTES, file), sink).context(name.clone())?;
        if let Some(lost_tail) = lost_tail {
            // A crash only tears the last file. Commands after a gap would produce wrong values.
            ensure!(number == last, "{name} is not the last file, but is truncated: it lacks {lost_tail}");
            sink.report.missing(format!("{lost_tail}: {name} is truncated"));
        }
    }
    aof.finish(sink)
}

/// Reads a single file. `path` is `None` for standard input.
fn read_stream(
    mut from: impl Read,
    path: Option<&Path>,
    cache: Option<&ValueCache>,
    sink: &mut Sink,
) -> Result<()> {
    let mut head = Vec::new();
    from.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    paxos_server::internal::refuse_compressed(&head)
        .map_err(|why| anyhow::anyhow!("{why}, and pipe that into 'kvstore import -'"))?;
    let mut from = BufReader::with_capacity(BUFFER_BYTES, Cursor::new(head.clone()).chain(from));
    let is_base = path.is_some_and(|path| has_suffix(path, ".base.rdb") || has_suffix(path, ".base.aof"));
    if is_base {
        sink.report.missing(LONE_BASE);
    }
    match &head[..] {
        [] => bail!("it is empty"),
        [b'R' | b'V', ..] => {
            let mut header = Snapshot::open(&head[..])?;
            // Read the auxiliary fields. Ignore errors, since the first key may extend beyond `head`.
            let _ = header.key();
            if !header.is_aof_preamble() && !path.is_some_and(has_commands_after_snapshot) {
                return read_rdb(from, sink);
            }
            let aof = replay_single(from, cache, sink)?;
            if header.is_aof_base() && !aof.has_commands() && !is_base {
                sink.report.missing(LONE_BASE);
            }
            aof.finish(sink)
        }
        [b'*' | b'#', ..] => replay_single(from, cache, sink)?.finish(sink),
        [b'k', ..] => read_backup(from, sink),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => bail!("it is UTF-16 text; save JSON lines as UTF-8"),
        text if text.strip_prefix(UTF8_BOM).unwrap_or(text).trim_ascii_start().starts_with(b"{") => {
            if text.starts_with(UTF8_BOM) {
                from.read_exact(&mut [0; UTF8_BOM.len()])?;
            }
            read_json_lines(from, sink)
        }
        _ => bail!("unknown format; expected an RDB file, an append-only file, a backup or JSON lines"),
    }
}

fn replay_single(from: impl BufRead, cache: Option<&ValueCache>, sink: &mut Sink) -> Result<Aof> {
    let mut aof = Aof::new(cache)?;
    if let Some(lost_tail) = aof.replay(from, sink)? {
        sink.report.missing(format!("{lost_tail}: the file is truncated"));
    }
    Ok(aof)
}

/// Whether an RDB file is followed by commands although its header does not say so. This takes an extra pass,
/// but avoids loading every RDB file into memory.
fn has_commands_after_snapshot(path: &Path) -> bool {
    let first_byte_after = || -> Result<Option<u8>> {
        let mut from = BufReader::with_capacity(BUFFER_BYTES, File::open(path)?);
        let mut snapshot = Snapshot::open(&mut from)?;
        while snapshot.key()?.is_some() {}
        Ok(from.fill_buf()?.first().copied())
    };
    // A pipe cannot be read twice. Errors are ignored here because the second pass reports them.
    path.is_file() && matches!(first_byte_after(), Ok(Some(b'*' | b'#')))
}

fn read_rdb(mut from: impl BufRead, sink: &mut Sink) -> Result<()> {
    let mut snapshot = Snapshot::open(&mut from)?;
    read_snapshot(&mut snapshot, sink)?;
    if snapshot.is_cluster_shard() {
        sink.report
            .warn("this file holds one shard of a Redis Cluster; import the files of the other shards too");
    }
    let end = snapshot.read_bytes();
    let mut rest = Vec::new();
    from.take(HEAD_BYTES).read_to_end(&mut rest)?;
    let rest = rest.trim_ascii();
    ensure!(
        rest.is_empty() || rest.len() == END_MARKER_BYTES && rest.iter().all(u8::is_ascii_hexdigit),
        "unread data follows the snapshot at byte {end}; if this is an append-only file, pass it by its path"
    );
    Ok(())
}

fn read_backup(from: impl Read, sink: &mut Sink) -> Result<()> {
    let mut backup = Reader::open(from)?;
    if !backup.header().users.is_empty() {
        sink.report.warn("the backup's users are not imported; 'kvstore serve --restore' restores them");
    }
    for caveat in &backup.header().caveats {
        sink.report.warn(format!("the backup may be incomplete: {caveat}"));
    }
    join_parts(sink, || {
        let Some(record) = backup.record()? else { return Ok(None) };
        let Record { database, deadline, key, value, is_more, .. } = record;
        let value = if record.has_commands() {
            let mut commands = BytesMut::from(value);
            let mut parser = Parser::new(Limits::NONE);
            parser.parse(&mut commands)?;
            Contents::Made { commands, count: parser.len(), is_more }
        } else {
            Contents::String(value.to_vec())
        };
        Ok(Some(Entry { database: database.into(), key: key.to_vec(), value, deadline }))
    })?;
    backup.libraries().iter().try_for_each(|source| sink.add_library(source))
}

fn read_json_lines(mut from: impl BufRead, sink: &mut Sink) -> Result<()> {
    let mut number = 0_u64;
    let mut libraries = Vec::new();
    join_parts(sink, || {
        loop {
            let mut line = Vec::new();
            if from.by_ref().take(MAX_JSON_LINE_BYTES).read_until(b'\n', &mut line)? == 0 {
                return Ok(None);
            }
            number += 1;
            if let Some(source) = LibraryLine::parse(&line) {
                libraries.push(source);
            } else if !line.trim_ascii().is_empty() {
                return JsonLine::parse(&line).map(Some).map_err(|error| anyhow!("line {number}: {error}"));
            }
        }
    })?;
    libraries.iter().try_for_each(|source| sink.add_library(source))
}

/// Joins the records of each value, so that it is stored as a whole and gets its TTL last.
fn join_parts(sink: &mut Sink, mut next: impl FnMut() -> Result<Option<Entry>>) -> Result<()> {
    let Some(mut current) = next()? else { return Ok(()) };
    while let Some(record) = next()? {
        let is_same_key = (current.database, &current.key) == (record.database, &record.key);
        let (Contents::Made { commands: more, count: added, is_more: true }, true) =
            (&record.value, is_same_key)
        else {
            sink.add_encoded(&current)?;
            current = record;
            continue;
        };
        let (mut commands, count, is_more) = match current.value {
            Contents::Made { commands, count, is_more } => (commands, count, is_more),
            Contents::String(start) => {
                let mut commands = BytesMut::new();
                let count = write_any_string(&mut commands, &current.key, &start, None);
                (commands, count, false)
            }
        };
        commands.extend_from_slice(more);
        current.value = Contents::Made { commands, count: count + added, is_more };
    }
    sink.add_encoded(&current)
}
