//! The settings that `CONFIG SET` has changed. Names and values are opaque here, so releases that know
//! different settings can share a cluster.

use std::collections::BTreeMap;

use super::digest;

/// The settings of a cluster, stored by the first group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub(crate) revision: u64,
    pub(crate) values: BTreeMap<String, String>,
}

impl Settings {
    /// The number of changes so far.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The value of a setting, if one is stored.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// All stored values, by name.
    pub fn to_map(&self) -> BTreeMap<String, String> {
        self.values.clone()
    }

    pub(crate) fn set(&mut self, values: impl IntoIterator<Item = (String, String)>) {
        self.values.extend(values);
        self.revision += 1;
    }

    pub(crate) fn remove(&mut self, names: &[String]) {
        for name in names {
            self.values.remove(name);
        }
        self.revision += 1;
    }

    /// A hash of the settings, or 0 if none was ever stored.
    pub(crate) fn digest(&self) -> u64 {
        if self.revision == 0 {
            return 0;
        }
        let of = |(name, value): (&String, &String)| {
            digest::record_digest(digest::key_hash(name.as_bytes()), value.as_bytes(), self.revision)
        };
        self.values.iter().map(of).fold(digest::mix(!self.revision), u64::wrapping_add)
    }
}
