//! The users that a node derives from its own files. They are never stored, so they need no majority, are in no backup,
//! and no command changes them.

use std::sync::Arc;

use crate::services::{acl::User, catalog::Catalog};

/// Logs in with `--monitor-password-file`.
pub(super) const MONITOR_USER: &str = "(monitor)";
/// Logs in with the secret in the data directory, for `kvstore unlock`.
pub(crate) const OWNER_USER: &str = "(owner)";

pub(super) fn monitor(catalog: &'static Catalog, password: &str) -> Arc<User> {
    user(catalog, password, "+info +kv.status")
}

pub(super) fn node(catalog: &'static Catalog, password: &str) -> Arc<User> {
    let commands =
        "+kv.status +kv.placement|show +kv.member|enrol +kv.member|add +kv.member|promote +kv.member|update";
    user(catalog, password, commands)
}

pub(super) fn owner(catalog: &'static Catalog, secret: &str) -> Arc<User> {
    user(catalog, secret, "+acl|setuser")
}

fn user(catalog: &'static Catalog, password: &str, commands: &str) -> Arc<User> {
    let mut user = User::from_stored(catalog, "", &format!("on {commands}"));
    user.add_plain_password(password);
    Arc::new(user)
}
