//! A backup of a running cluster.
//!
//! Each group is read linearizably on the node that is asked, whoever leads: the backup has every write that was
//! acknowledged before, one point in the log of each group. What is written is a copy that shares its records with the
//! group's state, so the group goes on at once, and a thread of its own writes no faster than somebody reads.

use std::{
    io::{self, Write},
    sync::Arc,
};

use bytes::Bytes;
use paxos::{ReadError, node::Group};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::{Header as Facts, describe, write};
use crate::machine::Copies;

/// How much is read at once.
const PIECE_BYTES: usize = 256 << 10;
/// So many pieces wait for who reads.
const PIECES: usize = 2;

/// How many backups one node writes at the same time: each has a thread, and the memory of what is overwritten meanwhile.
const MAX_RUNNING: usize = 4;

/// Gives backups of a node's groups.
#[derive(Debug)]
pub struct Backups {
    copies: Copies,
    places: Arc<Semaphore>,
}

impl Backups {
    /// Of groups whose machines were made with these.
    pub fn new(copies: Copies) -> Self {
        Self { copies, places: Arc::new(Semaphore::new(MAX_RUNNING)) }
    }
}

/// Why no backup begins.
#[derive(Debug, thiserror::Error)]
pub enum NotBegun {
    /// Others read theirs.
    #[error("{} backups are being taken at this node already; ask another node, or later", MAX_RUNNING)]
    Busy,
    /// A group cannot be read.
    #[error(transparent)]
    Unread(#[from] ReadError),
}

/// A backup that is being written, piece by piece. When this is dropped, it ends.
#[derive(Debug)]
pub struct Running {
    /// What it is of.
    pub facts: Facts,
    pieces: mpsc::Receiver<io::Result<Bytes>>,
}

impl Running {
    /// Begins a backup of these groups; `cluster` and `node` say where it is taken.
    pub async fn begin(
        backups: &Backups,
        groups: &[Group],
        cluster: &str,
        node: u64,
    ) -> Result<Self, NotBegun> {
        let place = Arc::clone(&backups.places).try_acquire_owned().map_err(|_| NotBegun::Busy)?;
        let mut copied = Vec::with_capacity(groups.len());
        for group in groups {
            copied.push(backups.copies.of(group).await?);
        }
        let mut facts = Facts::new(cluster, node);
        let (to, pieces) = mpsc::channel(PIECES);
        let (told, counted) = oneshot::channel();
        tokio::task::spawn_blocking(move || {
            // Keys may have to be counted one by one.
            describe(&mut facts, &copied);
            let _ = told.send(facts.clone());
            let mut pieces = Pieces { piece: Vec::with_capacity(PIECE_BYTES), to };
            if let Err(error) = write(&mut pieces, &facts, copied) {
                // Nobody reads any more, as a rule.
                let _ = pieces.to.blocking_send(Err(error));
            }
            drop(place);
        });
        let facts = counted.await.map_err(|_| ReadError::Stopped("the node stops".into()))?;
        Ok(Self { facts, pieces })
    }

    /// The next piece of the file; none at its end.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        self.pieces.recv().await.transpose()
    }
}

/// Hands over what is written, in pieces.
struct Pieces {
    piece: Vec<u8>,
    to: mpsc::Sender<io::Result<Bytes>>,
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.piece.extend_from_slice(bytes);
        if self.piece.len() >= PIECE_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let piece = std::mem::replace(&mut self.piece, Vec::with_capacity(PIECE_BYTES));
        self.to.blocking_send(Ok(piece.into())).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}
