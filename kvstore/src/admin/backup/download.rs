//! Downloads a backup of a running cluster.

use std::{io::Write, time::Duration};

use paxos_server::{
    Exit, Failure,
    internal::{Take, rescue_advice, with_progress},
};

use super::{
    chunks::{begin_part, cannot_write, next_chunk},
    sharded,
};
use crate::{
    admin::protocol::fetch_report,
    backup::Header,
    net::{CallError, Client, ErrorCode, explain, redact},
    program::Result,
};

/// Downloads a backup from the first endpoint that can provide one, and flushes `to`.
pub(crate) async fn download(
    endpoints: &[String],
    take: Take,
    timeout: Duration,
    to: impl Write,
) -> Result<Header> {
    let (header, mut client) = match begin(endpoints, take, timeout).await? {
        Begun::Whole(header, client) => (header, *client),
        Begun::Sharded(endpoint) => {
            let rescued = if take == Take::AsItIs { endpoints } else { &[] };
            return sharded::receive(endpoint, rescued, timeout, to).await;
        }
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

async fn begin(endpoints: &[String], take: Take, timeout: Duration) -> Result<Begun<'_>> {
    let mut exit = Exit::Error;
    let mut failures = Vec::new();
    for endpoint in endpoints {
        let mut error = match begin_part(endpoint, take, &[], timeout).await {
            Ok((header, client)) => return Ok(Begun::Whole(header, Box::new(client))),
            Err(error) => error,
        };
        // A node that lacks some groups refuses with a generic error, so its status must say why.
        if matches!(error, CallError::Reply(_)) && error.code() == Some(ErrorCode::Generic) {
            match fetch_report(endpoint, None, timeout).await {
                Ok(status) if status.placement.as_ref().is_some_and(|placement| placement.sharded) => {
                    return Ok(Begun::Sharded(endpoint));
                }
                Err(refusal) if refusal.code() == Some(ErrorCode::NoPerm) => error = refusal,
                _ => {}
            }
        }
        if matches!(error, CallError::Reply(_)) && error.code() == Some(ErrorCode::Unavailable) {
            exit = Exit::NoQuorum;
        }
        failures.push(format!("{}: {}", redact(endpoint), explain(&error)));
    }
    let advice = rescue_advice("kvstore");
    Err(Failure::new(exit, format!("no endpoint can provide a backup ({}); {advice}", failures.join("; "))))
}
