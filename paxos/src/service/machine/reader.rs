//! Gives parallel queries their context, and leaves those that are not the service's own to the machine.

use std::{boxed::Box, sync::Arc};

use bytes::Bytes;

use super::format::Query;
use crate::{
    state_machine::{ParallelReader, QueryError, ReadView},
    typed::context::{self, QueryClock},
};

/// A reader, or one of its views.
pub(super) struct WithClock<T>(pub(super) T, pub(super) Arc<dyn QueryClock>);

impl ParallelReader for WithClock<Arc<dyn ParallelReader>> {
    fn view(&self) -> Result<Box<dyn ReadView + '_>, QueryError> {
        Ok(Box::new(WithClock(self.0.view()?, self.1.clone())))
    }

    fn max_views(&self) -> usize {
        self.0.max_views()
    }

    fn accepts(&self, queries: &[Bytes]) -> bool {
        queries.iter().all(|query| matches!(Query::parse(query), Query::Own(_))) && self.0.accepts(queries)
    }
}

impl ReadView for WithClock<Box<dyn ReadView + '_>> {
    fn query(&mut self, query: Bytes) -> Result<Bytes, QueryError> {
        context::with_query(self.1.clone(), || self.0.query(query))
    }

    fn query_if_short(&mut self, query: Bytes) -> Option<Result<Bytes, QueryError>> {
        context::with_query(self.1.clone(), || self.0.query_if_short(query))
    }
}
