//! Converts fjall's errors.

use std::io;

use crate::files;

pub(super) fn to_io(error: fjall::Error) -> io::Error {
    match error {
        fjall::Error::Io(error) | fjall::Error::Storage(fjall::LsmError::Io(error)) => match error.kind() {
            // One of fjall's files is truncated or missing.
            io::ErrorKind::UnexpectedEof | io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists => {
                io::Error::new(io::ErrorKind::InvalidData, error)
            }
            _ => error,
        },
        fjall::Error::Locked => {
            io::Error::new(io::ErrorKind::ResourceBusy, "another process has the store open")
        }
        fjall::Error::Poisoned => {
            io::Error::other("an earlier write or compaction failed; is the disk full?")
        }
        fjall::Error::InvalidVersion(Some(_)) => files::unsupported_format(error),
        error => io::Error::new(io::ErrorKind::InvalidData, error),
    }
}
