//! What Redis clients see: commands, transactions, scripts, push messages and ACLs, compared with Redis where
//! possible.

mod acl;
mod blocking;
mod commands;
mod differential;
mod expiry;
mod info;
mod one_server;
mod pipelines;
mod pushes;
mod scripts;
mod settings;
mod transactions;
