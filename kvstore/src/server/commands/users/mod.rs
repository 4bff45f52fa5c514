//! Access control: users, their permissions, and authentication.
//!
//! The first group stores each user as the text of its rules. Every node polls its replica for changes
//! ([`refresh`]), keeps the parsed users in memory ([`registry`]) and checks its clients' commands against them.
//! Until a user is stored, every connection is `default`, which has all permissions.

pub(in crate::server) mod access;
mod categories;
mod log;
mod password;
mod refresh;
mod registry;
mod selector;
mod unsupported;
mod user;

pub(super) use self::{
    access::DEFAULT,
    categories::{ALL as CATEGORIES, member as category, of as categories_of},
    selector::Selector,
    user::{User, command_name, join_selectors},
};
pub(in crate::server) use self::{
    refresh::watch,
    registry::{PROTECTED, Users},
};
