//! Backups of a running cluster.
//!
//! The node that is asked reads each group linearizably, so the backup contains every write that was
//! acknowledged before it began, and is consistent within each group. It is written from a copy-on-write
//! clone of the state, by a thread that runs only as fast as the client reads.

use std::{
    io::{self, Write},
    sync::Arc,
};

use bytes::Bytes;
use paxos::{ReadError, StateMachine as _, internal::tasks::spawn_blocking, node::Read};
use paxos_server::internal::rescue_caveat;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::{
    backup::{self, Header},
    cluster::{LOCAL, Replica},
};

const CHUNK_BYTES: usize = 256 << 10;
const BUFFERED_CHUNKS: usize = 2;
/// Each backup occupies a thread, and retains the values that are overwritten while it runs.
const MAX_CONCURRENT: usize = 4;

/// Limits the number of concurrent backups on this node.
#[derive(Debug)]
pub(crate) struct Backups(Arc<Semaphore>);

impl Default for Backups {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_CONCURRENT)))
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error(
        "{MAX_CONCURRENT} backups are already running on this node; use another node, or try again later"
    )]
    Busy,
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// A backup file that is being written. Dropping it cancels the backup.
#[derive(Debug)]
pub(crate) struct BackupStream(mpsc::Receiver<io::Result<Bytes>>);

impl Backups {
    /// Starts a backup of `replicas`, and returns its completed header. With `may_rescue`, one that does not serve
    /// contributes the state that it has.
    pub(crate) async fn begin(
        &self,
        replicas: &[Arc<Replica>],
        mut header: Header,
        may_rescue: bool,
    ) -> Result<(Header, BackupStream), BackupError> {
        let permit = Arc::clone(&self.0).try_acquire_owned().map_err(|_| BackupError::Busy)?;
        let mut groups = Vec::with_capacity(replicas.len());
        let mut verifiers = Vec::with_capacity(replicas.len());
        for replica in replicas {
            let caveat = rescue_caveat(replica.group()).filter(|_| may_rescue);
            let read = if caveat.is_some() { LOCAL } else { Read::Linearizable };
            header.caveats.extend(caveat);
            let look = replica.inspect(read, |it| (it.applied(), it.store().clone(), it.verifier()));
            let (slot, state, verifier) = look.await?;
            groups.push((slot, state));
            verifiers.push(verifier);
        }
        let indexes: Vec<_> = replicas.iter().map(|replica| replica.index as u32).collect();
        let node = replicas.first().map_or_default(|replica| format!("on node {}, ", replica.group().node()));
        let (chunks, stream) = mpsc::channel(BUFFERED_CHUNKS);
        let (described, completed) = oneshot::channel();
        spawn_blocking(move || {
            // This may have to count the keys one by one.
            backup::describe(&mut header, &groups);
            header.groups.iter_mut().zip(indexes).for_each(|(header, group)| header.group = group);
            let _ = described.send(header.clone());
            let mut writer = ChunkWriter::new(chunks);
            if let Err(error) = backup::write(&mut writer, &header, groups, verifiers) {
                // The usual cause is that the client has gone, in which case this send fails too.
                let _ =
                    writer.chunks.blocking_send(Err(io::Error::new(error.kind(), format!("{node}{error}"))));
            }
            drop(permit);
        });
        let header = completed.await.map_err(|_| ReadError::Stopped("the node is shutting down".into()))?;
        Ok((header, BackupStream(stream)))
    }
}

impl BackupStream {
    /// The next chunk of the file; `None` at its end.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Bytes>> {
        self.0.recv().await.transpose()
    }
}

/// Sends what a thread writes to a task.
pub(crate) struct ChunkWriter {
    chunk: Vec<u8>,
    chunks: mpsc::Sender<io::Result<Bytes>>,
}

impl ChunkWriter {
    pub(crate) fn new(chunks: mpsc::Sender<io::Result<Bytes>>) -> Self {
        Self { chunk: Vec::with_capacity(CHUNK_BYTES), chunks }
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.chunk.extend_from_slice(bytes);
        if self.chunk.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = std::mem::replace(&mut self.chunk, Vec::with_capacity(CHUNK_BYTES));
        self.chunks.blocking_send(Ok(chunk.into())).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}
