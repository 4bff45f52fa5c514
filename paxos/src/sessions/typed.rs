//! A client of a typed machine with sessions.

#![allow(deprecated)]

use std::marker::PhantomData;

use serde::{Serialize, de::DeserializeOwned};

use super::{
    client::{ClientOptions, SessionClient, SessionError},
    proposer::Proposer,
};
use crate::{
    error::ProposeError,
    typed::{Service, TypedError, decode_reply, encode_command},
};

/// A [`SessionClient`] of a group that runs the [`Service`] `M` inside [`Sessions`](super::Sessions).
#[derive(Debug)]
#[deprecated(since = "0.2.5", note = "use `paxos::service::Handle`, or `SessionClient::call_typed`")]
pub struct TypedSessionClient<M, P> {
    client: SessionClient<P>,
    machine: PhantomData<fn(M)>,
}

impl<M, P> Clone for TypedSessionClient<M, P> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), machine: PhantomData }
    }
}

impl<M: Service, P: Proposer> TypedSessionClient<M, P> {
    /// As [`SessionClient::new`].
    pub fn new(proposers: impl IntoIterator<Item = P>, options: ClientOptions) -> Self {
        Self { client: SessionClient::new(proposers, options), machine: PhantomData }
    }

    /// The untyped client.
    pub const fn client(&self) -> &SessionClient<P> {
        &self.client
    }

    /// See [`SessionClient::call_typed`].
    pub async fn call(&self, command: &M::Command) -> Result<M::Reply, SessionError> {
        self.client.call_typed(command).await
    }
}

impl<P: Proposer> SessionClient<P> {
    /// Like [`call`](Self::call), for any machine with [typed](crate::typed) commands and replies.
    ///
    /// # Errors
    ///
    /// A command that cannot be encoded, or that the machine cannot decode, changes nothing and fails with
    /// [`Misfit`](SessionError::Misfit). A reply that cannot be decoded fails with
    /// [`ReplyDropped`](SessionError::ReplyDropped).
    pub async fn call_typed<C, R>(&self, command: &C) -> Result<R, SessionError>
    where
        C: Serialize + DeserializeOwned,
        R: DeserializeOwned,
    {
        let misfit = |error: TypedError| SessionError::Misfit(std::format!("{error}"));
        let command = encode_command(command).map_err(misfit)?;
        let reply = self.call(command).await?;
        decode_reply(&reply).map_err(|error| match error {
            TypedError::Propose(ProposeError::ReplyLost(_)) => SessionError::ReplyDropped,
            error => misfit(error),
        })
    }
}
