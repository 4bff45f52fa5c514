//! Parallel queries to the machines of a router.

use std::{boxed::Box, sync::Arc, vec::Vec};

use bytes::Bytes;

use super::routes::{MachineId, routed_reply, split};
use crate::{
    state_machine::{ParallelReader, QueryError, ReadView},
    support::SmallMap,
};

/// The readers of those machines that have one.
pub(super) struct Readers(SmallMap<MachineId, Arc<dyn ParallelReader>>);

impl Readers {
    /// `None` if no machine has a reader.
    pub(super) fn of(
        readers: impl Iterator<Item = (MachineId, Option<Arc<dyn ParallelReader>>)>,
    ) -> Option<Arc<dyn ParallelReader>> {
        let readers = Self(readers.filter_map(|(id, reader)| Some((id, reader?))).collect());
        if readers.0.is_empty() { None } else { Some(Arc::new(readers)) }
    }
}

impl ParallelReader for Readers {
    fn view(&self) -> Result<Box<dyn ReadView + '_>, QueryError> {
        Ok(Box::new(View { readers: self, open: None }))
    }

    /// The lowest limit of any machine, since all open views may belong to that machine.
    fn max_views(&self) -> usize {
        self.0.values().map(|reader| reader.max_views()).min().unwrap_or(1)
    }

    /// Accepts queries only if they all go to one machine, because the views of two machines could be at
    /// different slots.
    fn accepts(&self, queries: &[Bytes]) -> bool {
        let (ids, payloads): (Vec<_>, Vec<_>) = queries.iter().map(split).unzip();
        let Some(&Some(first)) = ids.first() else { return false };
        ids.iter().all(|id| *id == Some(first))
            && self.0.get(&first).is_some_and(|reader| reader.accepts(&payloads))
    }
}

/// A view of one machine, which the first query selects.
struct View<'a> {
    readers: &'a Readers,
    open: Option<(MachineId, Box<dyn ReadView + 'a>)>,
}

impl<'a> View<'a> {
    /// The view of the machine that `query` is for, and its payload.
    fn route(&mut self, query: &Bytes) -> Result<(&mut (dyn ReadView + 'a), Bytes), QueryError> {
        let (id, payload) = split(query);
        if self.open.is_none()
            && let Some(id) = id
            && let Some(reader) = self.readers.0.get(&id)
        {
            self.open = Some((id, reader.view()?));
        }
        match &mut self.open {
            Some((open, view)) if Some(*open) == id => Ok((&mut **view, payload)),
            _ => Err(QueryError::new("a router's view only answers queries that its reader accepts")),
        }
    }
}

impl ReadView for View<'_> {
    fn query(&mut self, query: Bytes) -> Result<Bytes, QueryError> {
        let (view, payload) = self.route(&query)?;
        Ok(routed_reply(&view.query(payload)?))
    }

    fn query_if_short(&mut self, query: Bytes) -> Option<Result<Bytes, QueryError>> {
        let answer = self.route(&query).and_then(|(view, payload)| view.query_if_short(payload).transpose());
        Some(answer.transpose()?.map(|answer| routed_reply(&answer)))
    }
}
