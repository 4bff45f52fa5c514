//! The handle of a group with typed commands.

use std::{
    format,
    marker::PhantomData,
    string::{String, ToString},
    time::Duration,
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned, de::IgnoredAny};

use super::{OK, Outcome, Service, codec, read_command, write_command};
use crate::{
    error::{ProposeError, ReadError},
    node::{Group, Read},
    support::small_bytes::SmallBytes,
};

/// Why a typed call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TypedError {
    /// The proposal failed. The error says whether the command may have been applied.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The read failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The state is unchanged. Either the request violates the [requirements on
    /// types](super#requirements-on-types), or the group cannot decode it, or the group does not run a typed
    /// service.
    #[error("type mismatch between the service and its caller: {0}")]
    Malformed(String),
}

/// Encodes a command for a conformance suite, or for a [`Group`] that runs a [`Typed`](super::Typed).
///
/// # Errors
///
/// [`Malformed`](TypedError::Malformed) if the bytes would not decode to the same command.
pub fn encode_command<C: Serialize + DeserializeOwned>(command: &C) -> Result<Bytes, TypedError> {
    check_command(command).map(|(bytes, _)| bytes.into())
}

/// Also returns the command as the replicas will decode it.
pub(crate) fn check_command<C: Serialize + DeserializeOwned>(
    command: &C,
) -> Result<(SmallBytes, C), TypedError> {
    write_command(command)
        .map_err(|error| TypedError::Malformed(format!("the command cannot be replicated: {error}")))
}

/// Decodes a command as every replica would. Use it to check bytes from another process before proposing
/// them: a command in the log that the replicas cannot decode halts the group.
pub fn decode_command<C: DeserializeOwned>(bytes: &[u8]) -> Result<C, TypedError> {
    read_command(bytes).map_err(|error| TypedError::Malformed(error.to_string()))
}

/// Like [`encode_command`], for a query.
pub fn encode_query(query: &impl Serialize) -> Result<Bytes, TypedError> {
    encode_small_query(query).map(Bytes::from)
}

pub(crate) fn encode_small_query(query: &impl Serialize) -> Result<SmallBytes, TypedError> {
    codec::encode_small(query).map_err(|error| TypedError::Malformed(error.to_string()))
}

pub(crate) fn decode_query<Q: DeserializeOwned>(bytes: &[u8]) -> Option<Q> {
    codec::decode(bytes).ok()
}

/// Decodes a typed service's reply to a command or its answer to a query.
pub fn decode_reply<R: DeserializeOwned>(bytes: &[u8]) -> Result<R, TypedError> {
    if let Some(Ok(reply)) = bytes.strip_prefix(OK).map(codec::decode) {
        return Ok(reply);
    }
    let lost = |why: String| TypedError::Propose(ProposeError::ReplyLost(why));
    match codec::decode(bytes) {
        Ok(Outcome::Ok(reply)) => Ok(reply),
        Ok(Outcome::Err(why)) => Err(TypedError::Malformed(why)),
        Ok(Outcome::Lost(why)) => Err(lost(why)),
        // The envelope is valid, so the command was applied and only its reply does not decode.
        Err(error) if codec::decode::<Outcome<IgnoredAny>>(bytes).is_ok() => Err(lost(error.to_string())),
        Err(error) => Err(TypedError::Malformed(format!("the reply is not from a typed service: {error}"))),
    }
}

/// A typed handle to a group that runs the [`Service`] `M`.
#[derive(Debug)]
pub struct TypedGroup<M> {
    group: Group,
    machine: PhantomData<fn(M)>,
}

impl<M> Clone for TypedGroup<M> {
    fn clone(&self) -> Self {
        Self { group: self.group.clone(), machine: PhantomData }
    }
}

impl<M: Service> TypedGroup<M> {
    /// Wraps `group`, which must run the service `M`.
    pub const fn new(group: Group) -> Self {
        Self { group, machine: PhantomData }
    }

    /// The untyped handle.
    pub const fn group(&self) -> &Group {
        &self.group
    }

    /// See [`Group::propose`].
    pub fn propose(
        &self,
        command: &M::Command,
    ) -> impl Future<Output = Result<M::Reply, TypedError>> + Send + use<M> {
        let proposal = encode_command(command).map(|command| self.group.propose(command));
        async move { decode_reply(&proposal?.await?) }
    }

    /// See [`Group::propose_within`].
    pub fn propose_within(
        &self,
        command: &M::Command,
        timeout: Duration,
    ) -> impl Future<Output = Result<M::Reply, TypedError>> + Send + use<M> {
        let proposal = encode_command(command).map(|command| self.group.propose_within(command, timeout));
        async move { decode_reply(&proposal?.await?) }
    }

    /// See [`Group::query`].
    pub fn query(
        &self,
        read: Read,
        query: &M::Query,
    ) -> impl Future<Output = Result<M::Answer, TypedError>> + Send + use<M> {
        let read = encode_query(query).map(|query| self.group.query(read, query));
        async move {
            decode_reply(&read?.await?).map_err(|error| match error {
                TypedError::Propose(ProposeError::ReplyLost(why)) => {
                    TypedError::Malformed(format!("the answer cannot be read: {why}"))
                }
                error => error,
            })
        }
    }
}
