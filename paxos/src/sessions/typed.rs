//! A client of a typed machine with sessions.

use std::marker::PhantomData;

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

    /// As [`SessionClient::call`]. A command that is refused or not understood is a [`Misfit`](SessionError::Misfit): it
    /// changed nothing. A reply that cannot be read is [lost](SessionError::ReplyDropped).
    pub async fn call(&self, command: &M::Command) -> Result<M::Reply, SessionError> {
        let misfit = |error: TypedError| SessionError::Misfit(std::format!("{error}"));
        let command = encode_command(command).map_err(misfit)?;
        let reply = self.client.call(command).await?;
        decode_reply(&reply).map_err(|error| match error {
            TypedError::Propose(ProposeError::ReplyLost(_)) => SessionError::ReplyDropped,
            error => misfit(error),
        })
    }
}
