//! The calls of a node's own handles.

use std::{boxed::Box, sync::Arc};

use bytes::Bytes;

use super::leader_history::LeaderHistory;
use crate::{service::error::Error, sessions::Batcher, support::small_bytes::SmallBytes};

pub(crate) struct Session {
    pub(crate) batcher: Batcher,
    pub(crate) leaders: Arc<LeaderHistory>,
    /// Is told the version that a call needs, or `u32::MAX` if its command has not been checked. It may refuse the call.
    pub(crate) announce: Box<dyn Fn(u32) -> Result<(), Error> + Send + Sync>,
}

impl Session {
    /// Submits the command before it returns, so that the future need not hold it.
    #[inline]
    pub(crate) fn call(
        &self,
        command: SmallBytes,
        version: u32,
    ) -> impl Future<Output = Result<Bytes, Error>> {
        let began = self.leaders.now();
        let reply = (self.announce)(version).map(|()| self.batcher.submit(Some(command)));
        async move { reply?.await.map_err(|error| self.leaders.explain(began, error.into())) }
    }
}
