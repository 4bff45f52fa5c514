//! The user that a connection is authenticated as.

use std::{
    fmt,
    sync::{Arc, OnceLock},
};

use kvstore_engine::ClusterVersion;
use tokio::time::Instant;

use super::user::{DEFAULT_USER, User};

/// A login that was checked against users that may have been outdated. It is checked again until they are current.
#[derive(Clone)]
pub(crate) struct Provisional {
    pub(crate) name: String,
    pub(crate) password: Vec<u8>,
    pub(crate) at: Instant,
}

impl fmt::Debug for Provisional {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Provisional").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A connection's user, and what is derived from its rules.
#[derive(Clone, Debug, Default)]
pub(crate) struct Access {
    /// `None` until the connection is authenticated.
    pub(crate) user: Option<(String, Arc<User>)>,
    /// All commands on all keys.
    pub(crate) is_unrestricted: bool,
    pub(crate) has_all_channels: bool,
    /// The version of the node's users that `user` was taken from.
    pub(crate) version: u64,
    /// The last such version in which the user had lost a permission.
    pub(crate) narrowed_in: u64,
    pub(crate) provisional: Option<Box<Provisional>>,
    grant: OnceLock<String>,
    legacy_grant: OnceLock<String>,
}

impl Access {
    /// The user's name; `default` before authentication.
    pub(crate) fn name(&self) -> &str {
        self.user.as_ref().map_or(DEFAULT_USER, |(name, _)| name)
    }

    pub(crate) fn of(user: Option<(String, Arc<User>)>, version: u64) -> Self {
        let holds = |test: fn(&User) -> bool| user.as_ref().is_some_and(|(_, user)| test(user));
        Self {
            is_unrestricted: holds(User::is_unrestricted),
            has_all_channels: holds(User::has_all_channels),
            user,
            version,
            ..Self::default()
        }
    }

    /// The user's permissions as rules, without its passwords; `None` if it has all permissions.
    pub(crate) fn permissions(&self) -> Option<String> {
        let rules = || self.user.as_ref().map_or_else(|| "-@all".into(), |(_, user)| user.permissions());
        (!self.has_all_permissions()).then(rules)
    }

    /// The operand of `EVAL_AS` at this cluster version; `None` if the
    /// user has all permissions.
    pub(crate) fn grant(&self, version: impl FnOnce() -> ClusterVersion) -> Option<&str> {
        if self.has_all_permissions() {
            return None;
        }
        let Some((name, user)) = &self.user else { return Some("-") };
        let grant = if version() >= ClusterVersion::V4 {
            self.grant.get_or_init(|| user.grant(name))
        } else {
            self.legacy_grant.get_or_init(|| user.legacy_grant())
        };
        Some(grant)
    }

    const fn has_all_permissions(&self) -> bool {
        self.is_unrestricted && self.has_all_channels
    }
}
