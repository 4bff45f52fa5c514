//! Delivers a host's answers, and measures the requests for the metrics and for admission control.

use std::{mem, time::Duration};

use crate::{
    cause::{Code, Reason},
    core::Rejection,
    error::{ChangeError, ProposeError, ReadError, TransferError},
    host::{Answer, Failure, Read},
    node::{
        admission::{Admission, Limiter},
        config::Config,
        request::{Caller, Part, Reader, Reply},
        shared::Shared,
        slow::SlowLog,
    },
    snapshot::SnapshotError,
    state_machine::FaultKind,
    types::Time,
};

/// Logs an event with the group and the node of a [`Shared`].
macro_rules! log {
    ($level:ident, $shared:expr, $($event:tt)*) => {
        tracing::$level!(group = %$shared.id, node = %$shared.node, $($event)*)
    };
}

pub(super) struct Callers {
    commands: Completions,
    /// Only reads that a quorum has confirmed.
    reads: Completions,
    slow_proposals: SlowLog,
    slow_applies: SlowLog,
    slow_reads: SlowLog,
    max_command_bytes: usize,
}

/// A limiter, and the requests that have completed since it was last updated.
struct Completions {
    limiter: Limiter,
    count: usize,
    fastest: Duration,
    last: Time,
}

impl Completions {
    fn new(target: Duration, max: usize, now: Time) -> Self {
        Self { limiter: Limiter::new(target, max, now), count: 0, fastest: Duration::MAX, last: now }
    }

    fn add(&mut self, count: usize, took: Duration, now: Time) {
        self.count += count;
        self.fastest = self.fastest.min(took);
        self.last = now;
    }

    /// Updates the limiter. Returns the new limit, if it has set one.
    fn adjust(&mut self, admission: &Admission) -> Option<usize> {
        if self.count == 0 {
            return None;
        }
        let limit = self.limiter.completed(admission, self.last, self.count, self.fastest);
        self.count = 0;
        self.fastest = Duration::MAX;
        limit
    }
}

impl Callers {
    pub(super) fn new(config: &Config, now: Time) -> Self {
        Self {
            commands: Completions::new(config.target_delay, config.replica.max_pending_commands, now),
            reads: Completions::new(config.target_delay, config.replica.max_pending_reads, now),
            slow_proposals: SlowLog::new(config.slow_proposal),
            slow_applies: SlowLog::new(config.slow_apply),
            slow_reads: SlowLog::new(config.slow_read),
            max_command_bytes: config.replica.max_command_bytes,
        }
    }

    /// Adapts the admission limits to the requests that have completed in this iteration.
    pub(super) fn adjust_limits(&mut self, shared: &Shared) {
        if let Some(limit) = self.commands.adjust(&shared.admissions.commands) {
            shared.metrics.proposals_limit.set(limit as u64);
        }
        self.reads.adjust(&shared.admissions.reads);
    }

    pub(super) fn note_run(&mut self, shared: &Shared, commands: usize, took: Duration, now: Time) {
        if let Some(suppressed) = self.slow_applies.note(took, now) {
            log!(warn, shared, commands, millis = took.as_millis() as u64, suppressed, "slow apply");
        }
    }

    #[inline]
    pub(super) fn answer_part(
        &self,
        shared: &Shared,
        caller: &mut Caller,
        position: usize,
        answer: Answer<'_>,
    ) {
        if let Caller::Proposal { reply: Reply::Many(batch), .. } = caller
            && let Some(part) = batch.parts.get_mut(position)
            && let Part::Open { bytes } = *part
        {
            *part = Part::Ended(match answer {
                Answer::Applied { reply, .. } => Ok(reply),
                failure => Err(self.error_of(shared, bytes, &failure)),
            });
        }
    }

    #[inline]
    pub(super) fn answer(&mut self, shared: &Shared, caller: Caller, answer: Answer<'_>) {
        match caller {
            Caller::Proposal { reply, since, weight } => {
                shared.admissions.commands.ended(weight);
                let earlier = reply.applied();
                let Answer::Applied { command, reply: mut result, now } = answer else {
                    if earlier > 0 {
                        self.note_applied(shared, earlier, since, shared.clock.now());
                    }
                    return reply
                        .send(|bytes| Err(self.error_of(shared, bytes.unwrap_or(weight.bytes), &answer)));
                };
                let packed = weight.count.saturating_sub(reply.commands());
                let took = self.note_applied(shared, earlier + 1 + packed, since, now);
                if let Some(suppressed) = self.slow_proposals.note(took, now) {
                    let millis = took.as_millis() as u64;
                    log!(warn, shared, proposal = ?command.id, millis, suppressed, "slow proposal");
                }
                reply.send(|_| Ok(mem::take(&mut result)));
            }
            Caller::Read(reader) => self.answer_read(shared, reader, answer),
            Caller::Change(reply) => reply.answer(match answer {
                Answer::Changed(result) => result.map_err(ChangeError::Refused),
                Answer::Stopped(why) => Err(ChangeError::Stopped(why)),
                _ => Err(ChangeError::Unknown),
            }),
            Caller::Transfer(reply) => reply.answer(match answer {
                Answer::Transferred(result) => result.map_err(TransferError::Rejected),
                _ => Err(TransferError::Stopped(shared.stop_reason())),
            }),
            Caller::Save(reply) => reply.answer(match answer {
                Answer::Saved(result) => result,
                _ => Err(SnapshotError::Stopped(shared.stop_reason())),
            }),
            Caller::Sync(reply) => reply.answer(matches!(answer, Answer::Synced)),
        }
    }

    /// Returns how long the commands have taken.
    #[inline]
    fn note_applied(&mut self, shared: &Shared, count: usize, since: Time, now: Time) -> Duration {
        let took = now.since(since);
        shared.metrics.commit_duration.record_times(took, count as u64);
        self.commands.add(count, took, now);
        took
    }

    /// Counts a command of this size that has failed.
    #[cold]
    fn error_of(&self, shared: &Shared, bytes: usize, answer: &Answer<'_>) -> ProposeError {
        let error = match *answer {
            Answer::Rejected(Rejection::NotLeader { leader }) => ProposeError::NotLeader { leader },
            Answer::Rejected(Rejection::Overloaded) => {
                ProposeError::Overloaded { retry_after: shared.admissions.commands.retry_after() }
            }
            Answer::Rejected(Rejection::TooLarge) => {
                ProposeError::TooLarge { bytes, max: self.max_command_bytes }
            }
            Answer::Rejected(Rejection::Expired) => ProposeError::Expired,
            Answer::Rejected(Rejection::Leaving) => ProposeError::Leaving,
            Answer::Stopped(ref why) => ProposeError::Stopped(why.clone().into()),
            Answer::Refused(cause, ref why) => ProposeError::Stopped(Reason::unavailable(cause, why.clone())),
            Answer::Skipped => ProposeError::Skipped,
            _ => {
                shared.metrics.proposals_failed.increment();
                ProposeError::Unknown
            }
        };
        if let Some(counter) = shared.metrics.rejected.of_proposal(&error) {
            counter.increment();
        }
        error
    }

    fn answer_read(&mut self, shared: &Shared, reader: Reader, answer: Answer<'_>) {
        shared.admissions.reads.ended(reader.weight);
        let Answer::Read { query, result, applied, by_lease, now } = answer else {
            return fail_read(shared, reader, answer);
        };
        let Reader { reply, since, read, weight } = reader;
        let took = now.since(since);
        if !by_lease && !matches!(read, Read::Bounded { .. } | Read::Stale { .. }) {
            self.reads.add(weight.count, took, now);
        }
        match result {
            Ok(answers) => reply.answer(query, answers, applied, &shared.answer_quota),
            Err(failure) => reply.refuse(query_failed(shared, failure)),
        }
        match read {
            Read::Lease if by_lease => shared.metrics.lease_reads.increment(),
            Read::Lease => shared.metrics.lease_fallbacks.increment(),
            Read::Linearizable => {
                shared.metrics.read_index_duration.record(took);
                if let Some(suppressed) = self.slow_reads.note(took, now) {
                    log!(warn, shared, millis = took.as_millis() as u64, suppressed, "slow read");
                }
            }
            Read::Bounded { .. } | Read::Stale { .. } => {}
        }
    }
}

/// Fails a read that was not executed.
#[cold]
fn fail_read(shared: &Shared, reader: Reader, answer: Answer<'_>) {
    let rejected = &shared.metrics.rejected;
    let error = match answer {
        Answer::Abandoned => return,
        Answer::Left => ReadError::Left,
        Answer::Rejected(Rejection::NotLeader { leader }) => ReadError::NotLeader { leader },
        Answer::Rejected(Rejection::Overloaded) => {
            ReadError::Overloaded { retry_after: shared.admissions.reads.retry_after() }
        }
        Answer::Rejected(_) => ReadError::Expired,
        Answer::ReadersBusy => ReadError::ReadersBusy,
        Answer::Refused(cause, why) => ReadError::Stopped(Reason::unavailable(cause, why)),
        Answer::Stopped(why) => ReadError::Stopped(why.into()),
        _ => ReadError::Stopped(shared.stop_reason().into()),
    };
    match error {
        ReadError::Left => rejected.leaving.increment(),
        ReadError::Stopped(_) => rejected.stopped.add(reader.weight.count as u64),
        _ => rejected.of_read(&error).increment(),
    }
    reader.reply.refuse(error);
}

fn query_failed(shared: &Shared, failure: Failure) -> ReadError {
    shared.metrics.rejected.failed.increment();
    match failure {
        // Clients can cause these errors at will, so they must not fill the log.
        Failure::Error(fault) => {
            log!(debug, shared, why = fault.why.as_str(), "a query failed");
            let code = (fault.kind != FaultKind::Ordinary).then_some(Code::Internal);
            ReadError::Failed(Reason::new(code, fault.why))
        }
        Failure::Panic(why) => {
            log!(error, shared, why = why.as_str(), "a query failed");
            ReadError::Failed(Reason::new(Some(Code::Internal), why))
        }
    }
}
