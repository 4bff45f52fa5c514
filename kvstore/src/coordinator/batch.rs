//! Requests of one connection that are submitted together: one round trip per group.

use std::vec::IntoIter;

use bytes::Bytes;
use futures_util::future::join_all;
use paxos::{ReadError, node::Answers};

use super::{
    request::{Failure, Request},
    steps::Coordinator,
};
use crate::cluster::{Cluster, Proposal};

/// A group stops answering a batch of reads at this size, and continues once those replies are consumed.
const MAX_READ_REPLY_BYTES: usize = 1 << 20;

/// Either reads or writes, and their results. Each group's results are in the order of its requests.
#[derive(Debug)]
pub(crate) struct Batch(Vec<Lane>);

/// The part of a batch for one group.
#[derive(Debug, Default)]
struct Lane {
    reads: Vec<Bytes>,
    writes: Vec<Proposal>,
    results: IntoIter<Result<Bytes, Failure>>,
}

impl Batch {
    pub(crate) fn new(groups: usize) -> Self {
        Self((0..groups).map(|_| Lane::default()).collect())
    }

    pub(crate) fn push(&mut self, group: usize, request: Request) {
        match request {
            Request::Read(query) => self.0[group].reads.push(query),
            Request::Write(proposal) => self.0[group].writes.push(proposal),
        }
    }

    pub(crate) fn has_writes(&self) -> bool {
        self.0.iter().any(|lane| !lane.writes.is_empty())
    }

    /// Submits a batch that consists of one request, without allocating.
    pub(crate) async fn submit_single(
        &mut self,
        coordinator: &Coordinator,
        group: usize,
    ) -> Result<Bytes, Failure> {
        let lane = &mut self.0[group];
        let request = lane.writes.pop().map(Request::Write).or_else(|| lane.reads.pop().map(Request::Read));
        coordinator.submit(group, request.ok_or_else(missing)?).await
    }

    /// Submits the writes; returns whether any of them may have been executed.
    pub(crate) async fn submit_writes(&mut self, cluster: &Cluster) -> bool {
        let lanes = self.0.iter_mut().zip(&cluster.replicas).filter(|(lane, _)| !lane.writes.is_empty());
        let submitted = lanes.map(|(lane, replica)| {
            let results = replica.write_batch(std::mem::take(&mut lane.writes));
            async move {
                let results: Vec<_> =
                    results.await.into_iter().map(|result| result.map_err(Failure::Write)).collect();
                lane.results = results.into_iter();
                lane.results
                    .as_slice()
                    .iter()
                    .any(|result| result.as_ref().err().is_none_or(Failure::may_have_executed))
            }
        });
        join_all(submitted.collect::<Vec<_>>()).await.contains(&true)
    }

    /// Submits the remaining reads of every group whose results are consumed.
    pub(crate) async fn submit_reads(&mut self, cluster: &Cluster) {
        let mut submitted = Vec::new();
        for (lane, replica) in self.0.iter_mut().zip(&cluster.replicas).filter(|(lane, _)| lane.needs_reads())
        {
            let (count, reads) = (lane.reads.len(), std::mem::take(&mut lane.reads));
            submitted.push((
                lane,
                count,
                replica.query_all(cluster.settings.read, reads, MAX_READ_REPLY_BYTES),
            ));
        }
        for (lane, count, answers) in submitted {
            let results: Vec<_> = match answers.await {
                Ok(Answers { answers, unanswered }) => {
                    lane.reads = unanswered;
                    answers.into_iter().map(Ok).collect()
                }
                Err(error) => vec![Err(Failure::Read(error)); count],
            };
            lane.results = results.into_iter();
        }
    }

    /// Whether [`submit_reads`](Self::submit_reads) must be called before this group's next result.
    pub(crate) fn needs_reads(&self, group: usize) -> bool {
        self.0[group].needs_reads()
    }

    pub(crate) fn next_result(&mut self, group: usize) -> Result<Bytes, Failure> {
        self.0[group].results.next().unwrap_or_else(|| Err(missing()))
    }
}

impl Lane {
    fn needs_reads(&self) -> bool {
        self.results.len() == 0 && !self.reads.is_empty()
    }
}

fn missing() -> Failure {
    Failure::Read(ReadError::Failed("internal error: a request has no result".into()))
}
