//! The connection to the cluster.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use bytes::BytesMut;
use paxos_server::{Failure, internal::ClientOptions};

use super::info::Info;
use crate::{
    net::{CallError, Client, ClientError, ErrorCode, explain, with_host},
    program::Result,
    resp::{Value, write},
};

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long [`Target::call`] waits for one node, so that a node that hangs does not use up `--timeout`.
const MAX_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// Keys of one database that are sent in one pipeline.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) database: u64,
    pub(super) keys: Vec<KeyCommands>,
}

/// The commands that store one key. They start by replacing it, so the sequence is idempotent.
#[derive(Debug)]
pub(super) struct KeyCommands {
    pub(super) bytes: BytesMut,
    pub(super) count: usize,
    pub(super) has_ttl: bool,
    /// The hash slot of the key.
    pub(super) slot: u16,
    /// The first command does nothing if the key exists, and its reply shows that.
    pub(super) is_conditional: bool,
}

/// Why a batch was not stored completely.
enum StoreError {
    Transient(String),
    Permanent(String),
}

impl StoreError {
    fn from_reply(error: String) -> Self {
        if matches!(ErrorCode::of(&error), ErrorCode::Unavailable | ErrorCode::Transient) {
            Self::Transient(error)
        } else {
            Self::Permanent(explain(&CallError::Reply(error)))
        }
    }
}

impl From<ClientError> for StoreError {
    fn from(error: ClientError) -> Self {
        let is_permanent = error.code() == Some(ErrorCode::WrongPass);
        let text = explain(&error.into());
        if is_permanent { Self::Permanent(text) } else { Self::Transient(text) }
    }
}

/// A connection to the cluster that fails over between endpoints and follows `MOVED`.
pub(super) struct Target<'a> {
    options: &'a ClientOptions,
    client: Option<Client>,
    /// How long [`call`](Self::call) waits for one node.
    call_timeout: Duration,
    next_endpoint: usize,
    /// The address in the last `MOVED` reply.
    redirect: Option<String>,
    /// The conditional keys that already existed.
    pub(super) kept: u64,
}

impl<'a> Target<'a> {
    pub(super) fn new(options: &'a ClientOptions) -> Self {
        let call_timeout = options.timeout.min(MAX_ATTEMPT_TIMEOUT);
        Self { options, client: None, call_timeout, next_endpoint: 0, redirect: None, kept: 0 }
    }

    /// For commands that read whole values, and may need all of `--timeout`.
    pub(super) fn for_slow_calls(options: &'a ClientOptions) -> Self {
        Self { call_timeout: options.timeout, ..Self::new(options) }
    }

    /// Stores a batch, retrying transient errors until the timeout.
    pub(super) async fn store(&mut self, mut batch: Batch) -> Result<()> {
        let deadline = Instant::now() + self.options.timeout;
        loop {
            let before = batch.keys.len();
            match self.attempt(&mut batch).await {
                Ok(()) => return Ok(()),
                Err(StoreError::Transient(_)) if batch.keys.len() < before => {}
                Err(StoreError::Transient(_)) if Instant::now() + RETRY_DELAY <= deadline => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(StoreError::Transient(error) | StoreError::Permanent(error)) => {
                    return Err(Failure::error(format!(
                        "the import is incomplete: cannot write to database {} of the target: {error}",
                        batch.database
                    )));
                }
            }
        }
    }

    /// Executes one idempotent command that any node accepts, retrying transient errors until the timeout.
    pub(super) async fn call(&mut self, command: &[u8]) -> Result<Value, String> {
        let deadline = Instant::now() + self.options.timeout;
        loop {
            match self.attempt_call(command).await {
                Ok(reply) => return Ok(reply),
                Err(StoreError::Transient(_)) if Instant::now() + RETRY_DELAY <= deadline => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Err(StoreError::Transient(error) | StoreError::Permanent(error)) => return Err(error),
            }
        }
    }

    /// Like [`call`](Self::call), for a command that is not encoded yet.
    pub(super) async fn ask(&mut self, command: &[&[u8]]) -> Result<Value, String> {
        self.call(&encode(command)).await
    }

    /// Like [`ask`](Self::ask), but tries each endpoint only once. `None` if no node is available.
    pub(super) async fn try_ask(&mut self, command: &[&[u8]]) -> Result<Option<Value>, String> {
        for _ in &self.options.endpoints {
            match self.attempt_call(&encode(command)).await {
                Ok(reply) => return Ok(Some(reply)),
                Err(StoreError::Transient(_)) => {}
                Err(StoreError::Permanent(error)) => return Err(error),
            }
        }
        Ok(None)
    }

    /// The reply to `INFO`; `None` if no node is available, or the user may not run the command.
    pub(super) async fn try_info(&mut self) -> Result<Option<Info>, String> {
        match self.try_ask(&[b"INFO"]).await {
            Err(error) if ErrorCode::of(&error) == ErrorCode::NoPerm => Ok(None),
            reply => Ok(reply?.map(|reply| Info::parse(&reply.to_text()))),
        }
    }

    async fn attempt_call(&mut self, command: &[u8]) -> Result<Value, StoreError> {
        let mut client = self.take_client(self.call_timeout).await?;
        let mut reply = Value::Null;
        client.exchange(command, 1, |value| reply = value).await?;
        if let Value::Error(error) = reply {
            return Err(StoreError::from_reply(error));
        }
        self.client = Some(client);
        Ok(reply)
    }

    /// The open connection, or a new one to the next endpoint. The caller puts it back only after a success.
    async fn take_client(&mut self, timeout: Duration) -> Result<Client, StoreError> {
        if let Some(client) = self.client.take() {
            return Ok(client);
        }
        let endpoint = self.options.endpoints.iter().cycle().nth(self.next_endpoint);
        let endpoint = endpoint.ok_or_else(|| StoreError::Permanent("--endpoints is empty".into()))?;
        let address =
            self.redirect.take().map_or_else(|| endpoint.clone(), |other| with_host(endpoint, &other));
        self.next_endpoint += 1;
        Ok(Client::connect(&address, timeout).await?)
    }

    /// Sends the batch once. After `MOVED` replies, only the redirected keys remain in it.
    async fn attempt(&mut self, batch: &mut Batch) -> Result<(), StoreError> {
        let mut client = self.take_client(self.options.timeout).await?;
        // Not pipelined: if `SELECT` fails, the keys must not go to another database.
        if let Value::Error(error) = client.call(&[b"SELECT", batch.database.to_string().as_bytes()]).await? {
            return Err(StoreError::from_reply(error));
        }
        let bytes = batch.keys.iter().map(|key| &key.bytes[..]).collect::<Vec<_>>().concat();
        let replies = |(index, key): (usize, &KeyCommands)| {
            let is_conditional = key.is_conditional;
            (0..key.count).map(move |reply| (index, is_conditional && reply == 0))
        };
        let mut key_of_reply = batch.keys.iter().enumerate().flat_map(replies);
        let mut moved = BTreeMap::new();
        let mut first_error = None;
        let mut kept = 0;
        let exchange = client.exchange(&bytes, key_of_reply.clone().count(), |reply| {
            match (key_of_reply.next(), reply) {
                (Some((index, _)), Value::Error(error)) if ErrorCode::of(&error) == ErrorCode::Moved => {
                    moved.insert(index, error);
                }
                (Some((_, true)), Value::Null | Value::Integer(0)) => kept += 1,
                // The library exists; or the temporary key has expired, or was renamed by an earlier attempt.
                (Some((_, true)), Value::Error(error))
                    if error.ends_with("already exists") || error.ends_with("no such key") => {}
                (_, Value::Error(error)) => _ = first_error.get_or_insert(error),
                _ => {}
            }
        });
        exchange.await?;
        if let Some(error) = first_error {
            return Err(StoreError::from_reply(error));
        }
        self.kept += kept;
        let mut indexes = 0..;
        batch.keys.retain(|_| indexes.next().is_some_and(|index| moved.contains_key(&index)));
        let Some(error) = moved.into_values().next() else {
            self.client = Some(client);
            return Ok(());
        };
        self.redirect = error.split(' ').nth(2).map(str::to_owned);
        Err(StoreError::Transient(error))
    }
}

fn encode(command: &[&[u8]]) -> BytesMut {
    let mut bytes = BytesMut::new();
    write::command(&mut bytes, command);
    bytes
}
