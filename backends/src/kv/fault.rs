//! The errors of a key-value service.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
};

use paxos::{MachineError, QueryError, internal::directory};
use serde::{Deserialize, Serialize};

/// Why a command was rolled back. Every replica reaches the same verdict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Error<R> {
    /// The service rejected the command.
    #[error("{0}")]
    Rejected(R),
    /// A key, a value, or what the command reads or changes exceeds its limit, or a value cannot be serialized.
    #[error("{0}")]
    Refused(String),
}

/// A read or a write has failed. Pass it on with `?`. The library has recorded it, so it decides the outcome whatever the service returns.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{why}")]
pub struct Fault {
    pub(super) kind: Kind,
    why: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// On every replica alike.
    Refused,
    /// This program cannot read what another one has stored.
    Undecodable,
    Temporary,
    /// This view has ended because of an earlier fault. A new one may work.
    Revoked,
    Damage,
}

impl Kind {
    pub(super) fn because(self, why: impl Into<String>) -> Fault {
        Fault { kind: self, why: why.into() }
    }
}

/// Calls an engine.
pub(super) fn guarded<T>(call: impl FnOnce() -> io::Result<T>) -> Result<T, Fault> {
    let result = catch_unwind(AssertUnwindSafe(call))
        .map_err(|_| Kind::Damage.because("the key-value engine has panicked"))?;
    result.map_err(|error| {
        let error = match error.downcast() {
            Ok(fault) => return fault,
            Err(error) => error,
        };
        let is_damage = matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
            || directory::is_media_error(&error);
        if is_damage { Kind::Damage } else { Kind::Temporary }
            .because(format!("the key-value engine has failed: {error}"))
    })
}

impl<R> From<Fault> for Error<R> {
    fn from(fault: Fault) -> Self {
        Self::Refused(fault.why)
    }
}

impl From<Fault> for MachineError {
    fn from(Fault { kind, why }: Fault) -> Self {
        match kind {
            Kind::Refused | Kind::Undecodable => Self::new(why),
            Kind::Temporary | Kind::Revoked => Self::unavailable(why),
            Kind::Damage => Self::damaged(why),
        }
    }
}

impl From<Fault> for QueryError {
    fn from(Fault { kind, why }: Fault) -> Self {
        match kind {
            Kind::Refused => Self::new(why),
            Kind::Undecodable => Self::internal(why),
            Kind::Temporary | Kind::Revoked => Self::unavailable(why),
            Kind::Damage => Self::damaged(why),
        }
    }
}

impl From<Fault> for io::Error {
    fn from(fault: Fault) -> Self {
        Self::new(
            if fault.kind == Kind::Damage { io::ErrorKind::InvalidData } else { io::ErrorKind::Other },
            fault,
        )
    }
}
