//! Compares what the replicas execute with each other, and with what the calls return.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fmt::{self, Arguments},
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    time::Duration,
};

use paxos::service::{self, Error};
use tokio::time::Instant;
use tracing_subscriber::fmt::{format::Writer, time::FormatTime};

use crate::journal::{CallId, Command};

#[derive(Default)]
struct Oracle {
    /// Each shard's commands with their fencing tokens and downtimes, as the first replica has executed them.
    logs: BTreeMap<u32, Vec<(Command, u64, Duration)>>,
    /// Each executed call's index in its log.
    calls: BTreeMap<CallId, u64>,
    outcomes: Vec<(CallId, Result<u64, Error>)>,
    unordered_ids: u32,
    violation: Option<String>,
}

thread_local! {
    static ORACLE: RefCell<Oracle> = RefCell::default();
    pub(crate) static BEGAN: Instant = Instant::now();
    pub(crate) static QUERIES: Cell<u64> = const { Cell::new(0) };
}

/// A failed test shows these lines.
pub(crate) fn note(event: Arguments<'_>) {
    println!("{:9.3} {event}", BEGAN.with(Instant::elapsed).as_secs_f64());
}

/// The true time since the beginning of the run.
pub(crate) fn elapsed() -> Duration {
    BEGAN.with(Instant::elapsed)
}

pub(crate) struct VirtualTime;

impl FormatTime for VirtualTime {
    fn format_time(&self, to: &mut Writer<'_>) -> fmt::Result {
        write!(to, "{:9.3}", BEGAN.with(Instant::elapsed).as_secs_f64())
    }
}

/// For code in which the node or tokio would catch a panic.
pub(crate) fn violation(why: String) {
    ORACLE.with_borrow_mut(|oracle| {
        if oracle.violation.is_none() {
            note(format_args!("violation: {why}"));
            oracle.violation = Some(why);
        }
    });
}

pub(crate) fn executed(shard: u32, index: u64, command: &Command) {
    let checked = ORACLE.with_borrow_mut(|Oracle { logs, calls, .. }| {
        let entry = (command.clone(), service::fencing_token(), service::downtime());
        let log = logs.entry(shard).or_default();
        match log.get(index as usize) {
            Some(first) if *first == entry => return Ok(()),
            Some(_) => return Err(format!("the replicas of shard {shard} differ in command {index}")),
            None => log.push(entry),
        }
        let Command::Append(id, _) = *command else { return Ok(()) };
        let later = calls.range(id..=(id.0, u64::MAX)).next().map(|(later, _)| *later);
        calls.insert(id, index);
        later.map_or(Ok(()), |later| Err(format!("call {id:?} is applied after call {later:?}")))
    });
    checked.unwrap_or_else(violation);
}

pub(crate) fn answered(id: CallId, outcome: Result<u64, Error>) {
    ORACLE.with_borrow_mut(|oracle| oracle.outcomes.push((id, outcome)));
}

/// For a call that must be executed at most once, but in no particular order.
pub(crate) fn unordered_id() -> CallId {
    ORACLE.with_borrow_mut(|oracle| {
        oracle.unordered_ids += 1;
        (oracle.unordered_ids, 0)
    })
}

pub(crate) fn index_of(id: CallId) -> Option<u64> {
    ORACLE.with_borrow(|oracle| oracle.calls.get(&id).copied())
}

pub(crate) fn command(shard: u32, index: u64) -> Option<Command> {
    ORACLE.with_borrow(|oracle| Some(oracle.logs.get(&shard)?.get(index as usize)?.0.clone()))
}

pub(crate) fn log_length(shard: u32) -> u64 {
    ORACLE.with_borrow(|oracle| oracle.logs.get(&shard).map_or(0, Vec::len) as u64)
}

pub(crate) fn check() {
    ORACLE.with_borrow(|oracle| {
        assert_eq!(oracle.violation, None);
        for (id, outcome) in &oracle.outcomes {
            let index = oracle.calls.get(id);
            let is_true = match outcome {
                Ok(reply) => index == Some(reply),
                Err(Error::Unknown) => true,
                Err(Error::ReplyLost) => index.is_some(),
                Err(Error::Unavailable(_)) => index.is_none(),
                Err(_) => false,
            };
            assert!(is_true, "call {id:?} has returned {outcome:?}, but was executed at {index:?}");
        }
    });
}

pub(crate) fn fingerprint() -> u64 {
    ORACLE.with_borrow(|oracle| BuildHasherDefault::<DefaultHasher>::new().hash_one(&oracle.logs))
}
