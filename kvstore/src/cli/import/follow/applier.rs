//! Sends batches to the target with `KV.IMPORT`, one at a time.

use std::{convert::Infallible, time::Duration};

use anyhow::{Context, Result, anyhow};
use paxos_server::internal::ClientOptions;
use tokio::{sync::mpsc, time::MissedTickBehavior};

use super::{cache::Cache, commands::Commands, decoder::Step, event::Event};
use crate::cli::import::{
    info::{Info, Memory},
    target::Target,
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
        let ended = self.call("END").await;
        ended.context("the target has not resumed writes and expiry, but will within 10 minutes")
    }

    /// Applies `steps` until an error occurs.
    pub(super) async fn run(
        &mut self,
        steps: &mut mpsc::Receiver<(usize, Step)>,
        events: &mpsc::Sender<(usize, Event)>,
        cache: &Cache,
    ) -> Result<Infallible> {
        let mut renewals = tokio::time::interval(RENEWAL_INTERVAL);
        renewals.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut memory = None;
        loop {
            tokio::select! {
                biased;
                _ = renewals.tick() => {
                    self.renew().await?;
                    memory = self.cache_memory().await?.or(memory);
                }
                Some((shard, step)) = steps.recv() => match step {
                    Step::Function(command) => self.apply_function(&command).await?,
                    Step::Commands(commands) => {
                        match memory {
                            _ if commands.count == 0 => {}
                            Some(memory) => self.apply_to_cache(&commands, cache, memory).await?,
                            None => self.apply(&commands).await?,
                        }
                        let _ = events.send((shard, Event::Applied(commands.progress))).await;
                    }
                },
            }
        }
    }

    /// The target's memory, if it has a limit and a policy that evicts.
    async fn cache_memory(&mut self) -> Result<Option<Memory>> {
        let reply = self.target.ask(&[b"INFO", b"memory"]).await;
        let reply = reply.map_err(|error| anyhow!("the target failed: {error}"))?;
        Ok(Info::parse(&reply.to_text()).memory().filter(|memory| memory.policy.evicts()))
    }

    /// Applies `commands` in portions that are small compared with the limit, and evicts keys before each.
    async fn apply_to_cache(&mut self, commands: &Commands, cache: &Cache, memory: Memory) -> Result<()> {
        for portion in commands.split(memory.margin() / 2)? {
            if let Some(memory) = self.cache_memory().await? {
                let deletions = cache.evict(&mut self.target, memory, portion.memory_estimate()).await?;
                if deletions.count > 0 {
                    self.apply(&deletions).await?;
                }
            }
            self.apply(&cache.filter(portion)?).await?;
        }
        Ok(())
    }

    async fn apply(&mut self, commands: &Commands) -> Result<()> {
        let request = commands.encode(&["KV.IMPORT", "APPLY", &self.id, &self.sequence.to_string()]);
        let outcome = self.target.call(&request).await;
        outcome.map_err(|error| anyhow!("the target cannot apply a change: {error}"))?;
        self.sequence += commands.count;
        Ok(())
    }

    async fn apply_function(&mut self, command: &[u8]) -> Result<()> {
        match self.target.call(command).await {
            // An earlier attempt or another shard has deleted the library.
            Err(error) if error.contains("Library not found") => Ok(()),
            outcome => outcome
                .map(drop)
                .map_err(|error| anyhow!("the target cannot apply a FUNCTION command: {error}")),
        }
    }

    async fn call(&mut self, subcommand: &str) -> Result<()> {
        let reply = self.target.ask(&["KV.IMPORT", subcommand, &self.id].map(str::as_bytes)).await;
        reply.map(drop).map_err(|error| {
            if error.starts_with("ERR unknown command") {
                anyhow!("the target must be kvstore 0.2.6 or later: {error}")
            } else {
                anyhow!(error)
            }
        })
    }
}
