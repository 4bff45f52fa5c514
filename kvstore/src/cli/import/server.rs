//! Reads one running server: a snapshot by `SYNC`, or key by key where that is forbidden.

use std::{
    io::{BufRead, Read},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};

use super::{
    connection::Connection,
    scan,
    sink::{Sink, read_snapshot},
    url::Url,
};
use crate::{net::ErrorCode, rdb::Snapshot, resp::Value};

/// The shortest timeout during `SYNC`, and Redis' default `repl-timeout`: a server may pause while it forks.
const MIN_SYNC_TIMEOUT: Duration = Duration::from_mins(1);
const MAX_LINE_BYTES: u64 = 4 << 10;

/// Whether the server is a Redis Cluster node. ACLs and proxies may block any command that reveals this.
pub(super) fn is_cluster(url: &Url, timeout: Duration) -> Result<bool> {
    let mut server = Connection::open(url, timeout)?;
    let mode = match server.call(&["HELLO", "2"])? {
        Value::Array(fields) => {
            let mut pairs = fields.as_chunks().0.iter();
            pairs.find(|[name, _]| name.to_text() == "mode").map(|[_, mode]| mode.to_text())
        }
        Value::Error(error) if ErrorCode::of(&error) == ErrorCode::NoAuth => {
            bail!("the server requires a password; write redis://user:password@host:port")
        }
        _ => None,
    };
    let mode = if mode.is_some() {
        mode
    } else {
        let info = server.info("server")?.unwrap_or_default();
        info.get("redis_mode").or(info.get("server_mode")).map(str::to_owned)
    };
    match mode.as_deref() {
        Some("sentinel") => bail!("this is a Sentinel; import from the address in 'SENTINEL MASTERS'"),
        Some(mode) => Ok(mode == "cluster"),
        None => Ok(matches!(server.call(&["CLUSTER", "NODES"])?, Value::Bulk(_))),
    }
}

/// How a server delimits the snapshot that it sends to a replica.
#[derive(Clone, Debug)]
pub(super) enum Framing {
    Length(u64),
    /// This random text follows the snapshot.
    Marker(String),
}

impl Framing {
    /// Parses the line before the snapshot.
    pub(super) fn parse(header: &str) -> Option<Self> {
        match header.strip_prefix("$EOF:") {
            Some(marker) => Some(Self::Marker(marker.to_owned())),
            None => header.strip_prefix('$')?.parse().ok().map(Self::Length),
        }
    }

    /// Reads the snapshot and its framing, and nothing after it.
    pub(super) fn read_snapshot(&self, mut from: impl Read, sink: &mut Sink) -> Result<()> {
        match self {
            Self::Length(length) => {
                let mut from = from.take(*length);
                read_snapshot(&mut Snapshot::open(&mut from)?, sink)?;
                ensure!(from.limit() == 0, "the snapshot is shorter than the announced {length} bytes");
            }
            Self::Marker(marker) => {
                read_snapshot(&mut Snapshot::open(&mut from)?, sink)?;
                let mut end = Vec::new();
                from.take(marker.len() as u64).read_to_end(&mut end)?;
                ensure!(end == marker.as_bytes(), "the snapshot is not followed by its end marker");
            }
        }
        Ok(())
    }
}

/// Connects, and announces what this replica supports, including one more `option` of `REPLCONF`. Errors are
/// ignored, because replication also works on servers that reject these options.
pub(super) fn open_replica(url: &Url, timeout: Duration, option: [&str; 2]) -> Result<Connection> {
    let mut server = Connection::open(url, timeout)?;
    server.timeout = timeout.max(MIN_SYNC_TIMEOUT);
    // Lets the server stream the snapshot without writing dump.rdb.
    server.call(&["REPLCONF", "capa", "eof"])?;
    server.call(&["REPLCONF", option[0], option[1]])?;
    // Valkey otherwise streams an older RDB version, and aborts at the first hash field with a TTL.
    server.call(&["REPLCONF", "version", "9.0.0"])?;
    Ok(server)
}

/// Reads all keys of one server.
pub(super) type ReadServer = fn(&Url, Duration, &mut Sink) -> Result<()>;

/// Reads a snapshot with only the permissions that `--follow` needs.
pub(super) fn read_with_psync(url: &Url, timeout: Duration, sink: &mut Sink) -> Result<()> {
    let mut server = open_replica(url, timeout, ["rdb-only", "1"])?;
    let (_, _, framing) = full_resync(&mut server)?;
    framing.read_snapshot(server, sink)
}

/// Sends `PSYNC`, and waits until the snapshot starts. Returns its replication ID, offset and framing.
pub(super) fn full_resync(server: &mut Connection) -> Result<(String, u64, Framing)> {
    server.send_command(&["PSYNC", "?", "-1"])?;
    let reply = read_line(server)?;
    if let Some(error) = reply.strip_prefix('-') {
        ensure!(
            matches!(ErrorCode::of(error), ErrorCode::Generic | ErrorCode::NoPerm),
            "the source rejected PSYNC: {error}"
        );
        bail!(
            "the source forbids replication ({}). Use a user with +psync +replconf +info, or ask your \
             provider to enable PSYNC. Otherwise stop the writers, and import without --follow",
            error.split(", with args").next().unwrap_or_default()
        );
    }
    let position = reply.strip_prefix("+FULLRESYNC ").and_then(|rest| rest.split_once(' '));
    let position = position.and_then(|(id, offset)| Some((id.to_owned(), offset.parse().ok()?)));
    let (replication_id, offset) = position.with_context(|| format!("unexpected reply to PSYNC: {reply}"))?;
    let header = read_line(server)?;
    let framing = Framing::parse(&header).with_context(|| format!("expected a snapshot, got {header}"))?;
    Ok((replication_id, offset, framing))
}

/// Reads a snapshot with `SYNC`, or else key by key.
pub(super) fn read(url: &Url, timeout: Duration, sink: &mut Sink) -> Result<()> {
    // `rdb-only` keeps the server from buffering later writes for us.
    let mut server = open_replica(url, timeout, ["rdb-only", "1"])?;
    server.send_command(&["SYNC"])?;
    let header = read_line(&mut server)?;
    if let Some(framing) = Framing::parse(&header) {
        return framing.read_snapshot(server, sink);
    }
    let error = header.trim_start_matches('-');
    // Other codes, such as LOADING and NOMASTERLINK, mean that the server's data is not current.
    ensure!(
        matches!(ErrorCode::of(error), ErrorCode::Generic | ErrorCode::NoPerm),
        "the server rejected SYNC: {error}"
    );
    // A new connection, since a server may close this one after the error.
    scan::read(&mut Connection::open(url, timeout)?, sink)
        .with_context(|| format!("the server rejected SYNC ({error}), and SCAN with DUMP failed"))?;
    sink.report.warn(format!(
        "{url} does not allow SYNC and was read with SCAN and DUMP: writes during the import may be missing"
    ));
    Ok(())
}

/// Reads a line of the reply to `SYNC` or `PSYNC`. Empty lines before it are keepalives.
pub(super) fn read_line(server: &mut Connection) -> Result<String> {
    loop {
        let mut line = Vec::new();
        let count = server.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line)?;
        ensure!(count > 0, "the server closed the connection instead of starting replication");
        if !line.trim_ascii().is_empty() {
            return Ok(String::from_utf8_lossy(line.trim_ascii()).into_owned());
        }
    }
}
