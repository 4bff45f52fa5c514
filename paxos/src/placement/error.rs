//! The error of placement requests.

use std::string::String;

use crate::error::{ProposeError, ReadError};

/// Why a request to a [`Placement`](super::Placement) failed. Every request is idempotent, and can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The request is invalid, or no longer applies.
    #[error("{0}")]
    Rejected(String),
    /// The home group did not execute the request, or its outcome is unknown.
    #[error("cannot change the placement map: {0}")]
    Propose(#[from] ProposeError),
    /// The home group could not be read.
    #[error("cannot read the placement map: {0}")]
    Read(#[from] ReadError),
}
