//! The parallel reads that wait for a thread.
//!
//! The host adds reads and starts jobs. A job that finishes a read takes the next one itself, so a burst of
//! short reads costs a few thread switches in total rather than two for each read.
//!
//! The last quarter of the views is reserved for short reads. Any new read may try one, and if it turns out to be long, it gives up
//! and waits for an unreserved view.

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
pub(crate) struct ParallelRead {
    pub(super) read: Dispatched,
    pub(super) reader: SharedReader,
}

/// A read that has a view.
pub(super) struct Taken {
    pub(super) inner: ParallelRead,
    is_reserved: bool,
}

/// How a [`Taken`] read has ended.
pub(crate) enum Attempt {
    Executed(Executed),
    TooLong(ParallelRead),
}

#[derive(Default)]
pub(super) struct ReadQueue(Mutex<State>);

/// Tokens are assigned in increasing order, so the maps are FIFO queues.
#[derive(Default)]
struct State {
    untried: BTreeMap<Token, ParallelRead>,
    long: BTreeMap<Token, ParallelRead>,
    /// The reads that have been taken and are not finished.
    open_views: usize,
    /// Those among them that must be short.
    reserved_views: usize,
}

impl State {
    /// Takes the oldest read for which its reader allows another view.
    fn take(&mut self) -> Option<Taken> {
        let untried = self.untried.first_entry();
        let long = self.long.first_entry();
        let max_views = untried.as_ref().or(long.as_ref())?.get().reader.max_views;
        if self.open_views >= max_views {
            return None;
        }
        let reserve = (max_views + 2) / 4;
        let is_reserved = self.open_views - self.reserved_views >= max_views - reserve;
        let next = untried.into_iter().chain(long.filter(|_| !is_reserved)).min_by_key(|it| *it.key())?;
        self.open_views += 1;
        self.reserved_views += usize::from(is_reserved);
        Some(Taken { inner: next.remove(), is_reserved })
    }

    fn close_view(&mut self, taken: &Taken) {
        self.open_views -= 1;
        self.reserved_views -= usize::from(taken.is_reserved);
    }
}

impl ReadQueue {
    pub(super) fn push(&self, read: ParallelRead) {
        lock(&self.0).untried.insert(read.read.token, read);
    }

    pub(super) fn push_long(&self, read: ParallelRead) {
        lock(&self.0).long.insert(read.read.token, read);
    }

    /// Removes a read that no thread has taken. Returns whether there was one.
    pub(super) fn remove(&self, token: Token) -> bool {
        let mut state = lock(&self.0);
        let removed = state.untried.remove(&token).or_else(|| state.long.remove(&token));
        drop(state);
        removed.is_some()
    }

    /// Removes all reads that no thread has taken.
    pub(super) fn drain(&self) -> impl Iterator<Item = Token> + use<> {
        let mut state = lock(&self.0);
        mem::take(&mut state.long).into_keys().chain(mem::take(&mut state.untried).into_keys())
    }

    /// Takes a read for a new thread. Pass it to [`run`](Self::run), or else call [`skip`](Self::skip).
    pub(super) fn take(&self) -> Option<Taken> {
        lock(&self.0).take()
    }

    /// Ends a read that was taken, without executing it.
    pub(super) fn skip(&self, taken: Taken) {
        lock(&self.0).close_view(&taken);
    }

    /// Executes `current`, and then further reads for one time slice. Returns the last result, and passes each
    /// earlier one to `finished` before the next read starts.
    pub(super) fn run(
        &self,
        mut current: Taken,
        clock: impl Fn() -> Time,
        mut finished: impl FnMut(Attempt),
    ) -> Attempt {
        let began = clock();
        loop {
            let ParallelRead { read, reader } = &current.inner;
            let executed = read.on_reader(&*reader.inner, current.is_reserved);
            let has_time = clock().since(began) < TIME_SLICE;
            let mut state = lock(&self.0);
            state.close_view(&current);
            let next = has_time.then(|| state.take()).flatten();
            drop(state);
            let attempt = executed.map_or(Attempt::TooLong(current.inner), Attempt::Executed);
            let Some(next) = next else { return attempt };
            finished(attempt);
            current = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{boxed::Box, vec::Vec};

    use super::*;
    use crate::{
        host::query::Query,
        state_machine::{QueryError, ReadView},
    };

    struct Echo;

    impl ParallelReader for Echo {
        fn view(&self) -> Result<Box<dyn ReadView + '_>, QueryError> {
            Ok(Box::new(Self))
        }
    }

    impl ReadView for Echo {
        fn query(&mut self, query: Bytes) -> Result<Bytes, QueryError> {
            Ok(query)
        }

        fn query_if_short(&mut self, query: Bytes) -> Option<Result<Bytes, QueryError>> {
            query.is_empty().then_some(Ok(query))
        }
    }

    /// A queue with one read for each limit of views. Those from 4 to 17 are long.
    fn queue(limits: &[usize]) -> ReadQueue {
        let queue = ReadQueue::default();
        for (token, &max_views) in (0..).zip(limits) {
            let query = if (4..18).contains(&token) { Query::One("long".into()) } else { Query::Barrier };
            let read = Dispatched { token: Token(token), query };
            queue.push(ParallelRead { read, reader: SharedReader { inner: Arc::new(Echo), max_views } });
        }
        queue
    }

    /// Acts as one thread, and returns the reads that it has answered.
    fn run(queue: &ReadQueue, first: Taken) -> Vec<u64> {
        let mut attempts = Vec::new();
        let last = queue.run(first, Time::default, |attempt| attempts.push(attempt));
        let answered = |attempt| match attempt {
            Attempt::Executed(executed) => Some(executed.token.0),
            Attempt::TooLong(read) => {
                queue.push_long(read);
                None
            }
        };
        attempts.into_iter().chain([last]).filter_map(answered).collect()
    }

    #[test]
    fn long_reads_leave_a_quarter_of_the_views_to_short_ones() {
        let queue = queue(&[8; 20]);
        let mut running: Vec<_> = (0..6).map(|_| queue.take().unwrap()).collect();
        assert_eq!(run(&queue, queue.take().unwrap()), [18, 19]);
        assert!(queue.take().is_none() && queue.remove(Token(7)));
        assert_eq!(run(&queue, running.remove(0)), [0, 6, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17]);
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
