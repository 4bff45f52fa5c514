//! `--dry-run`: stores one key at a time in a private dataset, to find what the cluster would reject, and how
//! much memory the keys need there.

use anyhow::{Context, Result, anyhow, bail, ensure};
use kvstore_engine::Replay;
use paxos_server::internal::ClientOptions;

use super::{
    info::{Info, Memory},
    inspect,
    report::{Report, printable},
    sink::unix_millis,
    target::{Batch, Target},
};
use crate::{
    cli::lines::print_line,
    resp::{Limits, Parser, is},
    settings::size::Size,
};

pub(super) struct Rehearsal<'a> {
    target: Target<'a>,
    /// `None` if the target did not answer.
    info: Option<Info>,
    dataset: Replay,
    demand: Demand,
}

/// In bytes of `used_memory`.
#[derive(Clone, Copy, Debug, Default)]
struct Demand {
    total: u64,
    without_ttl: u64,
    /// What the target frees because its own keys are overwritten.
    replaced: u64,
}

impl<'a> Rehearsal<'a> {
    pub(super) async fn start(options: &'a ClientOptions) -> Result<Self> {
        let mut target = Target::new(options);
        let info = target.try_info().await.map_err(|error| anyhow!("the target failed: {error}"))?;
        Ok(Self { target, info, dataset: Replay::new(unix_millis()), demand: Demand::default() })
    }

    pub(super) async fn store(&mut self, Batch { database, keys }: Batch) -> Result<()> {
        ensure!(
            database == 0 || self.info.as_ref().is_none_or(|info| info.get("cluster_enabled") != Some("1")),
            "the source uses database {database}, but cluster mode has only database 0"
        );
        let mut names = Vec::new();
        for mut key in keys {
            let Some(name) = execute(&mut self.dataset, &mut key.bytes)? else { continue };
            let bytes = self.dataset.used_memory();
            self.demand.total += bytes;
            self.demand.without_ttl += if key.has_ttl { 0 } else { bytes };
            self.dataset.execute(0, b"DEL", &[&name])?;
            names.push(name);
        }
        if self.memory().is_some_and(|memory| memory.used > 0) {
            let names: Vec<_> = names.iter().map(Vec::as_slice).collect();
            // If the target does not report their size, its keys are assumed to stay.
            self.demand.replaced +=
                inspect::size(&mut self.target, database, &names).await.unwrap_or_default();
        }
        Ok(())
    }

    /// Fails if the keys do not fit into the target.
    pub(super) fn finish(self, report: &mut Report) -> Result<()> {
        print_line!("the keys need {} of memory", Size(self.demand.total));
        if self.info.is_none() {
            report
                .warn("no node in --endpoints answered INFO, so the cluster's memory limit was not checked");
        }
        let Some(memory) = self.memory() else { return Ok(()) };
        let evicted = self.demand.evicted(memory)?;
        if evicted > 0 {
            report
                .warn(format!("the cluster would evict {} of keys to stay within its limit", Size(evicted)));
        }
        Ok(())
    }

    fn memory(&self) -> Option<Memory> {
        self.info.as_ref()?.memory()
    }
}

impl Demand {
    /// The bytes that the target would evict. Fails if eviction cannot free enough.
    fn evicted(self, Memory { used, limit, policy }: Memory) -> Result<u64> {
        let kept = used.saturating_sub(self.replaced);
        let (needed, what) = match policy {
            _ if !policy.evicts() => (kept + self.total, "with the keys that it has, the cluster needs"),
            _ if policy.is_volatile() => (self.without_ttl, "the keys without a TTL need"),
            _ => (0, ""),
        };
        if needed > limit {
            let needed = Size(needed);
            let limit = Size(limit);
            bail!("{what} {needed}, but maxmemory is {limit} and the policy is {policy}; raise maxmemory");
        }
        Ok((kept + self.total).saturating_sub(limit))
    }
}

/// Executes the commands that store one key or library in database 0. Returns the key.
pub(super) fn execute(dataset: &mut Replay, commands: &mut [u8]) -> Result<Option<Vec<u8>>> {
    let mut parser = Parser::new(Limits::NONE);
    parser.parse(commands)?;
    let mut key = None;
    for index in 0..parser.len() {
        let command = parser.command(index, commands);
        // The first command replaces the key, so the key is its first argument.
        if index == 0 && !is(command.get(0), "FUNCTION") {
            key = Some(command.get(1).to_vec());
        }
        dataset.execute(0, command.get(0), &command.from(1).collect::<Vec<_>>()).with_context(
            || match &key {
                Some(key) => format!("the cluster cannot store the key {}", printable(key)),
                None => "the cluster cannot load a function library".to_owned(),
            },
        )?;
    }
    Ok(key)
}

#[cfg(test)]
mod tests {
    use kvstore_engine::eviction::EvictionPolicy::{AllKeysLru, NoEviction, VolatileLru};

    use super::*;

    #[test]
    fn only_keys_that_cannot_be_evicted_have_to_fit() {
        let demand = Demand { total: 80, without_ttl: 50, replaced: 10 };
        for (policy, limit, expected) in [
            (NoEviction, 100, Some(0)),
            (NoEviction, 99, None),
            (VolatileLru, 50, Some(50)),
            (VolatileLru, 49, None),
            (AllKeysLru, 10, Some(90)),
        ] {
            assert_eq!(demand.evicted(Memory { used: 30, limit, policy }).ok(), expected, "{policy} {limit}");
        }
    }
}
