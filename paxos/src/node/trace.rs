//! `tracing` spans of commands, from the proposal to the reply. Without a subscriber that wants them they cost a look at a
//! global number each.
//!
//! | span | from | to | fields |
//! |---|---|---|---|
//! | `propose` | the call | the reply | `group`, `node`, `commands`, `bytes`, and `slot` once it is being applied |
//! | `apply` | a run of commands is given to the state machine | it has returned | `group`, `node`, `upto`, `commands` |
//!
//! Both have the target `paxos::command` and the level `DEBUG`. A `propose` is a child of the span in which it was called;
//! an `apply` follows from the proposals of this node that are in it, and what the state machine logs is inside of it.

use std::boxed::Box;

use bytes::Bytes;
use tracing::{Span, debug_span, field::Empty};

use super::machine::Run;
use crate::{
    core::Token,
    types::{GroupId, NodeId},
};

/// The span of a proposal, if anybody listens.
#[derive(Default)]
pub(super) struct Trace(Option<Box<Span>>);

impl Trace {
    pub(super) fn of(group: GroupId, node: NodeId, commands: &[Bytes]) -> Self {
        let span = debug_span!(
            target: "paxos::command", "propose", %group, %node, commands = commands.len(),
            bytes = commands.iter().map(Bytes::len).sum::<usize>(), slot = Empty
        );
        Self((!span.is_disabled()).then(|| Box::new(span)))
    }
}

/// The span in which a run is applied. `proposal` gives that of a proposal of this node.
pub(super) fn apply<'a>(
    group: GroupId,
    node: NodeId,
    run: &Run,
    proposal: impl Fn(Token) -> Option<&'a Trace>,
) -> Span {
    let span = debug_span!(
        target: "paxos::command", "apply", %group, %node, upto = run.upto.0, commands = run.commands.len()
    );
    if !span.is_disabled() {
        for (token, command) in run.tokens.iter().zip(&run.commands) {
            if let Some(Trace(Some(proposal))) = token.and_then(&proposal) {
                proposal.record("slot", command.slot.0);
                span.follows_from(&**proposal);
            }
        }
    }
    span
}
