//! How a program carries administrative requests to a node.

use std::{
    fmt::{Debug, Display},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::{report::Report, request::Request};
use crate::{net::Secret, program::Program};

/// The client side of administration over an application's own protocol. The subcommands use it, and so does a node
/// that asks to be added or promoted. The application passes each request to [`LocalNode`](super::LocalNode).
#[async_trait]
pub trait Protocol: Debug + Send + Sync {
    /// The program that speaks it.
    fn program(&self) -> Program;

    /// The password with which it logs in. The subcommand `bootstrap` proves it on the nodes' peer ports.
    fn password(&self) -> Option<Secret> {
        None
    }

    /// Returns the JSON of what [`LocalNode::execute`](super::LocalNode::execute) has returned at `endpoint`.
    async fn send(&self, endpoint: &str, request: &Request, timeout: Duration) -> Result<Bytes, CallFailure>;

    /// The status of the node at `endpoint`.
    async fn status(&self, endpoint: &str, timeout: Duration) -> Result<Report, CallFailure>;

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
    pub(crate) kind: FailureKind,
    text: String,
}

/// The kind of a [`CallFailure`], which decides whether another endpoint is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureKind {
    /// The request was not sent.
    Unreachable,
    /// No reply has arrived in time.
    TimedOut,
    /// The connection broke before the reply.
    Disconnected,
    /// The client has not logged in.
    PasswordRequired,
    /// The node has rejected the login.
    WrongPassword,
    /// The user may not do this.
    PermissionDenied,
    /// The node is starting or has no quorum. Another one may succeed.
    Unavailable,
    /// Any other error from the node.
    Rejected,
    /// The node has refused the connection, because it has too many clients. Another one may succeed.
    ClientLimit,
}

impl CallFailure {
    /// A failure with a one-line message.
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
