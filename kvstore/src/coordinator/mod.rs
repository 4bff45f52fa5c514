//! Takes commands to the groups. Every command that touches data goes through the same steps in
//! [`Coordinator`]: admit, route, encode, submit.

mod batch;
mod departure;
mod error;
mod job;
mod quota;
mod request;
mod steps;

pub(crate) use self::{
    batch::Batch,
    departure::Departure,
    error::{RequestError, invalid},
    job::{JOB_REQUEST, Job, Write, serve_job},
    quota::{HISTORY_REQUEST, Quota, export_accesses, monitor_quota, receive_accesses},
    request::{Caller, Failure, Request},
    steps::Coordinator,
};
