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

use crate::types::{GroupId, NodeId};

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

    pub(super) fn span(&self) -> Option<&Span> {
        self.0.as_deref()
    }
}
