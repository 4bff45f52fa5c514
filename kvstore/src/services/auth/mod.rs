//! Authentication, and the permission check of every command.
//!
//! The first group stores each user as the text of its rules. Every node polls its replica for changes
//! ([`Auth`]), keeps the parsed users in memory ([`Users`]) and checks its clients' commands against them.
//! Until a user is stored, every connection is `default`, which has all permissions.

mod log;
mod replication;
#[cfg(test)]
mod tests;
mod throttle;
mod users;

pub(crate) use self::{
    replication::{Auth, RELOAD_USERS_REQUEST, USER_REQUEST},
    users::Users,
};
