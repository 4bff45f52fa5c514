//! The requests that wait for the commit index to be durable, which is otherwise written lazily.

use std::collections::VecDeque;

use super::{
    context::Context,
    io::{Answer, Io},
};
use crate::core::{PersistId, Token};

/// Each request with its write, in the order of the writes.
#[derive(Default)]
pub(super) struct CommitSyncs(VecDeque<(PersistId, Token)>);

impl CommitSyncs {
    pub(super) fn begin<I: Io>(&mut self, cx: &mut Context<'_, I>, token: Token) {
        self.0.push_back((cx.replica.sync_commit_index(), token));
    }

    pub(super) fn awaits(&self) -> Option<PersistId> {
        self.0.front().map(|(write, _)| *write)
    }

    pub(super) fn persisted<I: Io>(&mut self, cx: &mut Context<'_, I>, durable: PersistId) {
        while let Some((_, token)) = self.0.pop_front_if(|(write, _)| *write <= durable) {
            cx.answer(token, Answer::Synced);
        }
    }
}
