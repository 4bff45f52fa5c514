//! Reads a backup that a node has begun.

use std::fmt::Display;

use bytes::Bytes;
use paxos_server::Failure;

use crate::{net::Client, program::Result, resp::Value};

/// `None` at the end of the backup.
pub(super) async fn next_chunk(client: &mut Client) -> Result<Option<Bytes>> {
    match client.call(&[b"KV.BACKUP", b"NEXT"]).await {
        Ok(Value::Bulk(chunk)) => Ok(Some(chunk).filter(|chunk| !chunk.is_empty())),
        Ok(other) => Err(interrupted(other.to_text())),
        Err(error) => Err(interrupted(error)),
    }
}

pub(super) fn interrupted(why: impl Display) -> Failure {
    Failure::error(format!("the backup was interrupted: {why}; try again"))
}

pub(super) fn cannot_write(error: impl Display) -> Failure {
    Failure::error(format!("cannot write the backup: {error}"))
}
