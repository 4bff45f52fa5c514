//! The state that a node keeps for its clients, outside the replicated log. Each service owns its state and
//! is given only the services that it uses. In this list, each module imports only earlier ones: `catalog`,
//! `acl`, `clients`, `pubsub`, `auth`, `events`, `changes`, `config`, `blocking`, `tracking`, `notifier`. None
//! of these imports the remaining modules.

pub(crate) mod acl;
pub(crate) mod auth;
pub(crate) mod backup;
pub(crate) mod blocking;
pub(crate) mod catalog;
pub(crate) mod changes;
pub(crate) mod clients;
pub(crate) mod config;
pub(crate) mod events;
pub(crate) mod latency;
pub(crate) mod metrics;
pub(crate) mod monitor;
pub(crate) mod notifier;
pub(crate) mod pause;
pub(crate) mod pubsub;
pub(crate) mod scripts;
mod set;
pub(crate) mod slowlog;
pub(crate) mod tracking;

pub(crate) use self::set::Services;
