//! The client of a service with typed commands.

#![allow(deprecated)]

use std::{fmt, marker::PhantomData};

use paxos::{
    ProposeError, Read,
    sessions::SessionError,
    typed::{TypedError, decode_reply, encode_command, encode_query},
};
use serde::{Serialize, de::DeserializeOwned};

use super::{Client, ClientConfig, ConnectError};

/// A [`Client`] of a [typed](paxos::typed) service with commands `C`, replies `R`, queries `Q` and answers
/// `A`.
///
/// It names only the message types, so a client program does not depend on the state machine or its database.
#[deprecated(since = "0.2.5", note = "use `connect`, with any type that implements `paxos::typed::Service`")]
pub struct TypedClient<C, R, Q, A> {
    client: Client,
    commands: PhantomData<fn(C) -> R>,
    queries: PhantomData<fn(Q) -> A>,
}

impl<C, R, Q, A> TypedClient<C, R, Q, A> {
    /// See [`Client::connect`].
    pub async fn connect(config: ClientConfig) -> Result<Self, ConnectError> {
        Client::connect(config).await.map(Self::new)
    }

    /// Wraps a client that is already connected.
    pub const fn new(client: Client) -> Self {
        Self { client, commands: PhantomData, queries: PhantomData }
    }

    /// The underlying untyped client.
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// See [`Client::call`].
    pub async fn call(&self, command: &C) -> Result<R, SessionError>
    where
        C: Serialize + DeserializeOwned,
        R: DeserializeOwned,
    {
        let misfit = |error: TypedError| SessionError::Misfit(error.to_string());
        let command = encode_command(command).map_err(misfit)?;
        decode_reply(&self.client.call(command).await?).map_err(|error| match error {
            TypedError::Propose(ProposeError::ReplyLost(_)) => SessionError::ReplyDropped,
            error => misfit(error),
        })
    }

    /// See [`Client::query`].
    pub async fn query(&self, read: Read, query: &Q) -> Result<A, TypedError>
    where
        Q: Serialize,
        A: DeserializeOwned,
    {
        let answer = self.client.query(read, encode_query(query)?).await?;
        decode_reply(&answer).map_err(|error| match error {
            TypedError::Propose(ProposeError::ReplyLost(why)) => {
                TypedError::Malformed(format!("cannot decode the answer: {why}"))
            }
            error => error,
        })
    }
}

impl<C, R, Q, A> Clone for TypedClient<C, R, Q, A> {
    fn clone(&self) -> Self {
        Self::new(self.client.clone())
    }
}

impl<C, R, Q, A> fmt::Debug for TypedClient<C, R, Q, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TypedClient").field(&self.client).finish()
    }
}
