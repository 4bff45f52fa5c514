//! Authentication, and the permission check of every command.
//!
//! The first group stores each user as the text of its rules. Every node polls its replica for changes
//! ([`Auth`]), keeps the parsed users in memory ([`Users`]) and checks its clients' commands against them.
//! It changes or shows data only under a [`lease`] on that copy. Until a user is stored, the only one is `default`,
//! which has all permissions.

mod built_in;
mod given;
mod guarded;
mod lease;
mod log;
mod replication;
mod revocation;
#[cfg(test)]
mod tests;
mod throttle;
mod users;

pub(crate) use self::{
    built_in::OWNER_USER,
    given::follow_password,
    guarded::{guards_reply, guards_start},
    replication::{Auth, USER_REQUEST},
    revocation::{NEWER_USERS_REQUEST, RELOAD_USERS_REQUEST, offer_users},
    users::Users,
};
