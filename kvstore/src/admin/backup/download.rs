//! Downloads a backup of a running cluster.

use std::{io::Write, time::Duration};

use paxos::internal::SmallSet;
use paxos_server::{
    Exit, Failure,
    internal::{rescuers, with_progress},
};

use super::{
    chunks::{begin_part, cannot_write, next_chunk},
    sharded,
};
use crate::{
    admin::protocol::fetch_report,
    backup::Header,
    net::{CallError, Client, ErrorCode, explain, redact, with_host},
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
        let mut error = match begin_part(endpoint, "BEGIN", &[], timeout).await {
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
    if let Some((header, client)) = begin_last_resort(endpoints, timeout).await {
        return Ok(Begun::Whole(header, Box::new(client)));
    }
    let advice = "if a majority is permanently lost, run: kvstore backup save FILE --data-dir DIR";
    Err(Failure::new(exit, format!("no endpoint can provide a backup ({}); {advice}", failures.join("; "))))
}

/// If some of the `endpoints` do not serve, asks the other members, and then takes the state of one of the former as it is.
async fn begin_last_resort(endpoints: &[String], timeout: Duration) -> Option<(Header, Client)> {
    let mut reports = Vec::new();
    for endpoint in endpoints {
        reports.extend(fetch_report(endpoint, None, timeout).await.map(|report| (endpoint, report)));
    }
    let rescuers = rescuers(reports.iter().map(|(endpoint, report)| (*endpoint, report)), None);
    let known = rescuers.first()?;
    let members = reports.iter().flat_map(|(_, report)| &report.groups).flat_map(|group| &group.members);
    let others = members
        .filter(|it| it.alive == Some(true) && reports.iter().all(|(_, report)| report.node_id != it.id));
    let others: SmallSet<_> =
        others.filter_map(|member| Some(with_host(known, member.resp.as_ref()?))).collect();
    let attempts = others.iter().map(|it| (it, "BEGIN")).chain(rescuers.iter().map(|it| (it, "RESCUE")));
    for (endpoint, how) in attempts.collect::<Vec<_>>() {
        if let Ok(begun) = begin_part(endpoint, how, &[], timeout).await {
            return Some(begun);
        }
    }
    None
}
