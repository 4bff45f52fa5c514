//! What a node reports about itself to anyone who connects to its peer port.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::{ConfigError, GroupCountError, PeerError};

/// What a node advertises on its peer port, in addition to its id and cluster id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Introduction {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) namespace: String,
    pub(crate) groups: u16,
    /// The cluster's name, if it has one.
    pub(crate) name: Option<String>,
    /// The node's endpoint for administrative requests. Empty on a witness.
    pub(crate) clients: String,
    /// The addresses of the service's listeners, by flag.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) listeners: BTreeMap<String, String>,
    /// The id of the backup that the cluster was restored from, if the node is an initial member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) backup: Option<String>,
    /// Whether the initial members restore that backup together.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_sharded: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) zone: String,
    /// Set while the node has no cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) waiting: Option<Candidate>,
    /// The initial members, if they have found each other with `--discover` and the node is one of them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) initial: BTreeMap<u64, Candidate>,
}

/// An empty node that may become an initial member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Candidate {
    pub(crate) address: String,
    /// Random, and lost together with the disk.
    pub(crate) token: u64,
}

impl Introduction {
    pub(crate) fn encode(&self) -> String {
        serde_json::to_string(self).expect("strings and integers always serialize")
    }

    pub(crate) fn decode(text: &str) -> Result<Self, PeerError> {
        let introduction: Self =
            serde_json::from_slice(text.as_bytes()).map_err(|_| PeerError::Incompatible)?;
        GroupCountError::check(introduction.groups)?;
        Ok(introduction)
    }

    /// Fails if `--groups` is set and differs from the cluster's number of groups.
    pub(crate) fn check_groups(&self, configured: Option<u16>) -> Result<(), ConfigError> {
        let Some(given) = configured.filter(|groups| *groups != self.groups) else { return Ok(()) };
        Err(ConfigError::OtherGroups { given, actual: self.groups })
    }
}

/// Whether an encoded introduction is that of a witness.
pub(crate) fn is_witness(introduction: &str) -> bool {
    Introduction::decode(introduction).is_ok_and(|it| it.clients.is_empty() && it.waiting.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::MAX_GROUPS;

    #[test]
    fn an_invalid_introduction_is_rejected() {
        let decode = |groups: u16| {
            Introduction::decode(&format!(r#"{{"groups":{groups},"name":null,"clients":"127.0.0.1:7001"}}"#))
        };
        assert_eq!(decode(3).unwrap().groups, 3);
        for groups in [0, MAX_GROUPS + 1] {
            assert!(matches!(decode(groups), Err(PeerError::Groups(_))), "{groups}");
        }
        assert!(matches!(Introduction::decode("hello"), Err(PeerError::Incompatible)));
    }
}
