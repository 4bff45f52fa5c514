//! Requests of one connection that are submitted together: one round trip per group.

use std::{sync::Arc, vec::IntoIter};

use bytes::Bytes;
use futures_util::future::join_all;
use kvstore_engine::{ClusterVersion, ReadBatch, is_light_write};
use paxos::{Read, ReadError, node::Answers};

use super::{
    departure::Departure,
    request::{Failure, Request},
    steps::Coordinator,
};
use crate::{
    cluster::{Cluster, LOCAL, Proposal},
    platform::Platform,
};

/// A group stops answering a batch of reads at this size, and continues once those replies are consumed.
const MAX_READ_REPLY_BYTES: usize = 1 << 20;

/// Limits the keys or fields of a read that runs in the connection's task.
const MAX_DIRECT_QUERY_BYTES: usize = 1 << 10;

/// A read between writes can retain a value that a later write replaces, so their number is limited
/// unless the batch [is light](Batch::is_light).
const MAX_INTERLEAVED_READS: usize = 128;

/// Reads, or writes, or writes to a single group with reads between them. Each group's results are in the
/// order of its requests.
#[derive(Debug)]
pub(crate) struct Batch {
    groups: usize,
    /// One for each group, or none while the connection is idle.
    lanes: Vec<Lane>,
    mixed: Option<Mixed>,
    /// Whether the connection's window is backed by the node's budget.
    is_extended: bool,
    has_heavy_writes: bool,
    /// Incremented to expire the confirmations of all lanes.
    epoch: u64,
}

/// The reads between the writes of a batch.
#[derive(Debug)]
struct Mixed {
    group: usize,
    reads: Arc<ReadBatch>,
    count: usize,
}

/// The part of a batch for one group.
#[derive(Debug, Default)]
struct Lane {
    reads: Vec<Bytes>,
    /// The consistency level of `reads`.
    read: Read,
    writes: Vec<Proposal>,
    results: IntoIter<Result<Bytes, Failure>>,
    /// The last epoch in which a write or a linearizable read has succeeded. From then on, the local replica has
    /// every write that was acknowledged before that epoch began.
    confirmed_in: Option<u64>,
}

impl Batch {
    pub(crate) const fn new(groups: usize) -> Self {
        Self { groups, lanes: Vec::new(), mixed: None, is_extended: false, has_heavy_writes: false, epoch: 0 }
    }

    /// Must be called after commands are received, and before they are added.
    pub(crate) fn begin_window(&mut self, is_extended: bool) {
        self.lanes.resize_with(self.groups, Lane::default);
        self.is_extended = is_extended;
        self.expire_confirmations();
    }

    /// Makes the next read of each group ask its leader.
    pub(crate) const fn expire_confirmations(&mut self) {
        self.epoch += 1;
    }

    /// Whether the batch may grow to the size of its window, because the budget of that covers its memory.
    pub(crate) const fn is_light(&self) -> bool {
        self.is_extended && !self.has_heavy_writes
    }

    pub(crate) fn push(&mut self, cluster: &Cluster, group: usize, request: Request) {
        match request {
            Request::Read(read, query) => {
                let lane = &mut self.lanes[group];
                // A transaction with watched keys is linearizable even among bounded reads.
                if lane.reads.is_empty() || !matches!(read, Read::Bounded { .. }) {
                    lane.read = read;
                }
                lane.reads.push(query);
            }
            Request::Write(proposal) => {
                if self.is_light() {
                    self.has_heavy_writes = !is_light_write(proposal.command())
                        || cluster.version.active() < ClusterVersion::V4
                        || cluster.value_store().is_some_and(|store| proposal.may_read_disk(&store.cache));
                }
                self.lanes[group].writes.push(proposal);
            }
        }
    }

    pub(crate) fn has_writes(&self) -> bool {
        self.lanes.iter().any(|lane| !lane.writes.is_empty())
    }

    /// If the batch has reads between its writes: the only group that further writes may go to.
    pub(crate) fn mixed_group(&self) -> Option<usize> {
        self.mixed.as_ref().map(|mixed| mixed.group)
    }

    /// Whether a read of `group` can run right after the last write. All writes must go to that group,
    /// because groups are not ordered with respect to each other.
    pub(crate) fn can_interleave(&self, cluster: &Cluster, group: usize) -> bool {
        self.lanes.iter().enumerate().all(|(index, lane)| lane.writes.is_empty() != (index == group))
            && self.mixed.as_ref().is_none_or(|mixed| mixed.count < MAX_INTERLEAVED_READS || self.is_light())
            && (self.mixed.is_some() || cluster.replicas.get(group).is_some_and(|it| it.has_caught_up()))
            // Cluster version 1 cannot decode the tag.
            && cluster.version.active() > ClusterVersion::FIRST
    }

    /// Adds a read for which [`can_interleave`](Self::can_interleave) holds.
    pub(crate) fn interleave(&mut self, cluster: &Cluster, group: usize, query: Bytes) {
        let writes = &mut self.lanes[group].writes;
        // A window has far fewer than 65,536 commands.
        let position = writes.len().saturating_sub(1) as u16;
        if self.mixed.is_none() {
            let reads =
                cluster.replicas.get(group).and_then(|replica| Some(replica.interleaved_reads()?.batch()));
            self.mixed = reads.map(|reads| Mixed { group, reads: Arc::new(reads), count: 0 });
        }
        if let Some((write, mixed)) = writes.last_mut().zip(self.mixed.as_mut()) {
            write.tag(mixed.reads.push(position, query));
            mixed.count += 1;
        }
    }

    /// The result of the next read that was [interleaved](Self::interleave).
    pub(crate) async fn next_interleaved(
        &mut self,
        platform: &(dyn Platform + 'static),
    ) -> Result<Bytes, Failure> {
        let reads = &self.mixed.as_ref().ok_or(Failure::Skipped)?.reads;
        if !reads.pop_may_block() {
            return reads.pop().ok_or(Failure::Skipped);
        }
        let reads = Arc::clone(reads);
        match platform.blocking(move || reads.pop()).await {
            Ok(reply) => reply.ok_or(Failure::Skipped),
            Err(error) => Err(Failure::Read(ReadError::Failed(error.to_string().into()))),
        }
    }

    /// Ends the batch, once all results are consumed.
    pub(crate) fn finish(&mut self) {
        self.mixed = None;
        self.has_heavy_writes = false;
    }

    /// Frees the memory of a batch that has finished.
    pub(crate) fn release_buffers(&mut self) {
        self.lanes = Vec::new();
    }

    /// Answers a batch that consists of one read, if that is short and has nothing to wait for. The command must
    /// not walk a collection, because the node sends no heartbeats meanwhile.
    pub(crate) fn try_read(&mut self, cluster: &Cluster, group: usize) -> Option<Bytes> {
        let lane = &mut self.lanes[group];
        let query = lane.reads.first().filter(|query| query.len() <= MAX_DIRECT_QUERY_BYTES)?;
        let replica = cluster.replicas.get(group).filter(|replica| cluster.is_exempt(replica, lane.read))?;
        let reply = replica.try_query(lane.consistency(self.epoch), query)?;
        lane.reads.clear();
        lane.note_read(self.epoch);
        Some(reply)
    }

    /// Submits a batch that consists of one request, without allocating.
    pub(crate) async fn submit_single(
        &mut self,
        coordinator: &Coordinator,
        departure: Departure<'_>,
        group: usize,
    ) -> Result<Bytes, Failure> {
        let lane = &mut self.lanes[group];
        let request = match lane.writes.pop() {
            Some(proposal) => Request::Write(proposal),
            None => Request::Read(lane.consistency(self.epoch), lane.reads.pop().ok_or_else(missing)?),
        };
        let confirms = !matches!(request, Request::Read(Read::Bounded { .. }, _));
        let reply = coordinator.submit_unless(departure, group, request).await?;
        lane.confirmed_in = confirms.then_some(self.epoch);
        Ok(reply)
    }

    /// Submits the writes; returns whether any of them may have been executed.
    pub(crate) async fn submit_writes(
        &mut self,
        coordinator: &Coordinator,
        departure: Departure<'_>,
    ) -> bool {
        let bytes = self.lanes.iter().flat_map(|lane| &lane.writes).map(|write| write.command().len()).sum();
        let _in_flight = match coordinator.reserve(departure, bytes).await {
            Ok(permit) => permit,
            Err(failure) => {
                self.lanes.iter_mut().for_each(|lane| lane.fail_writes(&failure));
                return false;
            }
        };
        let mut lanes = Vec::new();
        let mut replicas = Vec::new();
        let epoch = self.epoch;
        for (group, lane) in self.lanes.iter_mut().enumerate() {
            if lane.writes.is_empty() {
                continue;
            }
            let Some(replica) = coordinator.cluster.replicas.get(group) else {
                lane.fail_writes(&Failure::MOVED);
                continue;
            };

            if replica.leader().is_some() {
                coordinator.update_limit(&replica).await;
            }
            lanes.push(lane);
            replicas.push(replica);
        }
        let submitted = lanes.into_iter().zip(&replicas).map(|(lane, replica)| async move {
            if replica.leader().is_none() {
                if let Err(failure) = coordinator.wait_for_leader(departure, replica, lane.writes.len()).await
                {
                    lane.fail_writes(&failure);
                    return false;
                }
                coordinator.update_limit(replica).await;
            }
            let mut stamp = None;
            if !coordinator.cluster.try_stamp_writes(replica, &mut lane.writes) {
                match coordinator.stamp_writes(departure, replica, &mut lane.writes).await {
                    Ok(stamped) => stamp = stamped,
                    Err(failure) => {
                        lane.fail_writes(&failure);
                        return false;
                    }
                }
            }
            let results = replica.write_batch(std::mem::take(&mut lane.writes));
            let results: Vec<_> =
                results.await.into_iter().map(|result| result.map_err(Failure::Write)).collect();
            if results.iter().any(Result::is_ok) {
                lane.confirmed_in = Some(epoch);
                if let Some(stamp) = stamp {
                    stamp.confirm(replica);
                }
            }
            lane.results = results.into_iter();
            lane.results
                .as_slice()
                .iter()
                .any(|result| result.as_ref().err().is_none_or(Failure::may_have_executed))
        });
        join_all(submitted.collect::<Vec<_>>()).await.contains(&true)
    }

    /// Submits the remaining reads of every group whose results are consumed.
    pub(crate) async fn submit_reads(&mut self, cluster: &Cluster) {
        let mut submitted = Vec::new();
        let mut timed_out = None;
        for (group, lane) in self.lanes.iter_mut().enumerate().filter(|(_, lane)| lane.needs_reads()) {
            let count = lane.reads.len();
            let mut reads = std::mem::take(&mut lane.reads);
            let Some(replica) = cluster.replicas.get(group) else {
                lane.results = vec![Err(Failure::Read(ReadError::Left)); count].into_iter();
                continue;
            };
            let mut stamp = None;
            if !cluster.is_exempt(&replica, lane.read) {
                // The time is the node's, so one lane has waited for all.
                let stamped = match &timed_out {
                    None => Box::pin(cluster.stamp_queries(&replica, lane.read, &mut reads)).await,
                    Some(error) => Err(ReadError::clone(error)),
                };
                match stamped {
                    Ok(stamped) => stamp = stamped,
                    Err(error) => {
                        lane.results = vec![Err(Failure::Read(error.clone())); count].into_iter();
                        timed_out = Some(error);
                        continue;
                    }
                }
            }
            let answers = replica.query_all(lane.consistency(self.epoch), reads, MAX_READ_REPLY_BYTES);
            submitted.push((lane, count, answers, stamp.map(|stamp| Box::new((replica, stamp)))));
        }
        for (lane, count, answers, stamped) in submitted {
            let results: Vec<_> = match answers.await {
                Ok(Answers { answers, unanswered }) => {
                    lane.reads = unanswered;
                    lane.note_read(self.epoch);
                    if let Some((replica, stamp)) = stamped.as_deref() {
                        stamp.confirm(replica);
                    }
                    answers.into_iter().map(Ok).collect()
                }
                Err(error) => vec![Err(Failure::Read(error)); count],
            };
            lane.results = results.into_iter();
        }
    }

    /// Whether [`submit_reads`](Self::submit_reads) must be called before this group's next result.
    pub(crate) fn needs_reads(&self, group: usize) -> bool {
        self.lanes[group].needs_reads()
    }

    pub(crate) fn next_result(&mut self, group: usize) -> Result<Bytes, Failure> {
        self.lanes[group].results.next().unwrap_or_else(|| Err(missing()))
    }
}

impl Lane {
    fn fail_writes(&mut self, failure: &Failure) {
        self.results = vec![Err(failure.clone()); std::mem::take(&mut self.writes).len()].into_iter();
    }

    /// The cheapest way to run a read that still satisfies its consistency level.
    fn consistency(&self, epoch: u64) -> Read {
        if self.confirmed_in == Some(epoch) { LOCAL } else { self.read }
    }

    /// Records that a read has succeeded.
    const fn note_read(&mut self, epoch: u64) {
        if !matches!(self.read, Read::Bounded { .. }) {
            self.confirmed_in = Some(epoch);
        }
    }

    fn needs_reads(&self) -> bool {
        self.results.len() == 0 && !self.reads.is_empty()
    }
}

fn missing() -> Failure {
    Failure::Read(ReadError::Failed("internal error: a request has no result".into()))
}
