//! How `paxos-server` refers to this program.

use paxos_server::common::Program;

pub(crate) const KVSTORE: Program =
    Program { name: "kvstore", namespace: "", admin_flag: "resp", feature_prefix: "" };
