//! The replica's side of Redis' replication protocol.

use std::{
    io::{self, BufRead},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::{
    event::{Event, Events},
    spool,
};
use crate::cli::import::{
    connection::Connection,
    server::{self, Framing},
    url::Url,
};

/// The source starts its stream after an acknowledgement, and drops a replica that stops sending them.
const ACK_INTERVAL: Duration = Duration::from_millis(100);
const RECONNECT_DELAY: Duration = Duration::from_millis(200);
const PSYNC2: [&str; 2] = ["capa", "psync2"];

/// A replication connection that is replaced when it drops.
pub(super) struct Link {
    url: Url,
    timeout: Duration,
    connection: Connection,
    replication_id: String,
    /// The offset of the last byte that was received. The snapshot does not count.
    offset: u64,
    framing: Framing,
}

impl Link {
    /// Requests a full synchronization, and waits until the source starts to send its snapshot.
    pub(super) fn open(url: &Url, timeout: Duration) -> Result<Self> {
        let mut connection = server::open_replica(url, timeout, PSYNC2)?;
        let (replication_id, offset, framing) = server::full_resync(&mut connection)?;
        Ok(Self { url: url.clone(), timeout, connection, replication_id, offset, framing })
    }

    pub(super) const fn offset(&self) -> u64 {
        self.offset
    }

    pub(super) const fn framing(&self) -> &Framing {
        &self.framing
    }

    /// Copies the snapshot and then the commands to `spool`, until the import ends.
    pub(super) fn run(&mut self, spool: &mut spool::Writer, events: &Events) -> Result<()> {
        events.send(Event::Connected(self.replication_id.clone()))?;
        self.copy_snapshot(spool)?;
        loop {
            let cause = self.copy_commands(spool, events)?;
            events.send(Event::Disconnected(cause.into()))?;
            self.reconnect()?;
            events.send(Event::Connected(self.replication_id.clone()))?;
        }
    }

    fn copy_snapshot(&mut self, spool: &mut spool::Writer) -> Result<()> {
        const DROPPED: &str = "the link dropped during the snapshot; if the source's log mentions output buffer \
            limits, raise its 'client-output-buffer-limit replica'";
        let mut copied = 0;
        let mut tail = Vec::new();
        loop {
            let wanted = match &self.framing {
                Framing::Length(length) => length - copied,
                // After the marker, the source sends nothing until it receives an acknowledgement.
                Framing::Marker(marker) if tail == marker.as_bytes() => 0,
                Framing::Marker(_) => u64::MAX,
            };
            if wanted == 0 {
                return Ok(());
            }
            let bytes = self.connection.fill_buf().context(DROPPED)?;
            ensure!(!bytes.is_empty(), DROPPED);
            let count = wanted.min(bytes.len() as u64) as usize;
            spool.write(&bytes[..count])?;
            if let Framing::Marker(marker) = &self.framing {
                tail.extend_from_slice(&bytes[count.saturating_sub(marker.len())..count]);
                tail.drain(..tail.len().saturating_sub(marker.len()));
            }
            self.connection.consume(count);
            copied += count as u64;
        }
    }

    /// Copies commands until the connection fails, and returns why it did.
    fn copy_commands(&mut self, spool: &mut spool::Writer, events: &Events) -> Result<io::Error> {
        let mut received_at = Instant::now();
        let mut acknowledged_at: Option<Instant> = None;
        loop {
            ensure!(!events.is_closed(), "the import has ended");
            if acknowledged_at.is_none_or(|at| at.elapsed() >= ACK_INTERVAL) {
                // Always offset 0: the source could never fail over to this replica, so it must not satisfy
                // a client's `WAIT`.
                if let Err(error) = self.connection.send_command(&["REPLCONF", "ACK", "0"]) {
                    return Ok(error);
                }
                acknowledged_at = Some(Instant::now());
            }
            // An idle source still sends a `PING`, by default every 10 s.
            let is_silent = received_at.elapsed() >= self.connection.timeout;
            match self.connection.poll(ACK_INTERVAL) {
                Ok(bytes) => {
                    spool.write(&bytes)?;
                    self.offset += bytes.len() as u64;
                    received_at = Instant::now();
                }
                Err(error) if error.kind() == io::ErrorKind::TimedOut && !is_silent => {}
                Err(error) => return Ok(error),
            }
        }
    }

    /// Resumes after the last byte that was received, which may be in the middle of a command.
    fn reconnect(&mut self) -> Result<()> {
        let deadline = Instant::now() + self.timeout;
        loop {
            thread::sleep(RECONNECT_DELAY);
            let error =
                match psync(&self.url, self.timeout, &self.replication_id, &(self.offset + 1).to_string()) {
                    Ok((connection, reply)) if reply.starts_with("+CONTINUE") => {
                        // After a failover, the same stream continues under a new ID.
                        if let Some(id) = reply.strip_prefix("+CONTINUE ") {
                            id.clone_into(&mut self.replication_id);
                        }
                        self.connection = connection;
                        return Ok(());
                    }
                    Ok((_, reply)) if reply.starts_with("+FULLRESYNC") => bail!(
                        "the link dropped, and the source no longer has the changes after offset {}: it has \
                         restarted, or its 'repl-backlog-size' is too small",
                        self.offset
                    ),
                    Ok((_, reply)) => anyhow!("the source rejected PSYNC: {}", reply.trim_start_matches('-')),
                    Err(error) => error,
                };
            if Instant::now() >= deadline {
                return Err(error.context("the link dropped, and could not be restored within --timeout"));
            }
        }
    }
}

/// Connects as a replica, and returns the first line of the reply to `PSYNC`.
fn psync(url: &Url, timeout: Duration, replication_id: &str, offset: &str) -> Result<(Connection, String)> {
    let mut connection = server::open_replica(url, timeout, PSYNC2)?;
    connection.send_command(&["PSYNC", replication_id, offset])?;
    let reply = server::read_line(&mut connection)?;
    Ok((connection, reply))
}
