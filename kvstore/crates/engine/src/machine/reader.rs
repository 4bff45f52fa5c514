//! Queries on a frozen copy of the store.

use bytes::{Bytes, BytesMut};
use paxos::{ParallelReader, QueryError, ReadView};

use crate::{dispatch::answer_query, store::Store};

/// Answers slow queries on other threads while the machine continues to apply commands.
pub(super) struct Reader(pub(super) Store);

impl ParallelReader for Reader {
    fn view(&self) -> Result<Box<dyn ReadView + '_>, QueryError> {
        Ok(Box::new(self))
    }
}

impl ReadView for &Reader {
    fn query(&mut self, query: Bytes) -> Result<Bytes, QueryError> {
        let mut reply = BytesMut::new();
        answer_query(&self.0, &query, fastrand::u64(..), &mut reply);
        Ok(reply.freeze())
    }
}
