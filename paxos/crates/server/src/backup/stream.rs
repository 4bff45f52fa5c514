//! A backup as the body of an HTTP response, in bounded memory.

use std::{
    io::{self, Read, Write},
    time::Duration,
};

use axum::body::{Body, BodyDataStream};
use bytes::{Buf as _, Bytes};
use futures_util::{StreamExt as _, stream};
use paxos::{SnapshotSource, internal::tasks::spawn_blocking};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, mpsc},
    time::timeout,
};

use super::{
    file,
    file::{BackupHeader, Reader},
};

const QUEUED_WRITES: usize = 8;
/// A receiver that reads nothing for this long no longer holds a copy of the node's state.
const SEND_TIMEOUT: Duration = Duration::from_mins(1);
/// A sender may copy and verify a large database before it sends any of it.
const RECEIVE_TIMEOUT: Duration = Duration::from_hours(1);

/// After a failure the body lacks the final block, which the receiver detects. `permit` is held until `state`
/// has been released.
pub(crate) fn send(
    header: BackupHeader,
    state: Box<dyn SnapshotSource>,
    permit: OwnedSemaphorePermit,
) -> Body {
    let (sender, mut chunks) = mpsc::channel(QUEUED_WRITES);
    spawn_blocking(move || {
        match file::write(Upload(&sender), &header, state) {
            Ok(()) => tracing::info!(slot = header.slot, "sent a backup"),
            Err(error) => tracing::warn!(%error, "a backup has failed"),
        }
        drop(permit);
    });
    Body::from_stream(stream::poll_fn(move |context| chunks.poll_recv(context)).map(io::Result::Ok))
}

struct Upload<'a>(&'a mpsc::Sender<Bytes>);

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent =
            Handle::current().block_on(self.0.send_timeout(Bytes::copy_from_slice(bytes), SEND_TIMEOUT));
        sent.map(|()| bytes.len()).map_err(|_| io::Error::other("the receiver has stopped reading"))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error("the backup was interrupted: {0}; see the node's log, and try again")]
    Node(io::Error),
    #[error("cannot write the backup: {0}")]
    Output(io::Error),
}

/// Copies one part of a backup to `to` while verifying it, and flushes `to`.
pub(crate) async fn receive<W: Write + Send + 'static>(
    body: Body,
    to: W,
) -> Result<(BackupHeader, W), ReceiveError> {
    let (sender, chunks) = mpsc::channel(QUEUED_WRITES);
    let verified = spawn_blocking(move || {
        let mut download = Download { chunks, current: Bytes::new(), to, has_write_failed: false };
        match verify(&mut download) {
            Ok(header) => download.to.flush().map(|()| (header, download.to)).map_err(ReceiveError::Output),
            Err(error) if download.has_write_failed => Err(ReceiveError::Output(error)),
            Err(error) => Err(ReceiveError::Node(error)),
        }
    });
    forward(body.into_data_stream(), sender).await.map_err(ReceiveError::Node)?;
    verified.await.map_err(|error| ReceiveError::Output(error.into()))?
}

fn verify(mut download: impl Read) -> io::Result<BackupHeader> {
    let (header, reader) = Reader::open(&mut download)?;
    reader.finish()?;
    if download.read(&mut [0])? > 0 {
        return Err(io::Error::other("the node sent data after the end"));
    }
    Ok(header)
}

async fn forward(mut body: BodyDataStream, to: mpsc::Sender<Bytes>) -> io::Result<()> {
    while let Some(chunk) = timeout(RECEIVE_TIMEOUT, body.next()).await? {
        if to.send(chunk.map_err(io::Error::other)?).await.is_err() {
            break;
        }
    }
    Ok(())
}

struct Download<W> {
    chunks: mpsc::Receiver<Bytes>,
    current: Bytes,
    to: W,
    has_write_failed: bool,
}

impl<W: Write> Read for Download<W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty()
            && let Some(chunk) = self.chunks.blocking_recv()
        {
            self.to.write_all(&chunk).inspect_err(|_| self.has_write_failed = true)?;
            self.current = chunk;
        }
        (&mut self.current).reader().read(buffer)
    }
}
