//! The end of a pipeline.

use crate::service::{client::feed::FeedError, error::Error};

/// Why a [`Pipeline`](super::Pipeline) has ended. Whatever the cause, its calls that are ever executed are
/// the first ones.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PipelineError {
    /// The oldest request without a response has failed. If it is [safe to retry](Error::is_safe_to_retry),
    /// so are all later ones. Otherwise the calls that were in flight behind it may be executed too.
    #[error(transparent)]
    Request(#[from] Error),
    /// Another pipeline has taken its [name](crate::service::Handle::named_pipeline). No call without a
    /// response was executed.
    #[error("the pipeline is fenced: a newer one has its name")]
    Fenced,
    /// The changes that it [follows](super::Responses::follow) are unavailable. Calls without a response may
    /// be executed.
    #[error(transparent)]
    Feed(#[from] FeedError),
    /// It has ended with another error before, or its responses were dropped.
    #[error("the pipeline has ended")]
    Ended,
}
