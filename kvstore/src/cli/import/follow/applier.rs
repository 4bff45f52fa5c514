//! Sends batches to the target with `KV.IMPORT`, one at a time.

use std::{convert::Infallible, time::Duration};

use anyhow::{Context, Result, anyhow};
use bytes::BytesMut;
use tokio::{sync::mpsc, time::MissedTickBehavior};

use super::{
    decoder::{Commands, Step},
    event::Event,
};
use crate::{
    cli::{import::target::Target, options::ClientOptions},
    resp::write,
};

/// How often the import's lease is renewed in all groups, including those that receive no commands.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);

pub(super) struct Applier<'a> {
    target: Target<'a>,
    id: String,
    /// The sequence number of the next command.
    sequence: u64,
}

impl<'a> Applier<'a> {
    pub(super) fn new(options: &'a ClientOptions) -> Self {
        Self { target: Target::new(options), id: fastrand::i64(0..).to_string(), sequence: 0 }
    }

    pub(super) async fn begin(&mut self) -> Result<()> {
        self.call("BEGIN").await.context("the target is not ready")
    }

    /// Renews the lease. Fails if the target has ended this import.
    pub(super) async fn renew(&mut self) -> Result<()> {
        self.apply(&Commands::default()).await
    }

    pub(super) async fn end(&mut self) -> Result<()> {
        self.call("END").await.context("the target has not resumed expiry, but will within 10 minutes")
    }

    /// Applies `steps` until an error occurs.
    pub(super) async fn run(
        &mut self,
        steps: &mut mpsc::Receiver<(usize, Step)>,
        events: &mpsc::Sender<(usize, Event)>,
    ) -> Result<Infallible> {
        let mut renewals = tokio::time::interval(RENEWAL_INTERVAL);
        renewals.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = renewals.tick() => self.renew().await?,
                Some((shard, step)) = steps.recv() => match step {
                    Step::Function(command) => self.apply_function(&command).await?,
                    Step::Commands(commands) => {
                        if commands.count > 0 {
                            self.apply(&commands).await?;
                        }
                        let _ = events.send((shard, Event::Applied(commands.progress))).await;
                    }
                },
            }
        }
    }

    async fn apply(&mut self, commands: &Commands) -> Result<()> {
        let mut request = BytesMut::new();
        let head = ["KV.IMPORT", "APPLY", &self.id, &self.sequence.to_string()];
        write::array(&mut request, head.len() + commands.arg_count);
        head.iter().for_each(|word| write::bulk(&mut request, word.as_bytes()));
        request.extend_from_slice(&commands.args);
        let outcome = self.target.call(&request).await;
        outcome.map_err(|error| anyhow!("the target cannot apply a change: {error}"))?;
        self.sequence += commands.count;
        Ok(())
    }

    async fn apply_function(&mut self, command: &[u8]) -> Result<()> {
        match self.target.call(command).await {
            // An earlier attempt or another shard has deleted the library.
            Err(error) if error.contains("Library not found") => Ok(()),
            outcome => {
                outcome.map_err(|error| anyhow!("the target cannot apply a FUNCTION command: {error}"))
            }
        }
    }

    async fn call(&mut self, subcommand: &str) -> Result<()> {
        let mut request = BytesMut::new();
        write::command(&mut request, &[b"KV.IMPORT", subcommand.as_bytes(), self.id.as_bytes()]);
        self.target.call(&request).await.map_err(|error| {
            if error.starts_with("ERR unknown command") {
                anyhow!("it does not know KV.IMPORT; --follow needs kvstore 0.2.1 or later on all nodes")
            } else {
                anyhow!(error)
            }
        })
    }
}
