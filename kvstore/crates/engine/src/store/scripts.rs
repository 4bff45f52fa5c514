//! The script cache, from which `EVALSHA` runs scripts.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use kvstore_lua::{Script, sha1};

use super::digest;
use crate::spec::{Behavior, ClusterVersion, CommandError};

/// The maximum total size of the sources.
const MAX_BYTES: usize = 16 << 20;

/// The maximum number of scripts.
const MAX_SCRIPTS: usize = 4_096;

/// The SHA-1 of a source in lowercase hexadecimal.
type Sha = [u8; 40];

/// Parses a SHA-1 in upper or lower case.
fn parse_sha(sha: &[u8]) -> Option<Sha> {
    let mut sha = Sha::try_from(sha).ok()?;
    sha.make_ascii_lowercase();
    Some(sha)
}

#[derive(Clone, Debug)]
struct Cached {
    source: Arc<[u8]>,
    /// The revision at which a log entry last loaded or ran it.
    used: u64,
    /// Compiled on first use.
    script: OnceLock<Script>,
}

/// The cached scripts of a group. They are replicated, because `EVALSHA` must find the same scripts on every
/// replica. The least recently used ones are evicted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scripts {
    cached: Arc<BTreeMap<Sha, Cached>>,
    bytes: usize,
}

impl Scripts {
    /// The script with this SHA-1.
    pub(crate) fn get(&self, sha: &[u8]) -> Option<Result<Script, CommandError>> {
        let cached = self.cached.get(&parse_sha(sha)?)?;
        if let Some(script) = cached.script.get() {
            return Some(Ok(script.clone()));
        }
        // The source may have been cached at any cluster version. The oldest or the newest dialect accepts it.
        let compile = |version| Script::compile_as(&cached.source, Behavior::at(version).script_dialect);
        let script = compile(ClusterVersion::FIRST)
            .or_else(|_| compile(ClusterVersion::NEWEST))
            .map_err(|error| CommandError::Verbatim(error.to_string()));
        Some(script.inspect(|script| drop(cached.script.set(script.clone()))))
    }

    /// The source of the script with this SHA-1.
    pub(crate) fn source(&self, sha: &[u8]) -> Option<&[u8]> {
        Some(&self.cached.get(&parse_sha(sha)?)?.source)
    }

    /// Records a use of the script with this SHA-1, if it is cached.
    pub(crate) fn touch(&mut self, sha: &[u8], revision: u64) {
        if let Some(sha) = parse_sha(sha).filter(|sha| self.cached.contains_key(sha))
            && let Some(cached) = Arc::make_mut(&mut self.cached).get_mut(&sha)
        {
            cached.used = revision;
        }
    }

    /// Caches a source that was last used at the revision `used`, with its compiled form if available.
    pub(crate) fn add(&mut self, source: &[u8], used: u64, script: Option<&Script>) {
        let Some(sha) = parse_sha(sha1::hex(source).as_bytes()) else {
            return;
        };
        let all = Arc::make_mut(&mut self.cached);
        self.bytes += source.len();
        while self.bytes > MAX_BYTES || all.len() >= MAX_SCRIPTS {
            let oldest = all.iter().min_by_key(|(sha, cached)| (cached.used, **sha)).map(|(sha, _)| *sha);
            let Some(oldest) = oldest.and_then(|sha| all.remove(&sha)) else {
                break;
            };
            self.bytes -= oldest.source.len();
        }
        let script = script.cloned().map_or_else(OnceLock::new, OnceLock::from);
        all.insert(sha, Cached { source: source.into(), used, script });
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn len(&self) -> usize {
        self.cached.len()
    }

    /// Each source with the revision of its last use.
    pub(crate) fn sources(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.cached.values().map(|cached| (cached.used, &*cached.source))
    }

    /// Whether each source still has its SHA-1.
    pub(crate) fn is_intact(&self) -> bool {
        self.cached.iter().all(|(sha, cached)| sha1::hex(&cached.source).as_bytes() == sha)
    }

    /// A hash of the scripts and their eviction order.
    pub(crate) fn digest(&self) -> u64 {
        let digest =
            |(sha, cached): (&Sha, &Cached)| digest::record_digest(digest::key_hash(sha), b"", cached.used);
        self.cached.iter().map(digest).fold(0, u64::wrapping_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn the_least_recently_used_script_is_evicted_first() {
        let mut scripts = Scripts::default();
        let sources: Vec<_> =
            (0..40).map(|number| format!("return {number} --{}", "x".repeat(500_000)).into_bytes()).collect();
        let hashes: Vec<_> = sources.iter().map(|source| sha1::hex(source).to_uppercase()).collect();
        for (source, used) in sources[..20].iter().zip(0..) {
            scripts.add(source, used, None);
        }
        assert_eq!(scripts.len(), 20);
        scripts.touch(hashes[0].as_bytes(), 20);
        for (source, used) in sources[20..].iter().zip(21..) {
            scripts.add(source, used, None);
        }
        assert!(
            scripts.get(hashes[0].as_bytes()).is_some_and(|script| script.is_ok()),
            "it was used recently"
        );
        assert!(scripts.get(hashes[1].as_bytes()).is_none());
        assert!(scripts.bytes <= MAX_BYTES && scripts.len() == 33, "{} {}", scripts.bytes, scripts.len());

        let mut restored = Scripts::default();
        for (used, source) in scripts.sources() {
            restored.add(source, used, None);
        }
        assert_eq!((restored.digest(), restored.bytes), (scripts.digest(), scripts.bytes));
        restored.touch(hashes[0].as_bytes(), 99);
        assert_ne!(restored.digest(), scripts.digest(), "the eviction order has changed");
    }
}
