//! The user that a connection is authenticated as.

use std::sync::{Arc, OnceLock};

use super::user::User;
use crate::machine::Level;

/// The user of connections that have not authenticated, provided that it needs no password.
pub(in crate::server) const DEFAULT: &str = "default";

/// A connection's user, and what is derived from its rules.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct Access {
    /// `None` until the connection is authenticated.
    pub(super) user: Option<(String, Arc<User>)>,
    /// All commands on all keys.
    pub(super) is_unrestricted: bool,
    pub(super) has_all_channels: bool,
    /// The version of [`Users`](super::Users) that `user` was taken from.
    pub(super) version: u64,
    grant: OnceLock<String>,
    legacy_grant: OnceLock<String>,
}

impl Access {
    /// The user's name; `default` before authentication.
    pub(in crate::server) fn name(&self) -> &str {
        self.user.as_ref().map_or(DEFAULT, |(name, _)| name)
    }

    pub(super) fn of(user: Option<(String, Arc<User>)>, version: u64) -> Self {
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
    pub(in crate::server) fn permissions(&self) -> Option<String> {
        let rules = || self.user.as_ref().map_or_else(|| "-@all".into(), |(_, user)| user.permissions());
        (!self.has_all_permissions()).then(rules)
    }

    /// The operand of [`RUN_AS`](crate::machine::operations::RUN_AS) at this cluster version; `None` if the
    /// user has all permissions.
    pub(in crate::server) fn grant(&self, level: Level) -> Option<String> {
        if self.has_all_permissions() {
            return None;
        }
        let Some((name, user)) = &self.user else { return Some("-".into()) };
        let grant = if level >= Level::V4 {
            self.grant.get_or_init(|| user.grant(name))
        } else {
            self.legacy_grant.get_or_init(|| user.legacy_grant())
        };
        Some(grant.clone())
    }

    const fn has_all_permissions(&self) -> bool {
        self.is_unrestricted && self.has_all_channels
    }
}
