//! What is asked of the groups at once, and their replies.

use bytes::Bytes;
use futures_util::future::join_all;
use paxos::{ProposeError, ReadError, node::Answers};

use crate::server::{
    Shared,
    commands::blocking::is_null,
    repeats::Progress,
    writer::{Draft, WriteError},
};

/// Reads are asked of a group until the replies have so many bytes, and the others when these are on their way.
const MAX_READ_REPLY_BYTES: usize = 1 << 20;

/// Either reads or writes, in the order of the commands, and what has become of them.
#[derive(Debug)]
pub(super) struct Burst {
    /// For each group, what is to be read from it.
    pub(super) queries: Vec<Vec<Bytes>>,
    /// For each group, what is to be written to it.
    pub(super) drafts: Vec<Vec<Draft>>,
    /// For each group, the replies to what was asked of it.
    replies: Vec<std::vec::IntoIter<Reply>>,
}

impl Burst {
    pub(super) fn new(groups: usize) -> Self {
        Self {
            queries: vec![Vec::new(); groups],
            drafts: (0..groups).map(|_| Vec::new()).collect(),
            replies: (0..groups).map(|_| Vec::new().into_iter()).collect(),
        }
    }

    /// Whether what a group has replied is used up, and more is to be read from it.
    pub(super) fn has_more_to_read(&self, group: usize) -> bool {
        self.replies[group].len() == 0 && !self.queries[group].is_empty()
    }

    /// Whether something is to be written.
    pub(super) fn has_writes(&self) -> bool {
        self.drafts.iter().any(|drafts| !drafts.is_empty())
    }

    /// Drops a group's next reply if it says that nothing was taken; whether it does.
    pub(super) fn skip_miss(&mut self, group: usize) -> bool {
        let is_miss = match self.replies[group].as_slice().first() {
            Some(Ok(reply)) => is_null(reply),
            reply => matches!(reply, Some(Err(Failure::NotNow(_)))),
        };
        is_miss && self.replies[group].next().is_some()
    }

    /// A group's next reply.
    pub(super) fn next_reply(&mut self, group: usize) -> Reply {
        self.replies[group].next().unwrap_or_else(no_reply)
    }

    /// Has the only command carried out, a write.
    pub(super) async fn write_one(
        &mut self,
        shared: &Shared,
        progress: &mut Progress,
        group: usize,
    ) -> Reply {
        let Some(draft) = self.drafts[group].pop() else {
            return no_reply();
        };
        shared.count_forwarded(&shared.groups[group], 1);
        let patience = shared.settings.request_timeout;
        let written = shared.writers[group].write_one(draft, patience).await;
        settled(shared, progress, written)
    }

    /// Asks the only query.
    pub(super) async fn query_one(&mut self, shared: &Shared, group: usize) -> Reply {
        let Some(query) = self.queries[group].pop() else {
            return no_reply();
        };
        shared.count_forwarded(&shared.groups[group], 1);
        let answer = shared.groups[group].query(shared.settings.read, query).await;
        answer.map_err(|error| unread(shared, &error))
    }

    /// Has every group carry out what is to be written to it.
    pub(super) async fn write(&mut self, shared: &Shared, progress: &mut Progress) {
        let patience = shared.settings.request_timeout;
        let (mut asked, mut groups) = (Vec::new(), Vec::new());
        for (group, drafts) in self.drafts.iter_mut().enumerate() {
            if !drafts.is_empty() {
                let drafts = std::mem::take(drafts);
                shared.count_forwarded(&shared.groups[group], drafts.len());
                asked.push(shared.writers[group].write(drafts, patience));
                groups.push(group);
            }
        }
        for (group, written) in groups.into_iter().zip(join_all(asked).await) {
            let settled = written.into_iter().map(|written| settled(shared, progress, written));
            self.replies[group] = settled.collect::<Vec<_>>().into_iter();
        }
    }

    /// Asks every group of which something is to be read and no reply is left. What it does not answer at once, because
    /// the replies are large, remains to be read.
    pub(super) async fn query(&mut self, shared: &Shared) {
        let mut asked = Vec::new();
        for (group, queries) in self.queries.iter_mut().enumerate() {
            if !queries.is_empty() && self.replies[group].len() == 0 {
                let queries = std::mem::take(queries);
                let count = queries.len();
                // A read takes its place at the call, so all groups work at once.
                let answers =
                    shared.groups[group].query_all(shared.settings.read, queries, MAX_READ_REPLY_BYTES);
                asked.push((group, count, answers));
            }
        }
        for (group, count, answers) in asked {
            let replies: Vec<Reply> = match answers.await {
                Ok(Answers { answers, unanswered }) => {
                    self.queries[group] = unanswered;
                    answers.into_iter().map(Ok).collect()
                }
                Err(error) => std::iter::repeat_with(|| Err(unread(shared, &error))).take(count).collect(),
            };
            self.replies[group] = replies.into_iter();
        }
    }
}

/// What has become of a write. That of all of a burst is noted before the client is told of any.
fn settled(shared: &Shared, progress: &mut Progress, written: Result<Bytes, WriteError>) -> Reply {
    if written.as_ref().err().is_none_or(|error| !error.is_definite()) {
        progress.change();
    }
    written.map_err(|error| match error {
        WriteError::Proposal(ProposeError::Leaving) => Failure::Leaving,
        WriteError::Proposal(ProposeError::Expired | ProposeError::Overloaded { .. }) => {
            Failure::NotNow(shared.write_error(&error))
        }
        error => Failure::Told(shared.write_error(&error)),
    })
}

fn unread(shared: &Shared, error: &ReadError) -> Failure {
    match error {
        ReadError::Left => Failure::Leaving,
        error => Failure::Told(shared.read_error(error)),
    }
}

/// What comes of a command that was asked of a group.
pub(super) type Reply = Result<Bytes, Failure>;

/// Why there is no reply.
#[derive(Debug)]
pub(super) enum Failure {
    /// The client is told so.
    Told(String),
    /// The same of a write that has not happened, and may succeed later.
    NotNow(String),
    /// This node leaves the group, and has done nothing.
    Leaving,
}

fn no_reply() -> Reply {
    Err(Failure::Told("ERR no reply".into()))
}
