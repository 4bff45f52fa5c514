//! What Redis clients see: commands, transactions, scripts, push messages and ACLs, compared with Redis where
//! possible.

mod acl;
mod blocking;
mod commands;
mod differential;
mod expiry;
mod pipelines;
mod pushes;
mod scripts;
mod settings;
mod transactions;
