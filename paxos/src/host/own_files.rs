//! The conditions of a replica that does not vote, because its files are lost or are a copy.

use std::{
    format,
    string::{String, ToString},
    vec::Vec,
};

use super::{
    condition::Condition,
    context::Context,
    health::Cause,
    io::{Io, Notice},
};
use crate::{core::Replica, types::NodeId};

/// A replica's wait for the other voters, which it needs if its files are a copy.
pub(super) struct CopyWait {
    /// See [`Setup::copied`](super::Setup::copied).
    wait_file: String,
    /// The voters that the alarm names.
    shown: Option<Vec<NodeId>>,
}

impl CopyWait {
    pub(super) fn begin(replica: &mut Replica, wait_file: String) -> Self {
        replica.begin_as_copy();
        Self { wait_file, shown: None }
    }

    /// Returns whether the wait continues.
    pub(super) fn poll<I: Io>(&mut self, cx: &Context<'_, I>) -> bool {
        let Some(silent) = cx.replica.unanswered() else { return false };
        if self.shown.as_ref() != Some(&silent) {
            let why = format!("{}, or an operator deletes {}", awaited(&silent), self.wait_file);
            cx.group.health.enter(Condition::Copied, why);
            self.shown = Some(silent);
        }
        true
    }

    pub(super) fn end<I: Io>(self, cx: &mut Context<'_, I>) {
        log!(info, cx, unanswered = ?cx.replica.unanswered().and(self.shown), "the copied files may vote");
        cx.replica.trust_copy();
        cx.group.health.leave(Cause::Copied);
        cx.io.notify(Notice::CopyConfirmed);
    }
}

fn awaited(silent: &[NodeId]) -> String {
    let ids: Vec<_> = silent.iter().map(NodeId::to_string).collect();
    match ids.as_slice() {
        [] => "it has learned the membership".into(),
        [one] => format!("node {one} has answered"),
        _ => format!("nodes {} have answered", ids.join(", ")),
    }
}

/// `loss` is `None` once the files are back.
pub(super) fn set_lost<I: Io>(cx: &mut Context<'_, I>, loss: Option<String>) {
    cx.replica.set_files_lost(loss.is_some());
    match loss {
        Some(why) => cx.group.health.enter(Condition::FilesLost, why),
        None => cx.group.health.leave(Cause::FilesLost),
    }
}
