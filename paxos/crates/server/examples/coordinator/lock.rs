//! Waits for a lock in the order of arrival, with at most four commands.
//!
//! A waiter's *ticket* is a key of its lease, in a folder that belongs to the lock. Their fencing tokens order the tickets.
//! Each waiter watches only the ticket before its own, and the first one watches the lock.

use paxos::service::{Error, Handle};

use super::state::{Command, Coordinator, LeaseId, Refusal};

/// Writes `key` for `lease` once no other lease holds it, and returns the fencing token.
pub(crate) async fn acquire(
    service: &Handle<Coordinator>,
    key: String,
    value: String,
    lease: LeaseId,
) -> Result<Result<u64, Refusal>, Error> {
    let write = Command::Put { key: key.clone(), value, lease: Some(lease) };
    if service.query(&key).await?.get(&key).is_some_and(|entry| entry.lease == Some(lease)) {
        return service.call(&write).await;
    }
    // The length keeps the folders of `a` and `a/b` apart.
    let folder = format!(".waiting/{}:{key}/", key.len());
    let ticket = Ticket { service: service.clone(), key: format!("{folder}{lease}"), lease };
    loop {
        let tickets = service.query(&folder).await?;
        let Some(own) = tickets.get(&ticket.key) else {
            let enqueue = Command::Put { key: ticket.key.clone(), value: String::new(), lease: Some(lease) };
            match service.call(&enqueue).await? {
                Ok(_) => continue,
                refusal => return Ok(refusal),
            }
        };
        let before =
            tickets.iter().filter(|(_, other)| other.token < own.token).max_by_key(|(_, other)| other.token);
        if before.is_none() {
            match service.call(&write).await? {
                Err(Refusal::Locked) => {}
                reply => return Ok(reply),
            }
        }
        let advanced = async {
            match before {
                Some((name, other)) => service.wait_for(name, |found| found.get(name) != Some(other)).await,
                None => {
                    service
                        .wait_for(&key, |found| found.get(&key).is_none_or(|entry| entry.lease.is_none()))
                        .await
                }
            }
        };
        tokio::select! {
            outcome = advanced => outcome?,
            outcome = service.wait_for(&ticket.key, |found| found.get(&ticket.key) != Some(own)) => outcome?,
        };
    }
}

/// Dropping it leaves the queue. If that fails, the ticket ends with its lease.
struct Ticket {
    service: Handle<Coordinator>,
    key: String,
    lease: LeaseId,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        tokio::spawn(self.service.call(&Command::Delete { key: self.key.clone(), lease: Some(self.lease) }));
    }
}
