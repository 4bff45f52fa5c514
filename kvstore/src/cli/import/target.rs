//! Where keys are stored.

use std::{
    collections::BTreeMap,
    iter,
    time::{Duration, Instant},
};

use bytes::BytesMut;

use super::super::{ClientOptions, Failure};
use crate::{
    client::{Client, beside},
    resp::Value,
};

/// The pause before a batch is sent again that came at a bad moment.
const PAUSE: Duration = Duration::from_millis(200);
/// The codes of errors that pass.
const PASSING: [&str; 6] = ["LOADING", "CLUSTERDOWN", "UNAVAILABLE", "UNKNOWN", "BUSY", "TRYAGAIN"];

/// Keys of one database that are sent together.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) database: u64,
    pub(super) keys: Vec<KeyCommands>,
}

/// The commands that store one key, from its beginning: they may be carried out twice.
#[derive(Debug)]
pub(super) struct KeyCommands {
    pub(super) commands: BytesMut,
    pub(super) count: usize,
}

/// Why a batch is not stored as a whole.
enum Setback {
    Passing(String),
    Final(String),
}

/// The first endpoint that takes keys, the next one when it is gone, or the node that it names.
pub(super) struct Target<'a> {
    options: &'a ClientOptions,
    client: Option<Client>,
    next: usize,
    /// The address that the last node has named.
    redirected: Option<String>,
}

impl<'a> Target<'a> {
    pub(super) const fn new(options: &'a ClientOptions) -> Self {
        Self { options, client: None, next: 0, redirected: None }
    }

    /// Stores a batch, again if it came at a bad moment, within the timeout.
    pub(super) async fn store(&mut self, mut batch: Batch) -> Result<(), Failure> {
        let deadline = Instant::now() + self.options.timeout;
        loop {
            let before = batch.keys.len();
            match self.attempt(&mut batch).await {
                Ok(()) => return Ok(()),
                Err(Setback::Passing(_)) if batch.keys.len() < before => {}
                Err(Setback::Passing(_)) if Instant::now() + PAUSE <= deadline => {
                    tokio::time::sleep(PAUSE).await;
                }
                Err(Setback::Passing(why) | Setback::Final(why)) => {
                    return Err(Failure::error(format!(
                        "the import stopped: {why}; what came before that is stored"
                    )));
                }
            }
        }
    }

    async fn connect(&mut self) -> Result<Client, Setback> {
        let endpoint = self.options.endpoints.iter().cycle().nth(self.next);
        let endpoint =
            endpoint.ok_or_else(|| Setback::Final("there is no endpoint to store keys at".into()))?;
        let address =
            self.redirected.take().map_or_else(|| endpoint.clone(), |other| beside(endpoint, &other));
        self.next += 1;
        Client::connect(&address, self.options.timeout)
            .await
            .map_err(|error| Setback::Passing(error.to_string()))
    }

    /// If some keys belong to other nodes, only these are left in the batch.
    async fn attempt(&mut self, batch: &mut Batch) -> Result<(), Setback> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => self.connect().await?,
        };
        // Alone, since keys must not go to another database if it is refused.
        let selected = client.call(&[b"SELECT", batch.database.to_string().as_bytes()]).await;
        if let Value::Error(error) = selected.map_err(|error| Setback::Passing(error.to_string()))? {
            return Err(setback(error));
        }
        let bytes = batch.keys.iter().map(|key| &key.commands[..]).collect::<Vec<_>>().concat();
        let mut owners = batch.keys.iter().enumerate().flat_map(|(at, key)| iter::repeat_n(at, key.count));
        let (mut moved, mut refused) = (BTreeMap::new(), None);
        let exchanged =
            client.exchange(&bytes, owners.clone().count(), |reply| match (owners.next(), reply) {
                (Some(at), Value::Error(error)) if error.starts_with("MOVED") => _ = moved.insert(at, error),
                (_, Value::Error(error)) => _ = refused.get_or_insert(error),
                _ => {}
            });
        exchanged.await.map_err(|error| Setback::Passing(error.to_string()))?;
        if let Some(error) = refused {
            return Err(setback(error));
        }
        let mut places = 0..;
        batch.keys.retain(|_| places.next().is_some_and(|at| moved.contains_key(&at)));
        let Some(error) = moved.into_values().next() else {
            self.client = Some(client);
            return Ok(());
        };
        self.redirected = error.split(' ').nth(2).map(str::to_owned);
        Err(Setback::Passing(error))
    }
}

fn setback(error: String) -> Setback {
    if PASSING.iter().any(|code| error.starts_with(code)) {
        Setback::Passing(error)
    } else {
        Setback::Final(error)
    }
}
