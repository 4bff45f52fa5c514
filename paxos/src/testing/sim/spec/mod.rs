//! Reads and executes `paxos/spec/protocol.spec`. The prover and the model checker in `paxos/tests/protocol/spec/`
//! include this module too, so it depends on nothing else in the crate.

pub(crate) mod eval;
pub(crate) mod parse;
pub(crate) mod syntax;

pub(crate) const PROTOCOL: &str = include_str!("../../../../spec/protocol.spec");
