//! How a program carries administrative requests to a node.

use std::{
    fmt::{Debug, Display},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::{report::FullReport, request::Request};
use crate::common::Program;

#[async_trait]
pub trait Protocol: Debug + Send + Sync {
    fn program(&self) -> Program;

    /// Returns the JSON of the [`Reply`](super::Reply).
    async fn send(&self, endpoint: &str, request: &Request, timeout: Duration) -> Result<Bytes, CallFailure>;

    async fn status(&self, endpoint: &str, timeout: Duration) -> Result<FullReport, CallFailure>;

    /// An endpoint as the user wrote it, in the form that the other methods take.
    fn normalize(&self, endpoint: &str) -> String {
        endpoint.into()
    }

    /// `endpoint` without any password that it contains.
    fn redact(&self, endpoint: &str) -> String;

    /// The endpoint of the member at `address`, with the scheme and the login of `known`.
    fn with_address(&self, known: &str, address: &str) -> String;
}

/// Why one endpoint has not executed a request.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct CallFailure {
    pub kind: FailureKind,
    text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The request was not sent.
    Unreachable,
    TimedOut,
    /// The connection broke before the reply.
    Disconnected,
    PasswordRequired,
    WrongPassword,
    PermissionDenied,
    /// The node is starting or has no quorum. Another one may succeed.
    Unavailable,
    Rejected,
}

impl CallFailure {
    pub fn new(kind: FailureKind, text: impl Display) -> Self {
        Self { kind, text: text.to_string() }
    }

    pub(crate) const fn is_reply(&self) -> bool {
        !matches!(self.kind, FailureKind::Unreachable | FailureKind::TimedOut | FailureKind::Disconnected)
    }
}

pub(crate) fn from_json<T: DeserializeOwned>(json: &[u8]) -> Result<T, CallFailure> {
    serde_json::from_slice(json).map_err(|error| {
        CallFailure::new(FailureKind::Rejected, format!("the node runs an incompatible version: {error}"))
    })
}
