//! `tracing` spans that follow a command from proposal to reply. When disabled, each costs one atomic load.
//!
//! | span | starts | ends | fields |
//! |---|---|---|---|
//! | `propose` | at the call | at the reply | `group`, `node`, `commands`, `bytes`; `slot` once applied |
//! | `apply` | when `apply` is called | when it returns | `group`, `node`, `upto`, `commands` |
//!
//! Both have the target `paxos::command` and the level `DEBUG`. A `propose` span is a child of the caller's
//! span. An `apply` span follows from the spans of the local proposals in its run, and contains whatever the
//! state machine logs.

use std::boxed::Box;

use bytes::Bytes;
use tracing::{Span, debug_span, field::Empty};

use super::machine::Run;
use crate::{
    core::Token,
    types::{GroupId, NodeId},
};

/// The span of a proposal, if it is enabled.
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

/// Creates the span for applying a run. `proposal` looks up the span of a local proposal.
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
