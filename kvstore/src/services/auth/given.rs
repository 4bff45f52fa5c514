//! Gives the default user the password that a node was started with, once per change of that password.
//!
//! A file in the data directory has the hash of the password of the node's last start. A different one is added to the
//! default user, and all others are removed once every member has been restarted. Without that file nothing is
//! known to have changed, so a new disk or an upgrade cannot bring back a password that `CONFIG SET` has removed.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::replication::Auth;
use crate::{net::Secret, platform::Platform, services::acl::hexadecimal_hash};

const FILE: &str = "last-password";
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The contents of [`FILE`]. Passwords are hashed as in `ACL LIST`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    password: Option<String>,
    /// The node has had another password, and the default user may still have others than this one.
    is_replacing: bool,
}

impl Record {
    /// The record after a start with `password`, and whether the default user must get that password first.
    fn next(last: Option<&Self>, password: Option<String>) -> (Self, bool) {
        let Some(last) = last else { return (Self { password, ..Self::default() }, false) };
        let is_replacing = last.is_replacing || (last.password.is_some() && password != last.password);
        let is_new = password.is_some() && password != last.password;
        (Self { password, is_replacing }, is_new)
    }

    /// One line of JSON and one with its hash: a damaged record must not look like another password.
    fn encode(&self) -> String {
        let json = serde_json::json!(self).to_string();
        format!("{json}\n{}\n", hexadecimal_hash(&json))
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (json, hash) = str::from_utf8(bytes).ok()?.split_once('\n')?;
        serde_json::from_slice(json.as_bytes()).ok().filter(|_| hash.trim_end() == hexadecimal_hash(json))
    }
}

/// The password of this start, compared with that of the last one.
#[derive(Debug)]
pub(crate) struct GivenPassword {
    file: PathBuf,
    stored: Option<Record>,
    record: Record,
    is_new: bool,
}

impl GivenPassword {
    /// Blocks.
    pub(crate) fn open(directory: &Path, password: &Secret) -> Self {
        let file = directory.join(FILE);
        let read =
            fs::read(&file).and_then(|bytes| Record::decode(&bytes).ok_or(io::ErrorKind::InvalidData.into()));
        if let Err(error) = &read
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot read {}; assuming that the password has not changed", file.display());
        }
        let stored = read.ok();
        let hash = (!password.0.is_empty()).then(|| hexadecimal_hash(&password.0));
        let (record, is_new) = Record::next(stored.as_ref(), hash);
        Self { file, stored, record, is_new }
    }

    /// Whether the default user has yet to get this password.
    pub(crate) const fn is_new(&self) -> bool {
        self.is_new
    }

    /// Stores a new password, and removes the others once `is_settled`: all members have the new one.
    pub(crate) async fn apply(
        &self,
        auth: &Auth,
        platform: &(dyn Platform + 'static),
        is_settled: impl Fn() -> bool,
    ) {
        while self.is_new && auth.store_given_password().await.is_err() {
            sleep(RETRY_DELAY).await;
        }
        if self.stored.as_ref() != Some(&self.record) {
            self.save(platform, &self.record).await;
        }
        if self.record.password.is_none() || !self.record.is_replacing {
            return;
        }
        while !is_settled() || auth.remove_other_passwords().await.is_err() {
            sleep(RETRY_DELAY).await;
        }
        self.save(platform, &Record { is_replacing: false, ..self.record.clone() }).await;
    }

    /// Retries, because a node can start on a full disk.
    async fn save(&self, platform: &(dyn Platform + 'static), record: &Record) {
        for attempt in 0_u64.. {
            let file = self.file.clone();
            let text = record.encode();
            match platform
                .blocking(move || paxos::internal::directory::replace_file(&file, text.as_bytes()))
                .await
            {
                Ok(Err(error)) if attempt == 0 => {
                    tracing::warn!(%error, "cannot write {}; retrying", self.file.display());
                }
                Ok(Err(_)) => {}
                _ => return,
            }
            sleep(10 * RETRY_DELAY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(password: Option<&str>, is_replacing: bool) -> Record {
        Record { password: password.map(Into::into), is_replacing }
    }

    #[test]
    fn only_a_password_that_differs_from_that_of_the_last_start_is_new() {
        for (last, password, is_replacing, is_new) in [
            (None, Some("a"), false, false),
            (Some(record(Some("a"), false)), Some("a"), false, false),
            (Some(record(None, false)), Some("a"), false, true),
            (Some(record(Some("a"), false)), Some("b"), true, true),
            (Some(record(Some("b"), true)), Some("b"), true, false),
            (Some(record(Some("b"), true)), Some("c"), true, true),
            (Some(record(Some("b"), true)), Some("a"), true, true),
            (Some(record(Some("a"), false)), None, true, false),
        ] {
            let next = Record::next(last.as_ref(), password.map(Into::into));
            assert_eq!(next, (record(password, is_replacing), is_new), "{last:?}");
        }
    }

    #[test]
    fn no_flipped_bit_yields_another_record() {
        let record = record(Some("b"), true);
        let bytes = record.encode().into_bytes();
        assert_eq!(Record::decode(&bytes), Some(record.clone()));
        for bit in 0..8 * bytes.len() {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Record::decode(&damaged).is_none_or(|decoded| decoded == record), "bit {bit}");
        }
    }
}
