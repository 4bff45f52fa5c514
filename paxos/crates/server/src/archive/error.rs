//! Why an archive cannot be read or written.

use std::io;

use crate::failure::{Exit, Failure};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Objects are named by their URL.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Config(String),
    #[error("cannot access {0}: {1}")]
    Store(String, String),
    /// The store is unreachable, overloaded or failing, which usually passes.
    #[error("cannot access {0}: {1}")]
    Unavailable(String, String),
    #[error("the object {0} is in cold storage; retrieve it, and exempt the archive from lifecycle rules")]
    Cold(String),
    #[error("the object {0} is missing")]
    Missing(String),
    #[error("the object {0} is damaged: {1}")]
    Damaged(String, String),
    #[error("the object {0} {1}")]
    Key(String, &'static str),
    #[error("{0}")]
    Unrestorable(String),
}

impl Error {
    /// Whether the object itself is unusable, so that trying again cannot help.
    pub const fn is_loss(&self) -> bool {
        matches!(self, Self::Missing(_) | Self::Cold(_) | Self::Damaged(..))
    }

    /// Whether the request has failed, which says nothing about the archive.
    pub const fn is_of_store(&self) -> bool {
        matches!(self, Self::Store(..) | Self::Unavailable(..))
    }

    /// Unwraps the error of an object's reader. Any other error comes from the parser of its content.
    pub(super) fn reading(url: &str, error: io::Error) -> Self {
        error.downcast().unwrap_or_else(|error| Self::Damaged(url.into(), error.to_string()))
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::new(if matches!(error, Error::Config(_)) { Exit::Usage } else { Exit::Error }, error)
    }
}
