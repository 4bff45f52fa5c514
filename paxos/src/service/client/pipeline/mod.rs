//! The requests of one client, in order.
//!
//! | module | job |
//! |---|---|
//! | `requests` | the half that submits them, and the bound on their size |
//! | `responses` | the half that returns their results, with the feed's changes between them |
//! | `sender` | sends and retries them, by the rules that keep their order |
//! | `retry` | which failures are retried, and when |
//!
//! It needs nothing from an [`Endpoint`](crate::service::Endpoint) but calls and queries. The replicas' part
//! is in `machine::pipelines`.

mod error;
mod requests;
mod responses;
mod retry;
mod sender;

pub use self::{
    error::PipelineError,
    requests::Pipeline,
    responses::{Response, Responses},
};
