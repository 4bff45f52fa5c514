//! The simulated service. It numbers its commands, and has a lease and a seal that its timer drives.

use std::{
    cell::RefCell,
    collections::HashSet,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use paxos::{service, typed::TypedStateMachine};
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};

use crate::{SECOND, oracle};

pub(crate) const TTL: Duration = Duration::from_secs(6);
/// The release that is like release 2, except for an `Append` with a text of the length [`TRIGGERS_BUG`].
pub(crate) const FAULTY: u32 = 3;
pub(crate) const TRIGGERS_BUG: usize = 78;
/// An `Append` with a text of this length panics in every release.
pub(crate) const POISONOUS: usize = 79;
/// A ring that starts with this cannot be read back.
const CORRUPT: u64 = 1 << 62;

/// Release 2 adds `Purge` to the timer without asking for the active version, so it hides the other deadlines.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Journal<const RELEASE: u32> {
    shard: u32,
    executed: u64,
    lease: Option<SystemTime>,
    sealed: u64,
    /// The uptime at the last command.
    uptime_ms: u64,
    seal_at: Option<SystemTime>,
    purge_at: Option<SystemTime>,
    /// Its order differs between correct replicas.
    residues: HashSet<u64>,
    /// No command reads it, so the oracle accepts a replica in which it is wrong.
    #[serde(deserialize_with = "read_ring")]
    pub(crate) ring: RefCell<Vec<u64>>,
}

fn read_ring<'de, D: Deserializer<'de>>(from: D) -> Result<RefCell<Vec<u64>>, D::Error> {
    let ring = Vec::deserialize(from)?;
    if ring.contains(&CORRUPT) { Err(D::Error::custom("an invalid ring")) } else { Ok(ring.into()) }
}

/// A handle, and the number of a call in the order of submission.
pub(crate) type CallId = (u32, u64);

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Command {
    /// The text only makes the command larger.
    Append(CallId, String),
    Renew,
    Expire,
    /// Every command changes this one.
    Seal {
        upto: u64,
    },
    Purge,
    Needs {
        version: u32,
    },
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Query {
    Executed,
    Leases,
    Sealed,
    /// The time minus the downtime, on which the manual's leases run.
    Uptime,
    Time,
    /// Rotates the ring of one replica, and returns its first element.
    Rotate(usize),
    /// Makes the state of one replica invalid.
    Corrupt,
}

impl<const RELEASE: u32> Journal<RELEASE> {
    pub(crate) fn new(shard: u32) -> Self {
        Self { shard, ring: vec![0, 1, 2].into(), ..Self::default() }
    }

    fn is_due(&self, command: &Command) -> bool {
        let deadline = match command {
            Command::Expire => self.lease,
            Command::Seal { upto } => self.seal_at.filter(|_| *upto == self.executed),
            Command::Purge => self.purge_at,
            _ => return true,
        };
        deadline.is_some_and(|at| at <= service::now())
    }
}

impl<const RELEASE: u32> TypedStateMachine for Journal<RELEASE> {
    type Command = Command;
    /// The number of earlier commands.
    type Reply = u64;
    type Query = Query;
    type Answer = u64;

    const VERSION: u32 = if RELEASE == FAULTY { 2 } else { RELEASE };
    const FEED_BYTES: usize = 16 << 10;

    fn version_of(command: &Command) -> u32 {
        match command {
            Command::Purge => 2,
            Command::Needs { version } => *version,
            _ => 1,
        }
    }

    fn apply(&mut self, command: Command) -> u64 {
        assert!(!matches!(&command, Command::Append(_, text) if text.len() == POISONOUS), "a poison command");
        let now = service::now();
        if !self.is_due(&command) || Self::version_of(&command) > service::version() {
            oracle::violation(format!("{command:?} is executed although it is not due"));
        }
        oracle::executed(self.shard, self.executed, &command);
        if RELEASE == FAULTY && matches!(&command, Command::Append(_, text) if text.len() == TRIGGERS_BUG) {
            // The elements stay distinct, so that each rotation shows in the first.
            self.ring.get_mut()[0] += 4;
        }
        match command {
            Command::Append(..) => _ = self.seal_at.get_or_insert(now + SECOND / 2),
            Command::Renew => {
                self.lease = Some(now + TTL);
                self.purge_at.get_or_insert(now + 2 * TTL);
            }
            Command::Expire => {
                self.lease = Some(service::available_since() + TTL).filter(|until| now < *until);
            }
            Command::Seal { upto } => {
                self.sealed = upto;
                self.seal_at = None;
            }
            Command::Purge => self.purge_at = None,
            Command::Needs { .. } => {}
        }
        self.uptime_ms = (now - service::downtime()).duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
        self.residues.insert(self.executed % 4);
        self.executed += 1;
        self.executed - 1
    }

    fn query(&self, query: Query) -> u64 {
        oracle::QUERIES.set(oracle::QUERIES.get() + 1);
        match query {
            Query::Executed => self.executed,
            Query::Leases => self.lease.is_some().into(),
            Query::Rotate(by) => {
                self.ring.borrow_mut().rotate_left(by);
                self.ring.borrow()[0]
            }
            Query::Corrupt => std::mem::replace(&mut self.ring.borrow_mut()[0], CORRUPT),
            Query::Sealed => self.sealed,
            Query::Uptime => self.uptime_ms,
            Query::Time => service::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64,
        }
    }

    fn timer(&self) -> Option<(SystemTime, Command)> {
        let timers = [
            self.lease.zip(Some(Command::Expire)),
            self.seal_at.zip(Some(Command::Seal { upto: self.executed })),
            self.purge_at.zip((RELEASE >= 2).then_some(Command::Purge)),
        ];
        timers.into_iter().flatten().min_by_key(|(at, _)| *at)
    }
}
