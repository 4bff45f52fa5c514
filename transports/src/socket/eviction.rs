//! Chooses the connection that a full port closes in favor of a new one.
//!
//! The victim is from the address with the most evictable connections, and is their median by age. The younger half
//! makes way for newcomers. The older half has time to finish its handshakes, even if all clients reconnect at once.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    net::IpAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::{AbortHandle, Abortable};
use tokio::time::{Instant, sleep_until};

use crate::lock::locked;

/// Every connection has this long to identify itself.
const MIN_AGE: Duration = Duration::from_millis(20);

/// The connections of a port that are idle or unauthenticated.
#[derive(Debug, Default)]
pub struct Evictable(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    last_number: u64,
    /// Each list is ordered by number, and is not empty.
    by_address: BTreeMap<IpAddr, Vec<Candidate>>,
}

#[derive(Debug)]
struct Candidate {
    number: u64,
    since: Instant,
    connection: AbortHandle,
}

/// A connection's entry in [`Evictable`]. Dropping it protects the connection permanently.
#[derive(Debug)]
pub struct Ticket {
    state: Arc<Mutex<State>>,
    address: IpAddr,
    /// Changes only while `state` is locked.
    number: AtomicU64,
    connection: AbortHandle,
}

impl Evictable {
    /// Adds a connection from `address`. The future ends early if it is evicted.
    pub fn add<F: Future>(&self, address: IpAddr, serve: impl FnOnce(Ticket) -> F) -> Abortable<F> {
        let (connection, registration) = AbortHandle::new_pair();
        let ticket = Ticket { state: Arc::clone(&self.0), address, number: 0.into(), connection };
        ticket.expose();
        Abortable::new(serve(ticket), registration)
    }

    /// Closes one connection, and returns its address. `None` if all are protected. Cancel safe.
    pub async fn evict(&self) -> Option<IpAddr> {
        // Connections that keep sending requests never grow old.
        let deadline = Instant::now() + MIN_AGE;
        loop {
            let due = {
                let mut state = locked(&self.0);
                let busiest = state
                    .by_address
                    .iter()
                    .max_by_key(|(_, all)| (all.len(), all.first().map(|it| Reverse(it.number))));
                let (&address, all) = busiest?;
                let &Candidate { number, since, ref connection } = all.get((all.len() - 1) / 2)?;
                let due = deadline.min(since + MIN_AGE);
                if due <= Instant::now() {
                    connection.abort();
                    state.remove(address, number);
                    return Some(address);
                }
                due
            };
            sleep_until(due).await;
        }
    }
}

impl State {
    fn remove(&mut self, address: IpAddr, number: u64) {
        let Some(all) = self.by_address.get_mut(&address) else { return };
        if let Ok(position) = all.binary_search_by_key(&number, |it| it.number) {
            all.remove(position);
        }
        if all.is_empty() {
            self.by_address.remove(&address);
        }
    }
}

impl Ticket {
    /// Keeps the connection open until the next [`expose`](Self::expose).
    pub fn protect(&self) {
        locked(&self.state).remove(self.address, self.number.load(Relaxed));
    }

    /// Makes the connection evictable, as if it were new.
    pub fn expose(&self) {
        let mut state = locked(&self.state);
        state.last_number += 1;
        let number = state.last_number;
        state.remove(self.address, self.number.swap(number, Relaxed));
        let candidate = Candidate { number, since: Instant::now(), connection: self.connection.clone() };
        state.by_address.entry(self.address).or_default().push(candidate);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.protect();
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_busiest_address_loses_its_median_connection_and_a_protected_one_stays() {
        let evictable = Evictable::default();
        let mut tickets = Vec::new();
        let mut open = BTreeMap::new();
        for (number, host) in [1, 2, 2, 2, 2, 3].into_iter().enumerate() {
            let connection = evictable.add([10, 0, 0, host].into(), |ticket| {
                tickets.push(ticket);
                pending::<()>()
            });
            open.insert(number, connection);
        }
        tickets[4].protect();
        assert_eq!(evictable.evict().now_or_never(), None, "all are too young");
        let mut order = Vec::new();
        while evictable.evict().await.is_some() {
            order.extend(open.extract_if(.., |_, it| it.now_or_never().is_some()).map(|(number, _)| number));
        }
        assert_eq!(order, [2, 1, 0, 3, 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_keeps_renewing_its_ticket_is_evicted_too() {
        let evictable = Evictable::default();
        let connection = evictable.add([10, 0, 0, 1].into(), async |ticket| {
            for _ in 0..4 {
                tokio::time::sleep(MIN_AGE / 2).await;
                ticket.expose();
            }
        });
        let (evicted, ended) = tokio::join!(evictable.evict(), connection);
        assert!(evicted.is_some() && ended.is_err());
    }
}
