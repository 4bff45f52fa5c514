//! Evicts keys from a target that is a full cache.
//!
//! The target does not evict during an import, because a later command would rebuild a part of an evicted
//! value. The importer deletes keys instead, remembers them, and skips the commands that depend on them.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use kvstore_engine::{DATABASES, op};

use super::commands::Commands;
use crate::{
    cli::import::{info::Memory, inspect, report::printable, target::Target, verify::Expected},
    resp::{is, number},
};

/// The pause after a scan of the whole target has found too few keys to evict.
const RESCAN_DELAY: Duration = Duration::from_secs(1);
/// Keeps the deletions within the size limit of a command.
const MAX_DELETION_BYTES: usize = 4 << 20;

#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// By database, the keys that the target lacks. A key leaves when the source deletes or overwrites it.
    evicted: BTreeMap<u64, HashSet<Vec<u8>>>,
    /// Only keys with a TTL may be evicted.
    is_volatile: bool,
    /// The database and cursor at which the search for victims continues.
    position: (u64, u64),
    exhausted_at: Option<Instant>,
}

impl Cache {
    /// The number of keys that the target lacks.
    pub(super) fn evicted_keys(&self) -> u64 {
        self.lock().evicted.values().map(|keys| keys.len() as u64).sum()
    }

    /// Whether only a comparison can show that no key without a TTL is missing: the source may have removed
    /// the TTL of an evicted key.
    pub(super) fn needs_verification(&self) -> bool {
        let is_volatile = self.lock().is_volatile;
        is_volatile && self.evicted_keys() > 0
    }

    /// Whether a key of the source was evicted, and the policy still allows that.
    pub(super) fn excuses(&self, database: u64, expected: &Expected) -> bool {
        let state = self.lock();
        let has_ttl = expected.fingerprint.is_some_and(|it| it.expires_at.is_some());
        state.is_evicted(database, &expected.key) && (has_ttl || !state.is_volatile)
    }

    /// The deletions that make space for `added` bytes. Victims are taken in the order of their hashes,
    /// because the target knows nothing about their use.
    pub(super) async fn evict(
        &self,
        target: &mut Target<'_>,
        memory: Memory,
        added: u64,
    ) -> Result<Commands> {
        let mut deletions = Commands::default();
        let excess = memory.excess(added);
        if excess == 0 || self.lock().exhausted_at.is_some_and(|at| at.elapsed() < RESCAN_DELAY) {
            return Ok(deletions);
        }
        let mut wanted = excess + memory.margin() / 4;
        let mut finished_databases = 0;
        while deletions.args.len() < MAX_DELETION_BYTES {
            let (database, cursor) = self.lock().position;
            let (next, page) = inspect::scan(target, database, cursor).await?;
            let mut state = self.lock();
            state.is_volatile = memory.policy.is_volatile();
            for stored in page.iter().filter(|stored| stored.has_ttl || !memory.policy.is_volatile()) {
                if wanted > 0 && state.evict(database, &stored.key, &mut deletions) {
                    wanted = wanted.saturating_sub(stored.bytes);
                }
            }
            if wanted == 0 {
                break;
            }
            state.position = ((database + u64::from(next == 0)) % u64::from(DATABASES), next);
            finished_databases += u8::from(next == 0);
            if finished_databases > DATABASES {
                state.exhausted_at = Some(Instant::now());
                break;
            }
        }
        Ok(deletions)
    }

    /// Removes the commands that depend on evicted keys.
    pub(super) fn filter(&self, commands: Commands) -> Result<Commands> {
        let mut state = self.lock();
        let mut kept = Commands::default();
        if state.evicted.is_empty() {
            return Ok(commands);
        }
        commands.for_each(|database, command| state.filter(database, command, &mut kept))?;
        Ok(kept)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn is_evicted(&self, database: u64, key: &[u8]) -> bool {
        self.evicted.get(&database).is_some_and(|keys| keys.contains(key))
    }

    /// Returns false if the key was evicted already.
    fn evict(&mut self, database: u64, key: &[u8], out: &mut Commands) -> bool {
        let is_new = self.evicted.entry(database).or_default().insert(key.to_vec());
        if is_new {
            out.push(database, &[b"DEL", key]);
        }
        is_new
    }

    fn filter(&mut self, database: u64, command: &[&[u8]], out: &mut Commands) -> Result<()> {
        let Some((name, args)) = command.split_first() else { return Ok(()) };
        match (&name.to_ascii_uppercase()[..], args) {
            (b"FLUSHALL", _) => self.evicted.clear(),
            (b"FLUSHDB", _) => _ = self.evicted.remove(&database),
            (b"SWAPDB", [one, other]) => {
                let one = database_number(one);
                let other = database_number(other);
                let swapped = [(other, self.evicted.remove(&one)), (one, self.evicted.remove(&other))];
                self.evicted.extend(swapped.into_iter().filter_map(|(number, keys)| Some((number, keys?))));
            }
            (b"DEL" | b"UNLINK" | b"SET" | b"SETEX" | b"PSETEX" | b"RESTORE", [key, rest @ ..])
                if !rest.iter().skip(1).any(|option| is(option, "KEEPTTL")) =>
            {
                self.evicted.entry(database).or_default().remove(*key);
            }
            _ => {
                let keys = keys_of(database, command);
                if keys.iter().any(|(database, key)| self.is_evicted(*database, key)) {
                    // The command's other keys would have wrong values, so they are evicted too.
                    for (database, key) in keys {
                        let is_new = self.evict(database, key, out);
                        ensure!(
                            !(is_new && self.is_volatile),
                            "'{}' combines {} with a key that was evicted; raise the cluster's maxmemory",
                            printable(name),
                            printable(key)
                        );
                    }
                    return Ok(());
                }
            }
        }
        out.push(database, command);
        Ok(())
    }
}

/// The source has accepted the number.
fn database_number(text: &[u8]) -> u64 {
    number::integer(text).unwrap_or_default().unsigned_abs()
}

/// The keys that a command names, each with its database. The target rejects an unknown command.
fn keys_of<'a>(database: u64, command: &[&'a [u8]]) -> Vec<(u64, &'a [u8])> {
    let word = |at: usize| command.get(at).copied().unwrap_or_default();
    if is(word(0), "MOVE") {
        return vec![(database, word(1)), (database_number(word(2)), word(1))];
    }
    if is(word(0), "COPY") {
        let option = (3..command.len()).find(|at| is(word(*at), "DB"));
        return vec![
            (database, word(1)),
            (option.map_or(database, |at| database_number(word(at + 1))), word(2)),
        ];
    }
    let Some(operation) = op::named(word(0)) else { return Vec::new() };
    operation.command.keys.positions(command.len(), word).map(|at| (database, word(at))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Filters commands for database 0, from which `gone` was evicted. The result names their databases.
    fn filter(is_volatile: bool, commands: &str) -> Result<String> {
        let cache = Cache(State { is_volatile, ..State::default() }.into());
        cache.lock().evict(0, b"gone", &mut Commands::default());
        let mut batch = Commands::default();
        let mut kept = Vec::new();
        for command in commands.split("; ") {
            batch.push(0, &command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        }
        cache.filter(batch)?.for_each(|database, command| {
            kept.push(format!("{database} {}", command.join(&b' ').escape_ascii()));
            Ok(())
        })?;
        Ok(kept.join("; "))
    }

    #[test]
    fn an_evicted_key_stays_absent_until_the_source_replaces_it() {
        for (commands, expected) in [
            ("INCR gone; SET gone 1 KEEPTTL; INCR other", "0 INCR other"),
            ("SET gone 1; INCR gone", "0 SET gone 1; 0 INCR gone"),
            ("DEL gone; RPUSH gone a", "0 DEL gone; 0 RPUSH gone a"),
            ("FLUSHDB; INCR gone", "0 FLUSHDB; 0 INCR gone"),
            ("SWAPDB 0 1; INCR gone; SWAPDB 1 0; INCR gone", "0 SWAPDB 0 1; 0 INCR gone; 0 SWAPDB 1 0"),
            ("RENAME gone new; INCR new", "0 DEL new"),
            ("COPY gone copy DB 3; MOVE gone 2", "3 DEL copy; 2 DEL gone"),
        ] {
            assert_eq!(filter(false, commands).unwrap(), expected);
        }
    }

    #[test]
    fn a_volatile_policy_never_evicts_a_key_as_a_side_effect() {
        assert_eq!(filter(true, "INCR gone").unwrap(), "");
        assert!(filter(true, "LMOVE gone queue LEFT LEFT").is_err());
    }
}
