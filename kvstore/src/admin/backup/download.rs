//! Downloads a backup of a running cluster.

use std::{io::Write, time::Duration};

use paxos_server::{Exit, Failure, terminal::with_progress};

use super::{
    chunks::{begin_part, cannot_write, next_chunk},
    sharded,
};
use crate::{
    admin::protocol::fetch_report,
    backup::{Header, IS_SHARDED},
    net::{CallError, Client, ErrorCode, explain, redact},
    program::Result,
};

/// Downloads a backup from the first endpoint that can provide one, and flushes `to`.
pub(crate) async fn download(endpoints: &[String], timeout: Duration, to: impl Write) -> Result<Header> {
    let (header, mut client) = match begin(endpoints, timeout).await? {
        Begun::Whole(header, client) => (header, *client),
        Begun::Sharded(endpoint) => return sharded::receive(endpoint, timeout, to).await,
    };
    let mut to = with_progress(header.bytes(), to);
    while let Some(chunk) = next_chunk(&mut client).await? {
        to.write_all(&chunk).map_err(cannot_write)?;
    }
    to.flush().map(|()| header).map_err(cannot_write)
}

enum Begun<'a> {
    Whole(Header, Box<Client>),
    /// No backup has begun, because this endpoint has only some groups.
    Sharded(&'a str),
}

async fn begin(endpoints: &[String], timeout: Duration) -> Result<Begun<'_>> {
    let mut exit = Exit::Error;
    let mut failures = Vec::new();
    for endpoint in endpoints {
        let error = match begin_part(endpoint, "BEGIN", &[], timeout).await {
            Ok((header, client)) => return Ok(Begun::Whole(header, Box::new(client))),
            Err(error) if error.to_string().contains(IS_SHARDED) => return Ok(Begun::Sharded(endpoint)),
            Err(error) => error,
        };
        if matches!(error, CallError::Reply(_)) && error.code() == Some(ErrorCode::Unavailable) {
            exit = Exit::NoQuorum;
        }
        failures.push(format!("{}: {}", redact(endpoint), explain(&error)));
    }
    // The state before a poison command is the last resort, because some node may have got past it.
    for endpoint in endpoints {
        let status = fetch_report(endpoint, None, timeout).await;
        if status.is_ok_and(|status| status.report.groups.iter().any(|group| group.halted))
            && let Ok((header, client)) = begin_part(endpoint, "RESCUE", &[], timeout).await
        {
            return Ok(Begun::Whole(header, Box::new(client)));
        }
    }
    let advice = "if a majority is permanently lost, run: kvstore backup save FILE --data-dir DIR";
    Err(Failure::new(exit, format!("no endpoint can provide a backup ({}); {advice}", failures.join("; "))))
}
