//! Proves and model-checks `paxos/spec/protocol.spec`. `.ci/full proof specification` also runs the ignored tests.

mod explore;
mod instances;
#[path = "../../../src/testing/sim/spec/mod.rs"]
#[allow(dead_code, reason = "the simulator uses the rest")]
mod language;
mod proof;
mod smt;

/// A version of the protocol, with the invariant.
fn specification(protocol: &str) -> language::syntax::Specification {
    language::parse::parse([protocol, include_str!("../../../spec/invariant.spec")].concat().leak())
}
