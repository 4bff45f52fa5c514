//! Exit codes, and the one-line errors that end the program.

use std::{fmt::Display, process::ExitCode};

/// The advice for a data directory that another backend has written.
pub(crate) const CHANGE_BACKEND: &str =
    "to change it, rebuild the node as in paxos/book/operations/backends.md#change-the-backend";

/// The outcome of a subcommand, or of a part of one.
pub(crate) type Result<T = Exit, E = Failure> = std::result::Result<T, E>;

/// The exit status of the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// 0: success.
    Ok,
    /// 1: any other failure.
    Error,
    /// 2: the command line or the configuration is invalid.
    Usage,
    /// 3: the member or key does not exist, or the key does not have the expected value.
    NotFound,
    /// 4: there is no quorum, or `status` finds the cluster down. Nothing was changed.
    NoQuorum,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// An error with a one-line message, and the exit status with which it ends a program.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
#[non_exhaustive]
pub struct Failure {
    /// The kind of error.
    pub exit: Exit,
    /// What went wrong, and what to do.
    pub text: String,
}

impl Failure {
    /// An error that ends the program with `exit`.
    pub fn new(exit: Exit, text: impl Display) -> Self {
        Self { exit, text: text.to_string() }
    }

    /// An error with [`Exit::Error`].
    pub fn error(text: impl Display) -> Self {
        Self::new(Exit::Error, text)
    }

    /// An error with [`Exit::Usage`].
    pub fn usage(text: impl Display) -> Self {
        Self::new(Exit::Usage, text)
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::error(format_args!("{error:#}"))
    }
}
