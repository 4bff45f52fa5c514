//! Reads a backup that a node has begun.

use std::{fmt::Display, time::Duration};

use bytes::Bytes;
use paxos_server::{Failure, internal::Take};

use crate::{
    backup::Header,
    net::{CallError, Client, from_json},
    program::Result,
    resp::Value,
};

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

/// Begins a backup of these `groups`, or else of all.
pub(super) async fn begin_part(
    endpoint: &str,
    take: Take,
    groups: &[u32],
    timeout: Duration,
) -> Result<(Header, Client), CallError> {
    let how = if take == Take::Served { "BEGIN" } else { "RESCUE" };
    let words: Vec<_> =
        ["KV.BACKUP".into(), how.into()].into_iter().chain(groups.iter().map(u32::to_string)).collect();
    let mut client = Client::connect(endpoint, timeout).await?;
    let header = client.call(&words.iter().map(String::as_bytes).collect::<Vec<_>>()).await?;
    Ok((from_json(header)?, client))
}
