//! Downloads a backup of a running cluster.

use std::{io::Write, time::Duration};

use paxos_server::{Exit, Failure, terminal::with_progress};

use super::{
    chunks::{cannot_write, next_chunk},
    sharded,
};
use crate::{
    backup::{Header, IS_SHARDED},
    net::{CallError, Client, ErrorCode, explain, from_json, redact},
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
    let (mut exit, mut failures) = (Exit::Error, Vec::new());
    for endpoint in endpoints {
        let begun = async {
            let mut client = Client::connect(endpoint, timeout).await?;
            let header = from_json(client.call(&[b"KV.BACKUP", b"BEGIN"]).await?)?;
            Ok::<_, CallError>(Begun::Whole(header, Box::new(client)))
        };
        let error = match begun.await {
            Ok(begun) => return Ok(begun),
            Err(error) if error.to_string().contains(IS_SHARDED) => return Ok(Begun::Sharded(endpoint)),
            Err(error) => error,
        };
        if matches!(error, CallError::Reply(_)) && error.code() == Some(ErrorCode::Unavailable) {
            exit = Exit::NoQuorum;
        }
        failures.push(format!("{}: {}", redact(endpoint), explain(&error)));
    }
    let advice = "if a majority is permanently lost, run: kvstore backup save FILE --data-dir DIR";
    Err(Failure::new(exit, format!("no endpoint can provide a backup ({}); {advice}", failures.join("; "))))
}
