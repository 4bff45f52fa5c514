//! The handle of a group with typed commands.

use std::{
    format,
    marker::PhantomData,
    string::{String, ToString},
    time::Duration,
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned, de::IgnoredAny};

use super::{Said, Service, codec, looks_same, read_command};
use crate::{
    error::{ProposeError, ReadError},
    node::{Group, Read},
};

/// Why a typed call has no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TypedError {
    /// The proposal has no reply; the error says whether it happened.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The read has no answer.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// Nothing has changed. The command or query is refused because it would not come back from its bytes as it is (see
    /// [what the types must keep to](super#what-the-types-must-keep-to)); or the group does not understand it, or runs no
    /// typed service at all.
    #[error("the service and its caller do not understand each other: {0}")]
    Malformed(String),
}

/// The bytes of a command, as [`TypedGroup::propose`] proposes them: for suites, and for callers with a
/// [`Group`] handle only.
///
/// # Errors
///
/// [`Malformed`](TypedError::Malformed) if some node could not read it, or would read another command.
pub fn encode_command<C: Serialize + DeserializeOwned>(command: &C) -> Result<Bytes, TypedError> {
    let refused = |why: String| TypedError::Malformed(format!("the command cannot be replicated: {why}"));
    let bytes = codec::encode(command).map_err(|error| refused(error.to_string()))?;
    let read: C = read_command(&bytes).map_err(|error| refused(error.to_string()))?;
    match looks_same(command, &read, codec::SHALLOW) {
        Ok(true) => Ok(bytes.into()),
        Ok(false) => Err(refused(
            "it comes back as another one: an untagged enum, a `Some(None)`, or a field without its `default`?".into(),
        )),
        Err(error) => Err(refused(error.to_string())),
    }
}

/// The bytes of a query, as [`TypedGroup::query`] asks them.
pub fn encode_query(query: &impl Serialize) -> Result<Bytes, TypedError> {
    let bytes = codec::encode(query).map_err(|error| TypedError::Malformed(error.to_string()))?;
    Ok(bytes.into())
}

/// What the bytes say that a typed service has replied to a command, or answered to a query.
pub fn decode_reply<R: DeserializeOwned>(bytes: &[u8]) -> Result<R, TypedError> {
    let lost = |why: String| TypedError::Propose(ProposeError::ReplyLost(why));
    match codec::decode(bytes) {
        Ok(Said::Ok(reply)) => Ok(reply),
        Ok(Said::Err(why)) => Err(TypedError::Malformed(why)),
        Ok(Said::Lost(why)) => Err(lost(why)),
        // It may be the reply's type alone that does not come back.
        Err(error) if codec::decode::<Said<IgnoredAny>>(bytes).is_ok() => Err(lost(error.to_string())),
        Err(error) => Err(TypedError::Malformed(format!("the reply is none of a typed service: {error}"))),
    }
}

/// A typed handle of a group that runs the [`Service`] `M`.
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
    /// The typed handle of `group`, which must run the service `M`.
    pub const fn new(group: Group) -> Self {
        Self { group, machine: PhantomData }
    }

    /// The untyped handle.
    pub const fn group(&self) -> &Group {
        &self.group
    }

    /// As [`Group::propose`].
    pub fn propose(
        &self,
        command: &M::Command,
    ) -> impl Future<Output = Result<M::Reply, TypedError>> + Send + use<M> {
        let proposal = encode_command(command).map(|command| self.group.propose(command));
        async move { decode_reply(&proposal?.await?) }
    }

    /// As [`Group::propose_within`]: for at most `timeout`.
    pub fn propose_within(
        &self,
        command: &M::Command,
        timeout: Duration,
    ) -> impl Future<Output = Result<M::Reply, TypedError>> + Send + use<M> {
        let proposal = encode_command(command).map(|command| self.group.propose_within(command, timeout));
        async move { decode_reply(&proposal?.await?) }
    }

    /// As [`Group::query`].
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
