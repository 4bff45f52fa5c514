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
        let mut fields = server.info("server")?.into_iter().flatten();
        fields.find(|(name, _)| name == "redis_mode" || name == "server_mode").map(|(_, mode)| mode)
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
