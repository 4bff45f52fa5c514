//! The parallel reads that wait for a thread.
//!
//! The host adds reads and starts jobs. A job that finishes a read takes the next one itself, so a burst of
//! short reads costs a few thread switches in total rather than two for each read.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;

use super::query::{Dispatched, Executed};
use crate::{
    core::Token,
    state_machine::ParallelReader,
    support::unwind::{caught, lock},
    types::Time,
};

/// A thread takes no further read after this long. The host then decides whether to continue: only it
/// knows about abandoned reads and pending restores.
const TIME_SLICE: Duration = Duration::from_millis(5);

/// A live or frozen [`ParallelReader`].
#[derive(Clone)]
pub(super) struct SharedReader {
    inner: Arc<dyn ParallelReader>,
    max_views: usize,
}

impl SharedReader {
    /// Calls `open`, and treats a panic as if the machine had no reader.
    pub(super) fn open(open: impl FnOnce() -> Option<Arc<dyn ParallelReader>>) -> Option<Self> {
        let open = || open().map(|inner| Self { max_views: inner.max_views().max(1), inner });
        caught("opening a reader panicked", open).unwrap_or_else(|why| {
            tracing::error!(why, "queries will not run in parallel");
            None
        })
    }

    pub(super) fn accepts(&self, queries: &[Bytes]) -> bool {
        caught("accepts panicked", || self.inner.accepts(queries)).unwrap_or(false)
    }
}

/// A read, and the reader that answers it.
pub(super) struct ParallelRead {
    pub(super) read: Dispatched,
    pub(super) reader: SharedReader,
}

#[derive(Default)]
pub(super) struct ReadQueue(Mutex<State>);

#[derive(Default)]
struct State {
    /// Tokens are assigned in increasing order, so this is a FIFO queue.
    reads: BTreeMap<Token, ParallelRead>,
    /// The reads that have been taken and are not finished.
    open_views: usize,
}

impl State {
    /// Takes the oldest read, if its reader allows another view.
    fn take(&mut self) -> Option<ParallelRead> {
        let oldest = self.reads.first_entry().filter(|it| self.open_views < it.get().reader.max_views)?;
        self.open_views += 1;
        Some(oldest.remove())
    }
}

impl ReadQueue {
    pub(super) fn push(&self, read: ParallelRead) {
        lock(&self.0).reads.insert(read.read.token, read);
    }

    /// Removes a read that no thread has taken. Returns whether there was one.
    pub(super) fn remove(&self, token: Token) -> bool {
        let removed = lock(&self.0).reads.remove(&token);
        removed.is_some()
    }

    /// Removes all reads that no thread has taken.
    pub(super) fn drain(&self) -> impl Iterator<Item = Token> + use<> {
        mem::take(&mut lock(&self.0).reads).into_keys()
    }

    /// Takes a read for a new thread. Pass it to [`run`](Self::run), or else call [`skip`](Self::skip).
    pub(super) fn take(&self) -> Option<ParallelRead> {
        lock(&self.0).take()
    }

    /// Ends a read that was taken, without executing it.
    pub(super) fn skip(&self) {
        lock(&self.0).open_views -= 1;
    }

    /// Executes `current`, and then further reads for one time slice. Returns the last result, and passes each
    /// earlier one to `finished` before the next read starts.
    pub(super) fn run(
        &self,
        mut current: ParallelRead,
        clock: impl Fn() -> Time,
        mut finished: impl FnMut(Executed),
    ) -> Executed {
        let began = clock();
        loop {
            let executed = current.read.on_reader(&*current.reader.inner);
            let has_time = clock().since(began) < TIME_SLICE;
            let mut state = lock(&self.0);
            state.open_views -= 1;
            let next = has_time.then(|| state.take()).flatten();
            drop(state);
            let Some(next) = next else { return executed };
            finished(executed);
            current = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{boxed::Box, cell::RefCell, vec::Vec};

    use super::*;
    use crate::{
        host::query::Query,
        state_machine::{QueryError, ReadView},
    };

    struct Unavailable;

    impl ParallelReader for Unavailable {
        fn view(&self) -> Result<Box<dyn ReadView + '_>, QueryError> {
            Err(QueryError::new("unavailable"))
        }
    }

    /// A queue with one read for each limit of views.
    fn queue(limits: &[usize]) -> ReadQueue {
        let queue = ReadQueue::default();
        for (token, &max_views) in (0..).zip(limits) {
            let read = Dispatched { token: Token(token), query: Query::Barrier };
            queue.push(ParallelRead {
                read,
                reader: SharedReader { inner: Arc::new(Unavailable), max_views },
            });
        }
        queue
    }

    /// Acts as one thread, and returns the reads that it has answered.
    fn run(queue: &ReadQueue, first: ParallelRead) -> Vec<u64> {
        let answered = RefCell::new(Vec::new());
        let last = queue.run(first, Time::default, |executed| answered.borrow_mut().push(executed.token.0));
        answered.take().into_iter().chain([last.token.0]).collect()
    }

    #[test]
    fn one_thread_answers_a_burst_of_short_reads_in_order() {
        let queue = queue(&[8; 4]);
        let first = queue.take().unwrap();
        assert!(queue.remove(Token(2)) && !queue.remove(Token(0)));
        assert_eq!(run(&queue, first), [0, 1, 3]);
    }

    #[test]
    fn a_thread_takes_no_read_whose_reader_allows_no_further_view() {
        let queue = queue(&[2, 2, 2, 1]);
        let [first, second] = [(); 2].map(|()| queue.take().unwrap());
        assert!(queue.take().is_none());
        assert_eq!(run(&queue, first), [0, 2]);
        assert_eq!(run(&queue, second), [1, 3]);
    }
}
