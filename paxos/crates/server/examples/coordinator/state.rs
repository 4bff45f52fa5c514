//! Keys and leases. A key that belongs to a lease is a lock: only that lease can change it, and it is deleted when the
//! lease ends.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, SystemTime},
};

use paxos::{service, typed::TypedStateMachine};
use serde::{Deserialize, Serialize};

const MAX_TTL: Duration = Duration::from_hours(24);
/// Keeps one command short. The timer runs again at once if more are due.
const EXPIRIES_PER_COMMAND: usize = 2_000;
/// Naming each folder of a key takes quadratic time.
const MAX_NOTIFIED_FOLDERS: usize = 64;

/// The fencing token of the command that granted the lease, so no id is used again after a restore.
pub(crate) type LeaseId = u64;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Coordinator {
    keys: BTreeMap<String, Entry>,
    leases: BTreeMap<LeaseId, Lease>,
    expiries: BTreeSet<(SystemTime, LeaseId)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) value: String,
    pub(crate) lease: Option<LeaseId>,
    /// The fencing token of the last write.
    pub(crate) token: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct Lease {
    ttl: Duration,
    until: SystemTime,
    keys: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) enum Command {
    Put {
        key: String,
        value: String,
        lease: Option<LeaseId>,
    },
    Delete {
        key: String,
        lease: Option<LeaseId>,
    },
    Grant(Duration),
    Renew(LeaseId),
    Revoke(LeaseId),
    /// Sent by the timer.
    Expire,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refusal {
    Locked,
    NoSuchLease,
    TtlTooLong,
}

impl TypedStateMachine for Coordinator {
    type Command = Command;
    /// The command's fencing token.
    type Reply = Result<u64, Refusal>;
    /// A key, or a folder if it ends with `/`.
    type Query = String;
    type Answer = BTreeMap<String, Entry>;

    fn apply(&mut self, command: Command) -> Self::Reply {
        let token = service::fencing_token();
        match command {
            Command::Put { key, value, lease } => {
                if let Some(lease) = self.claim(&key, lease)? {
                    lease.keys.insert(key.clone());
                }
                notify(&key);
                self.keys.insert(key, Entry { value, lease, token });
            }
            Command::Delete { key, lease } => {
                if let Some(lease) = self.claim(&key, lease)? {
                    lease.keys.remove(&key);
                }
                notify(&key);
                self.keys.remove(&key);
            }
            Command::Grant(ttl) if ttl > MAX_TTL => return Err(Refusal::TtlTooLong),
            Command::Grant(ttl) => {
                self.leases.insert(token, Lease { ttl, until: service::now(), keys: BTreeSet::new() });
                self.renew(token, service::now())?;
            }
            Command::Renew(lease) => _ = self.renew(lease, service::now())?,
            Command::Revoke(lease) => self.revoke(lease)?,
            Command::Expire => self.expire()?,
        }
        Ok(token)
    }

    fn query(&self, path: String) -> Self::Answer {
        let is_wanted = |key: &str| key == path || (path.ends_with('/') && key.starts_with(&path));
        let found = self.keys.range(path.clone()..).take_while(|(key, _)| is_wanted(key));
        found.map(|(key, entry)| (key.clone(), entry.clone())).collect()
    }

    fn topic(path: &String) -> Option<String> {
        Some(path.clone())
    }

    fn timer(&self) -> Option<(SystemTime, Command)> {
        self.expiries.first().map(|(until, _)| (*until, Command::Expire))
    }
}

impl Coordinator {
    /// Checks that `lease` may change `key`.
    fn claim(&mut self, key: &str, lease: Option<LeaseId>) -> Result<Option<&mut Lease>, Refusal> {
        let found = lease.map(|id| self.leases.get_mut(&id).ok_or(Refusal::NoSuchLease)).transpose()?;
        let holder = self.keys.get(key).and_then(|entry| entry.lease);
        if holder.is_none() || holder == lease { Ok(found) } else { Err(Refusal::Locked) }
    }

    /// Counts the lease from `start`, and returns when it ends.
    fn renew(&mut self, id: LeaseId, start: SystemTime) -> Result<SystemTime, Refusal> {
        let lease = self.leases.get_mut(&id).ok_or(Refusal::NoSuchLease)?;
        self.expiries.remove(&(lease.until, id));
        lease.until = start + lease.ttl;
        self.expiries.insert((lease.until, id));
        Ok(lease.until)
    }

    fn revoke(&mut self, id: LeaseId) -> Result<(), Refusal> {
        let lease = self.leases.remove(&id).ok_or(Refusal::NoSuchLease)?;
        self.expiries.remove(&(lease.until, id));
        for key in lease.keys {
            notify(&key);
            self.keys.remove(&key);
        }
        Ok(())
    }

    fn expire(&mut self) -> Result<(), Refusal> {
        let now = service::now();
        let due = self.expiries.range(..=(now, LeaseId::MAX)).take(EXPIRIES_PER_COMMAND);
        for id in due.map(|(_, id)| *id).collect::<Vec<_>>() {
            // Nobody can renew a lease during an outage, so each gets its whole TTL after one.
            if self.renew(id, service::available_since())? <= now {
                self.revoke(id)?;
            }
        }
        Ok(())
    }
}

/// Wakes the watches of `key` and of its folders.
fn notify(key: &str) {
    if key.matches('/').count() > MAX_NOTIFIED_FOLDERS {
        return service::changed_all();
    }
    service::changed(key);
    key.match_indices('/').for_each(|(end, _)| service::changed(&key[..=end]));
}
