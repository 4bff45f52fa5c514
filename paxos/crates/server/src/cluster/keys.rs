//! The keys that a node accepts on its peer port, as its data directory stores them.
//!
//! The file `peer-keys` has one key per line in Base64, the current one first. A node that has run, but has no such file,
//! had no password or ran release 0.2.6. The file is therefore written before a new node's manifest. A rollback leaves
//! it behind, so the manifest shows whether that release has run since.

use std::{io, path::Path};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use paxos_transports::internal::{Key, Keyring};

use crate::{
    config::Config,
    failure::{Failure, Result},
    manifest::Manifest,
    program::Program,
    state_file,
};

pub(super) const FILE: &str = "peer-keys";

/// The keys of a node that starts with `config`. Changes no file.
pub(crate) fn load(program: Program, config: &Config, has_run: bool) -> Result<Keyring> {
    let path = config.node.data_dir.join(FILE);
    let stored = read(&path).map_err(|error| {
        Failure::error(format!(
            "{} cannot be read: {error}. If it is damaged, delete it; the node then forgets its earlier passwords",
            path.display()
        ))
    })?;
    let stored = stored.unwrap_or_else(|| Vec::from_iter(has_run.then_some(Key::NONE)));
    let current = config.password.as_ref().map_or(Key::NONE, |password| Key::from_password(&password.0));
    let is_opened = config.allow_unauthenticated_peers;
    let was_open = Manifest::is_from_earlier_release(program, &config.node.data_dir);
    let earlier = (is_opened || was_open).then_some(Key::NONE).into_iter().chain(stored);
    Ok(Keyring::new(current, earlier, is_opened || config.holds_rollback))
}

fn read(path: &Path) -> io::Result<Option<Vec<Key>>> {
    let parse = |line| Some(Key(BASE64_STANDARD.decode(line).ok()?.try_into().ok()?));
    let Some(text) = state_file::read(path)? else { return Ok(None) };
    let keys: Option<Vec<_>> = text.lines().map(parse).collect();
    let keys = keys.filter(|keys| !keys.is_empty());
    keys.map(Some).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "it is no list of keys"))
}

/// Blocks.
pub(crate) fn save(root: &Path, keyring: &Keyring) -> io::Result<()> {
    let path = root.join(FILE);
    let keys = keyring.keys();
    if keys == [Key::NONE] && !path.exists() {
        return Ok(());
    }
    let lines: Vec<_> = keys.iter().map(|key| BASE64_STANDARD.encode(key.0)).collect();
    state_file::write(&path, &lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::Secret;

    const PROGRAM: Program = Program::new("test");

    fn key(password: &str) -> Key {
        if password.is_empty() { Key::NONE } else { Key::from_password(password) }
    }

    fn config(root: &Path, password: &str) -> Config {
        Config { password: (!password.is_empty()).then(|| Secret(password.into())), ..Config::new(1, root) }
    }

    #[test]
    fn a_node_accepts_the_passwords_of_its_earlier_starts() {
        for (ran_before, starts, accepted) in [
            (false, &["a"][..], &["a"][..]),
            (false, &["a", "a"], &["a"]),
            (true, &["a", "a"], &["a", ""]),
            (false, &["", "a"], &["a", ""]),
            (false, &["a", ""], &["", "a"]),
            (false, &["a", "b", "a"], &["a", "b"]),
        ] {
            let root = tempfile::tempdir().unwrap();
            let mut keyring = Keyring::default();
            for (index, password) in starts.iter().enumerate() {
                keyring = load(PROGRAM, &config(root.path(), password), ran_before || index > 0).unwrap();
                save(root.path(), &keyring).unwrap();
            }
            assert!(
                keyring.keys().into_iter().eq(accepted.iter().copied().map(key)),
                "{ran_before} {starts:?}"
            );
        }
    }

    #[test]
    fn a_held_rollback_does_not_open_a_new_node_but_the_flag_does() {
        let new = config(Path::new("absent"), "a");
        assert_eq!(
            load(PROGRAM, &Config { holds_rollback: true, ..new.clone() }, false).unwrap().earlier(),
            []
        );
        assert_eq!(
            load(PROGRAM, &Config { allow_unauthenticated_peers: true, ..new }, false).unwrap().earlier(),
            [Key::NONE]
        );
    }

    #[test]
    fn a_damaged_file_is_an_error_and_opens_nothing() {
        let root = tempfile::tempdir().unwrap();
        for contents in ["", "AAAA\n", "\u{0}\u{0}"] {
            std::fs::write(root.path().join(FILE), contents).unwrap();
            let error = load(PROGRAM, &config(root.path(), "a"), true).unwrap_err().to_string();
            assert!(error.contains("peer-keys cannot be read"), "{error}");
        }
    }
}
