//! The state machine's side of a service's timer.
//!
//! The leader asks for the timer with [`QUERY`], and proposes its command when it is due. Each replica asks again when it
//! applies that, and executes it only if it is still the one that is due. A second leader's copy therefore has no effect.
//!
//! ```text
//! command = 0x82 0xF3, the service's command
//!         | 0x81 0xF3                            whichever is due; for the simulator, which cannot ask
//! ```
//!
//! No service can decode these arrays, so a release without timers halts instead of diverging.

use std::{
    string::ToString as _,
    time::{SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use serde_bytes::ByteBuf;

use super::{Outcome, codec, context, digest, frozen, read_command, write_command};
use crate::{
    planted,
    state_machine::{ApplyCommand, MachineError},
};

/// Asks for the timer. No CBOR value starts with 0xFF, so a machine that knows nothing of timers answers with an error.
pub const QUERY: &[u8] = b"\xffT";
/// Executes whichever command is due.
pub const ANY: &[u8] = b"\x81\xf3";
pub(crate) const PREFIX: &[u8] = b"\x82\xf3";

/// The time in Unix milliseconds, and the command.
pub(crate) type Answer = Option<(u64, ByteBuf)>;

/// The body of the default `timer` method, which is distinguished from a timer that is not set.
pub fn undefined<C>() -> Option<(SystemTime, C)> {
    frozen::is_probed();
    None
}

/// Whether an answer to [`QUERY`], or the reply to a timer's command, says that there was no such timer.
pub fn is_absent(outcome: &[u8]) -> bool {
    matches!(codec::decode(outcome), Ok(Outcome::<()>::Err(_)))
}

fn absent() -> Bytes {
    Outcome::<()>::Err("no such timer".into()).encode()
}

/// Answers [`QUERY`].
pub fn answer<C: Serialize + DeserializeOwned, E>(
    timer: impl FnOnce() -> Result<Option<(SystemTime, C)>, E>,
) -> Result<Bytes, E> {
    let Some(timer) = frozen::if_overridden(timer).transpose()? else { return Ok(absent()) };
    let encode = |(at, command): (SystemTime, C)| {
        let millis = at.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().div_ceil(1_000_000);
        write_command(&command).map(|command| (millis.try_into().unwrap_or(u64::MAX), ByteBuf::from(command)))
    };
    let outcome: Outcome<Answer> =
        timer.map(encode).transpose().map_or_else(|why| Outcome::Lost(why.to_string()), Outcome::Ok);
    Ok(outcome.encode())
}

/// Whether a payload is for [`apply`].
#[inline]
pub fn is_command(payload: &[u8]) -> bool {
    payload.starts_with(PREFIX) || payload == ANY
}

/// Passes the command to `execute` if `timer` says that it is due.
pub fn apply<M, C: Serialize + DeserializeOwned, R: Serialize>(
    logged: &ApplyCommand,
    machine: &mut M,
    timer: impl FnOnce(&mut M) -> Result<Option<(SystemTime, C)>, MachineError>,
    execute: impl FnOnce(&mut M, C) -> Result<R, MachineError>,
) -> Result<Bytes, MachineError> {
    let unknown = || {
        MachineError::outdated("the log has the command of a timer that this release of the service lacks")
    };
    let run = || {
        let proposed =
            logged.payload.strip_prefix(PREFIX).map(read_command::<C>).transpose().map_err(|_| unknown())?;
        let timer = frozen::if_overridden(|| timer(machine)).ok_or_else(unknown)??;
        let due = timer.filter(|(at, _)| *at <= context::now()).map(|(_, command)| command);
        match (proposed, due) {
            (Some(command), _) if planted::is("timer_runs_twice") => execute(machine, command),
            (Some(command), Some(due)) if digest(&command) == digest(&due) => execute(machine, command),
            (None, Some(command)) => execute(machine, command),
            _ => return Ok(absent()),
        }
        .map(|reply| Outcome::Ok(reply).encode())
    };
    logged.track(|| context::with_command(logged.id, run))
}
