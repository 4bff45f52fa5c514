//! The record of a node's last start, `last-start`: what it has accepted on its peer port.
//!
//! Only an intact record lets a node accept more than its settings say, so a lost, damaged or edited file opens nothing.
//!
//! Release 0.3.0 keeps this record in [`KEYS`], [`TLS`] and [`PASSWORD`]. The first two are written before the record,
//! for a rollback. If they differ from it, they are therefore newer.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use paxos::internal::directory;
use paxos_transports::internal::{Key, Keyring};
use serde::{Deserialize, Serialize};

use crate::{config::Config, net::PeerTls, state_file};

const RECORD: &str = "last-start";
/// [`Record::keys`], one per line.
const KEYS: &str = "peer-keys";
/// An empty file that exists if [`Record::uses_tls`].
const TLS: &str = "peer-tls";
/// `kvstore` 0.3.0 enables the user `default` if this file is outdated, and assumes no change without it.
const PASSWORD: &str = "last-password";

/// The files that a rebuild keeps.
pub(crate) const FILES: [&str; 3] = [RECORD, KEYS, TLS];

/// A change of the node's password that the application's own logins have yet to follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PasswordChange {
    /// The node had no password.
    Added,
    /// The node had another one.
    Replaced,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The library's release.
    release: String,
    /// The accepted keys in Base64, the current one first. Empty if they are unknown.
    keys: Vec<String>,
    /// Whether the node has used TLS with its peers; `None` if that is unknown.
    uses_tls: Option<bool>,
    change: Option<PasswordChange>,
    /// See [`LastStart::secret`].
    secret: Option<String>,
}

impl Record {
    /// What the files in `root` show.
    fn read(root: &Path) -> Self {
        let parse = |text: String| serde_json::from_slice(text.as_bytes()).ok();
        let record: Self = read(&root.join(RECORD)).and_then(parse).unwrap_or_default();
        let keys = read(&root.join(KEYS)).map(|text| text.lines().map(Into::into).collect());
        let uses_tls = if root.join(TLS).exists() { Some(true) } else { record.uses_tls };
        Self { uses_tls, ..record.with_exported(keys) }
    }

    /// The record in view of the `keys` of [`KEYS`].
    fn with_exported(mut self, keys: Option<Vec<String>>) -> Self {
        let none = encode(Key::NONE);
        match keys {
            Some(keys) if keys == self.keys => {}
            Some(keys) => {
                let is_replacing = keys.iter().skip(1).any(|key| *key != none);
                self.change = self.change.max(is_replacing.then_some(PasswordChange::Replaced));
                self.keys = keys;
            }
            // The port may have closed during a rollback.
            None => self.keys.retain(|key| *key != none),
        }
        self
    }

    /// The record of the next start, with the key `current`.
    fn next(mut self, current: Key, uses_tls: bool) -> Self {
        let current = encode(current);
        let change = self.keys.first().filter(|last| **last != current).map(|last| {
            if *last == encode(Key::NONE) { PasswordChange::Added } else { PasswordChange::Replaced }
        });
        self.keys.retain(|key| *key != current);
        self.keys.insert(0, current);
        Self {
            release: env!("CARGO_PKG_VERSION").into(),
            uses_tls: Some(uses_tls),
            change: self.change.max(change),
            secret: self.secret.filter(|_| change.is_none()),
            ..self
        }
    }

    fn write(&self, root: &Path) -> io::Result<()> {
        remove(root, PASSWORD)?;
        state_file::write(&root.join(KEYS), &self.keys.join("\n"))?;
        if self.uses_tls != Some(true) {
            remove(root, TLS)?;
        } else if !root.join(TLS).exists() {
            directory::replace_file(&root.join(TLS), b"")?;
        }
        state_file::write(&root.join(RECORD), &serde_json::to_string(self)?)
    }
}

fn encode(key: Key) -> String {
    BASE64_STANDARD.encode(key.0)
}

fn decode(text: &str) -> Option<Key> {
    Some(Key(BASE64_STANDARD.decode(text).ok()?.try_into().ok()?))
}

fn read(path: &Path) -> Option<String> {
    let warn = |error: &_| tracing::warn!("{} is ignored: {error}", path.display());
    state_file::read_sealed(path).inspect_err(warn).ok().flatten()
}

fn remove(root: &Path, name: &str) -> io::Result<()> {
    let path = root.join(name);
    if path.exists() { fs::remove_file(path).and_then(|()| directory::sync(root)) } else { Ok(()) }
}

/// This start of a node, as the next one will find it. Clones share their state.
#[derive(Clone, Debug)]
pub struct LastStart {
    root: PathBuf,
    pub(crate) keyring: Keyring,
    /// Whether the operator admits peers without the password.
    pub(crate) is_opened: bool,
    /// This start's record, and the one that this process has written.
    records: Arc<Mutex<(Record, Option<Record>)>>,
}

impl LastStart {
    /// Changes no file. Without `checks_peers`, as with a transport plug-in, no earlier password is needed.
    pub(crate) fn load(config: &Config, checks_peers: bool) -> Self {
        let root = config.node.data_dir.clone();
        let current = config.password.as_ref().map_or(Key::NONE, |password| Key::from_password(&password.0));
        let record = Record::read(&root).next(current, config.peer_tls() != PeerTls::Off);
        let is_opened = config.allow_unauthenticated_peers;
        let recorded = record.keys.iter().filter_map(|key| decode(key));
        let earlier = is_opened.then_some(Key::NONE).into_iter().chain(recorded);
        let keyring = Keyring::new(current, earlier.filter(|_| checks_peers));
        Self { root, keyring, is_opened, records: Arc::new(Mutex::new((record, None))) }
    }

    /// Whether the node in `root` is known to have used plaintext with its peers.
    pub(crate) fn was_plaintext(root: &Path) -> bool {
        Record::read(root).uses_tls == Some(false)
    }

    fn records(&self) -> MutexGuard<'_, (Record, Option<Record>)> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The record, unless it is on disk.
    fn unsaved(&self) -> Option<Record> {
        let accepted = self.keyring.keys();
        let (record, saved) = &mut *self.records();
        record.keys.retain(|key| decode(key).is_some_and(|key| accepted.contains(&key)));
        (saved.as_ref() != Some(record)).then(|| record.clone())
    }

    pub(crate) fn is_saved(&self) -> bool {
        self.unsaved().is_none()
    }

    /// Blocks. Calls must not overlap.
    pub(crate) fn save(&self) -> io::Result<()> {
        let Some(record) = self.unsaved() else { return Ok(()) };
        record.write(&self.root)?;
        self.records().1 = Some(record);
        Ok(())
    }

    /// The change that began with this start or an earlier one, until [`end_change`](Self::end_change).
    pub fn change(&self) -> Option<PasswordChange> {
        self.records().0.change
    }

    /// Whether the peer port accepts no earlier password. It may still accept the lack of one.
    pub fn is_settled(&self) -> bool {
        self.keyring.earlier().iter().all(|key| *key == Key::NONE)
    }

    /// Whether the cluster is known to accept another password than this node's on a peer port.
    pub fn is_changing(&self) -> bool {
        !self.is_settled() || self.keyring.has_differing_peer()
    }

    /// Records that the application has followed the change.
    pub fn end_change(&self) {
        self.records().0.change = None;
    }

    /// A secret by which a client proves that it can read the data directory. `random` becomes the secret at
    /// the first start and with each new password, so a change of the password also revokes leaked copies.
    pub fn secret(&self, random: String) -> String {
        self.records().0.secret.get_or_insert(random).clone()
    }

    /// The [`secret`](Self::secret) of the node in `root`.
    pub fn read_secret(root: &Path) -> io::Result<String> {
        let text = state_file::read_sealed(&root.join(RECORD))?;
        let record = text.and_then(|text| serde_json::from_slice::<Record>(text.as_bytes()).ok());
        record.and_then(|record| record.secret).ok_or_else(|| {
            io::Error::new(io::ErrorKind::NotFound, "it is not the data directory of a node of this release")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{PasswordChange::*, *};
    use crate::net::Secret;

    /// The empty password stands for none.
    fn key(password: &str) -> Key {
        if password.is_empty() { Key::NONE } else { Key::from_password(password) }
    }

    fn keys(passwords: &[&str]) -> Vec<Key> {
        passwords.iter().copied().map(key).collect()
    }

    fn config(root: &Path, password: &str) -> Config {
        Config { password: (!password.is_empty()).then(|| Secret(password.into())), ..Config::new(1, root) }
    }

    fn start(root: &Path, password: &str) -> LastStart {
        let start = LastStart::load(&config(root, password), true);
        start.save().unwrap();
        start
    }

    fn write_as_0_3_0(root: &Path, passwords: &[&str]) {
        let lines: Vec<_> = keys(passwords).into_iter().map(encode).collect();
        state_file::write(&root.join(KEYS), &lines.join("\n")).unwrap();
    }

    #[test]
    fn a_node_accepts_the_passwords_of_its_earlier_starts() {
        for (starts, accepted, change) in [
            (&["a"][..], &["a"][..], None),
            (&["a", "a"], &["a"], None),
            (&["", "a", "a"], &["a", ""], Some(Added)),
            (&["a", ""], &["", "a"], Some(Replaced)),
            (&["a", "b", "a"], &["a", "b"], Some(Replaced)),
        ] {
            let root = tempfile::tempdir().unwrap();
            let all: Vec<_> = starts.iter().map(|password| start(root.path(), password)).collect();
            let last = all.last().unwrap();
            assert_eq!((last.keyring.keys(), last.change()), (keys(accepted), change), "{starts:?}");
        }
    }

    #[test]
    fn a_change_is_recorded_until_the_peers_and_the_application_have_followed_it() {
        let root = tempfile::tempdir().unwrap();
        start(root.path(), "a");
        let changed = start(root.path(), "b");
        changed.keyring.retire(key("a"));
        changed.save().unwrap();
        let restarted = start(root.path(), "b");
        assert_eq!((restarted.keyring.keys(), restarted.change()), (keys(&["b"]), Some(Replaced)));
        restarted.end_change();
        restarted.save().unwrap();
        assert_eq!(start(root.path(), "b").change(), None);
    }

    #[test]
    fn the_flag_opens_the_port_only_for_its_own_start() {
        let root = tempfile::tempdir().unwrap();
        let config = Config { allow_unauthenticated_peers: true, ..config(root.path(), "a") };
        let opened = LastStart::load(&config, true);
        opened.save().unwrap();
        assert_eq!(opened.keyring.earlier(), [Key::NONE]);
        assert_eq!(start(root.path(), "a").keyring.earlier(), []);
    }

    #[test]
    fn a_missing_damaged_or_edited_file_opens_nothing() {
        let edit: fn(&str) -> Option<String> =
            |text| Some(text.trim_end().replace(&encode(key("a")), &encode(Key::NONE)) + "\n");
        let flip: fn(&str) -> Option<String> =
            |text| Some(text.replace(&encode(key("a")), &encode(Key::NONE)));
        for damage in [edit, flip, |_| None, |_| Some(String::new())] {
            for names in [&[RECORD][..], &[KEYS], &[RECORD, KEYS]] {
                let root = tempfile::tempdir().unwrap();
                start(root.path(), "a");
                for path in names.iter().map(|name| root.path().join(name)) {
                    let damaged = damage(&fs::read_to_string(&path).unwrap());
                    damaged.map_or_else(|| fs::remove_file(&path), |text| fs::write(&path, text)).unwrap();
                }
                let restarted = start(root.path(), "a");
                assert_eq!((restarted.keyring.keys(), restarted.change()), (keys(&["a"]), None), "{names:?}");
            }
        }
    }

    #[test]
    fn a_password_that_was_added_during_a_rollback_keeps_the_port_closed() {
        for is_lost in [false, true] {
            let root = tempfile::tempdir().unwrap();
            start(root.path(), "");
            write_as_0_3_0(root.path(), &["a"]);
            if is_lost {
                fs::remove_file(root.path().join(KEYS)).unwrap();
            }
            assert_eq!(start(root.path(), "a").keyring.keys(), keys(&["a"]));
        }
    }

    #[test]
    fn a_change_that_0_3_0_has_begun_goes_on() {
        let root = tempfile::tempdir().unwrap();
        write_as_0_3_0(root.path(), &["b", "a"]);
        fs::write(root.path().join(PASSWORD), "").unwrap();
        let upgraded = start(root.path(), "b");
        assert_eq!((upgraded.keyring.keys(), upgraded.change()), (keys(&["b", "a"]), Some(Replaced)));
        assert!(!root.path().join(PASSWORD).exists());
    }

    #[test]
    fn the_secret_outlasts_a_restart_but_not_a_new_password() {
        let root = tempfile::tempdir().unwrap();
        let first = start(root.path(), "");
        assert_eq!(first.secret("first".into()), "first");
        first.save().unwrap();
        assert_eq!(start(root.path(), "").secret("second".into()), "first");
        assert_eq!(LastStart::read_secret(root.path()).unwrap(), "first");
        assert_eq!(start(root.path(), "a").secret("third".into()), "third");
    }
}
