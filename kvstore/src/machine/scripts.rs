//! The texts of scripts that clients have sent, by which they can run them again without sending them.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use super::{Refused, digest};
use crate::lua::{Script, sha1};

/// How many bytes the texts may have together.
const MAX_BYTES: usize = 16 << 20;
/// How many there may be.
const MAX_SCRIPTS: usize = 4_096;

/// The SHA-1 of a text, in lower case.
type Sha = [u8; 40];

/// A SHA-1 as clients write it, in any case.
fn named(sha: &[u8]) -> Option<Sha> {
    let mut sha = Sha::try_from(sha).ok()?;
    sha.make_ascii_lowercase();
    Some(sha)
}

#[derive(Clone, Debug)]
struct Kept {
    text: Arc<[u8]>,
    /// The revision at which a command of the log has last loaded or run it.
    used: u64,
    /// Made of the text when somebody runs it.
    script: OnceLock<Script>,
}

/// The scripts that a group keeps. They belong to its state: what `EVALSHA` finds must be the same on every replica. For
/// a new one those go that were not used for the longest time.
#[derive(Clone, Debug, Default)]
pub(super) struct Scripts {
    kept: Arc<BTreeMap<Sha, Kept>>,
    bytes: usize,
}

impl Scripts {
    /// The script with this SHA-1.
    pub(super) fn get(&self, sha: &[u8]) -> Option<Result<Script, Refused>> {
        let kept = self.kept.get(&named(sha)?)?;
        if let Some(script) = kept.script.get() {
            return Some(Ok(script.clone()));
        }
        let script = Script::compile(&kept.text).map_err(|error| Refused(error.to_string()));
        Some(script.inspect(|script| drop(kept.script.set(script.clone()))))
    }

    /// Notes that a command of the log uses the script with this SHA-1, if it is here.
    pub(super) fn note_use(&mut self, sha: &[u8], revision: u64) {
        if let Some(sha) = named(sha).filter(|sha| self.kept.contains_key(sha))
            && let Some(kept) = Arc::make_mut(&mut self.kept).get_mut(&sha)
        {
            kept.used = revision;
        }
    }

    /// Keeps a text that was last used at this revision, and what was made of it already.
    pub(super) fn add(&mut self, text: &[u8], used: u64, script: Option<&Script>) {
        let Some(sha) = named(sha1::hex(text).as_bytes()) else {
            return;
        };
        let all = Arc::make_mut(&mut self.kept);
        self.bytes += text.len();
        while self.bytes > MAX_BYTES || all.len() >= MAX_SCRIPTS {
            let oldest = all.iter().min_by_key(|(sha, kept)| (kept.used, **sha)).map(|(sha, _)| *sha);
            let Some(oldest) = oldest.and_then(|sha| all.remove(&sha)) else {
                break;
            };
            self.bytes -= oldest.text.len();
        }
        let script = script.cloned().map_or_else(OnceLock::new, OnceLock::from);
        all.insert(sha, Kept { text: text.into(), used, script });
    }

    /// Forgets all.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// How many there are.
    pub(super) fn len(&self) -> usize {
        self.kept.len()
    }

    /// All texts, each with the revision at which it was last used.
    pub(super) fn texts(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.kept.values().map(|kept| (kept.used, &*kept.text))
    }

    /// Tells apart what is kept, and the order in which it will go.
    pub(super) fn digest(&self) -> u64 {
        let digest =
            |(sha, kept): (&Sha, &Kept)| digest::record_digest(digest::key_hash(sha), b"", kept.used);
        self.kept.iter().map(digest).fold(0, u64::wrapping_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_not_used_for_the_longest_time_goes_first() {
        let mut scripts = Scripts::default();
        let texts: Vec<_> =
            (0..40).map(|number| format!("return {number} --{}", "x".repeat(500_000)).into_bytes()).collect();
        let hashes: Vec<_> = texts.iter().map(|text| sha1::hex(text).to_uppercase()).collect();
        for (text, used) in texts[..20].iter().zip(0..) {
            scripts.add(text, used, None);
        }
        assert_eq!(scripts.len(), 20);
        scripts.note_use(hashes[0].as_bytes(), 20);
        for (text, used) in texts[20..].iter().zip(21..) {
            scripts.add(text, used, None);
        }
        assert!(scripts.get(hashes[0].as_bytes()).is_some_and(|script| script.is_ok()), "it was used again");
        assert!(scripts.get(hashes[1].as_bytes()).is_none());
        assert!(scripts.bytes <= MAX_BYTES && scripts.len() == 33, "{} {}", scripts.bytes, scripts.len());

        let mut restored = Scripts::default();
        for (used, text) in scripts.texts() {
            restored.add(text, used, None);
        }
        assert_eq!((restored.digest(), restored.bytes), (scripts.digest(), scripts.bytes));
        restored.note_use(hashes[0].as_bytes(), 99);
        assert_ne!(restored.digest(), scripts.digest(), "it will go later");
    }
}
