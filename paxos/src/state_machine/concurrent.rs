//! What a state machine returns for work that runs concurrently with `apply`.

use alloc::boxed::Box;

use bytes::Bytes;

use super::error::QueryError;

/// A frozen state that is written out while the machine continues to apply commands.
pub trait SnapshotSource: Send {
    /// Writes the whole state. Called once, on a thread where it may block.
    fn write_to(self: Box<Self>, to: &mut dyn std::io::Write) -> std::io::Result<()>;
}

/// Answers queries on blocking threads, in parallel with each other and with
/// [`apply`](crate::StateMachine::apply): a pool of read-only connections, for example. See
/// [`StateMachine::reader`](crate::StateMachine::reader) and [`StateMachine::freeze_reader`](crate::StateMachine::freeze_reader).
pub trait ParallelReader: Send + Sync {
    /// Opens a consistent view of the state, such as a read transaction. It must include every `apply` that
    /// has returned, and no partly applied command. For a frozen reader, only the calls that returned before
    /// the reader was created count. A view serves one `Group::query` or `Group::query_all`.
    fn view(&self) -> Result<Box<dyn ReadView + '_>, QueryError>;

    /// How many views may be open at once. Further reads wait without occupying a thread.
    fn max_views(&self) -> usize {
        8
    }

    /// Whether one view can answer these queries; if not, they go to [`StateMachine::try_query`](crate::StateMachine::try_query). Called on
    /// the group's thread, so it must not block.
    fn accepts(&self, queries: &[Bytes]) -> bool {
        let _ = queries;
        true
    }
}

/// A consistent view of the state, opened by [`ParallelReader::view`].
pub trait ReadView {
    /// Answers a query as [`StateMachine::try_query`](crate::StateMachine::try_query) would in the state that this view shows.
    fn query(&mut self, query: Bytes) -> Result<Bytes, QueryError>;

    /// Like [`query`](Self::query), but may give up after about a millisecond of work, and return `None`. The view is then dropped,
    /// and the query waits for another.
    ///
    /// The last quarter of the [views](ParallelReader::max_views) calls this, so that slow queries cannot occupy them all.
    fn query_if_short(&mut self, query: Bytes) -> Option<Result<Bytes, QueryError>> {
        Some(self.query(query))
    }
}
