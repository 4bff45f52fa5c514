//! Takes memory back from clients while a port is tight.

use std::{
    cmp::Reverse,
    convert::Infallible,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use paxos_transports::internal::Ticket;
use tokio::time::sleep;

use super::{
    client::{Client, Protocol},
    holder::Holding,
    port::Budget,
};

const INTERVAL: Duration = Duration::from_millis(100);
/// Inspections are counted instead of time, so that a node's own pause is not blamed on its clients.
const MAX_STALLS: u32 = 20;

/// The connections of a port.
pub(crate) struct Clients {
    budget: Arc<Budget>,
    all: Mutex<Vec<Weak<Client>>>,
}

impl Clients {
    pub(crate) fn new(budget: Arc<Budget>) -> Arc<Self> {
        Arc::new(Self { budget, all: Mutex::default() })
    }

    pub(crate) fn add(&self, peer: SocketAddr, protocol: Protocol, ticket: Ticket) -> Arc<Client> {
        let client = Client::new(Arc::clone(&self.budget), peer, protocol, ticket);
        let mut all = self.all();
        if all.len() == all.capacity() {
            all.retain(|client| client.strong_count() > 0);
            // Otherwise a full port would be searched for each new connection.
            let open = all.len();
            all.reserve(open);
        }
        all.push(Arc::downgrade(&client));
        client
    }

    /// Has no timer unless the port is tight.
    pub(crate) async fn shed(&self) -> Infallible {
        loop {
            self.budget.tightened.notified().await;
            while self.budget.is_tight() {
                let clients = self.all().iter().filter_map(Weak::upgrade).collect();
                inspect(self.budget.limit, clients);
                sleep(INTERVAL).await;
            }
        }
    }

    fn all(&self) -> MutexGuard<'_, Vec<Weak<Client>>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn inspect(limit: usize, mut clients: Vec<Arc<Client>>) {
    clients.retain(|client| client.bytes.load(Relaxed) > 0);
    let calls: Vec<_> = clients.iter().map(|client| client.calls()).collect();
    let holdings: Vec<Vec<_>> = calls.iter().map(|all| all.iter().map(|it| it.inspect()).collect()).collect();
    for client in blocked(limit, &holdings) {
        clients.get(client).inspect(|client| client.disconnect.cancel());
    }
    for (client, call) in victims(limit, &holdings) {
        calls.get(client).and_then(|all| all.get(call)).inspect(|call| call.shed());
    }
}

/// The positions of the calls to end: those that have stalled, and then, to repay an overdraft, the newest ones
/// of the clients that hold most. Each client's calls are ordered by age, oldest first.
fn victims(limit: usize, clients: &[Vec<Holding>]) -> Vec<(usize, usize)> {
    let mut victims = Vec::new();
    let mut remaining = Vec::new();
    for (client, calls) in clients.iter().enumerate() {
        let charged = calls.iter().enumerate().filter(|(_, it)| it.bytes > 0 && !it.has_ended);
        let (stalled, live): (Vec<_>, Vec<_>) = charged.partition(|(_, it)| it.stalls >= MAX_STALLS);
        victims.extend(stalled.into_iter().map(|(call, _)| (client, call)));
        remaining.push((live.iter().map(|(_, it)| it.bytes).sum::<usize>(), client, live));
    }
    let share = limit / clients.len().max(1);
    let mut total: usize = remaining.iter().map(|(own, ..)| own).sum();
    remaining.sort_by_key(|&(own, ..)| Reverse(own));
    for (mut own, client, calls) in remaining {
        for (call, holding) in calls.into_iter().rev().filter(|(_, it)| it.awaits_client) {
            if total <= limit || own <= share {
                break;
            }
            total -= holding.bytes;
            own -= holding.bytes;
            victims.push((client, call));
        }
    }
    victims
}

/// The positions of the clients to disconnect. If one does not even read its socket, the chunk that is partly
/// written outlives the reset of its stream. Such chunks may hold a quarter of the budget.
fn blocked(limit: usize, clients: &[Vec<Holding>]) -> Vec<usize> {
    let is_stuck = |call: &&Holding| call.has_ended && call.stalls >= MAX_STALLS;
    let stuck = clients.iter().map(|calls| calls.iter().filter(is_stuck).map(|it| it.bytes).sum::<usize>());
    let mut stuck: Vec<_> = stuck.zip(0..).collect();
    stuck.sort_unstable();
    let mut total = 0;
    let beyond = stuck.into_iter().skip_while(|(bytes, _)| {
        total += bytes;
        total <= limit / 4
    });
    beyond.map(|(_, client)| client).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn moving(bytes: usize) -> Holding {
        Holding { bytes, awaits_client: true, stalls: 0, has_ended: false }
    }

    #[test]
    fn the_newest_calls_of_the_largest_client_repay_an_overdraft() {
        assert_eq!(victims(100, &[vec![moving(20)], vec![moving(10); 8]]), []);
        assert_eq!(victims(100, &[vec![moving(35)], vec![moving(10); 8]]), [(1, 7), (1, 6)]);
    }

    #[test]
    fn a_small_client_does_not_pay_for_calls_that_are_being_executed() {
        let executing = Holding { awaits_client: false, ..moving(100) };
        assert_eq!(victims(100, &[vec![executing], vec![moving(20)]]), []);
    }

    #[test]
    fn only_the_largest_remains_of_ended_calls_cost_their_connections() {
        let stuck = |bytes| vec![Holding { stalls: MAX_STALLS, has_ended: true, ..moving(bytes) }];
        assert_eq!(blocked(100, &[stuck(25), vec![moving(70)]]), [0_usize; 0]);
        assert_eq!(blocked(100, &[stuck(10), stuck(20), stuck(5), vec![moving(60)]]), [1]);
    }

    #[test]
    fn stalled_calls_pay_first_unless_they_hold_nothing() {
        let stalled = |bytes| Holding { stalls: MAX_STALLS, ..moving(bytes) };
        let ended = Holding { has_ended: true, ..stalled(10) };
        assert_eq!(victims(100, &[vec![moving(90)], vec![stalled(0), stalled(20), ended]]), [(1, 1)]);
    }
}
