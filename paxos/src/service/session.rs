//! The calls of a node's own handles.

use std::{boxed::Box, sync::Arc};

use bytes::Bytes;

use super::{error::Error, leader_history::LeaderHistory};
use crate::{sessions::Batcher, support::small_bytes::SmallBytes};

pub(super) struct Session {
    pub(super) batcher: Batcher,
    pub(super) leaders: Arc<LeaderHistory>,
    /// Is told the version that a call needs, or `u32::MAX` if its command has not been checked. It may refuse the call.
    pub(super) announce: Box<dyn Fn(u32) -> Result<(), Error> + Send + Sync>,
}

impl Session {
    /// Submits the command before it returns, so that the future need not hold it.
    #[inline]
    pub(super) fn call(
        &self,
        command: SmallBytes,
        version: u32,
    ) -> impl Future<Output = Result<Bytes, Error>> {
        let began = self.leaders.now();
        let reply = (self.announce)(version).map(|()| self.batcher.submit(Some(command)));
        async move { reply?.await.map_err(|error| self.leaders.explain(began, error.into())) }
    }
}
