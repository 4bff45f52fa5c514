//! A counter workload and a check of its results.

#![allow(clippy::cast_possible_wrap, reason = "counts are far below 2^63")]

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread::JoinHandle,
    time::Duration,
};

use kvstore_testkit::HOST;
use redis::cmd;

/// The results of one client's increments.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(crate) acknowledged: Vec<i64>,
    pub(crate) unknown: usize,
}

/// Checks the final `count`: every acknowledged increment counts exactly once, and every increment with an
/// unknown outcome at most once.
pub(crate) fn check(tallies: &[Tally], count: i64) -> Result<(), String> {
    let mut acknowledged: Vec<i64> = tallies.iter().flat_map(|tally| tally.acknowledged.clone()).collect();
    let unknown: usize = tallies.iter().map(|tally| tally.unknown).sum();
    let all = acknowledged.len();
    let possible = all as i64..=(all + unknown) as i64;
    if !possible.contains(&count) {
        return Err(format!("the counter is {count}, expected {possible:?}"));
    }
    acknowledged.sort_unstable();
    acknowledged.dedup();
    if acknowledged.len() < all || acknowledged.iter().any(|number| !(1..=count).contains(number)) {
        return Err("an increment returned a duplicate or out-of-range value".to_owned());
    }
    if all == 0 { Err("nothing was acknowledged".to_owned()) } else { Ok(()) }
}

/// Clients that increment the key `n` until they are stopped.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Tally>>,
}

impl Load {
    /// Starts `clients` clients that cycle through `ports` and sleep for `pause` between increments.
    /// `login` is the part of a URL before the host.
    pub(crate) fn start(login: &'static str, clients: usize, ports: &[u16], pause: Duration) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let client = |index| {
            let ports = ports.to_vec();
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || increment(login, &ports, index, pause, &stop))
        };
        let clients = (0..clients).map(client).collect();
        Self { stop, clients }
    }

    /// Stops the clients and returns their results.
    pub(crate) fn stop(self) -> Vec<Tally> {
        self.stop.store(true, SeqCst);
        self.clients.into_iter().map(|client| client.join().unwrap()).collect()
    }
}

/// Increments until stopped. Every error that does not rule out execution counts as an unknown outcome.
fn increment(login: &str, ports: &[u16], first: usize, pause: Duration, stop: &AtomicBool) -> Tally {
    let mut tally = Tally::default();
    let mut turn = first;
    'connect: while !stop.load(SeqCst) {
        turn += 1;
        let client =
            redis::Client::open(format!("redis://{login}{HOST}:{}/", ports[turn % ports.len()])).unwrap();
        let Ok(mut connection) = client.get_connection_with_timeout(Duration::from_secs(1)) else {
            std::thread::sleep(Duration::from_millis(20));
            continue;
        };
        connection.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        while !stop.load(SeqCst) {
            match cmd("INCR").arg("n").query::<i64>(&mut connection) {
                Ok(count) => {
                    tally.acknowledged.push(count);
                    std::thread::sleep(pause);
                }
                Err(error)
                    if ["LOADING", "BUSY"].contains(&error.code().unwrap_or_default())
                        || error.kind() == redis::ErrorKind::Server(redis::ServerErrorKind::BusyLoading) =>
                {
                    std::thread::sleep(Duration::from_millis(20));
                }
                Err(_) => {
                    tally.unknown += 1;
                    continue 'connect;
                }
            }
        }
    }
    tally
}

#[test]
fn the_check_detects_lost_and_repeated_increments() {
    let tallies = |numbers: &[i64], unknown| [Tally { acknowledged: numbers.to_vec(), unknown }];
    assert_eq!(check(&tallies(&[1, 2, 3], 0), 3), Ok(()));
    assert_eq!(check(&tallies(&[1, 3], 1), 3), Ok(()));
    for (numbers, unknown, count) in
        [(&[1, 2, 3][..], 0, 2), (&[1, 2, 3], 0, 4), (&[1, 2, 2], 0, 3), (&[1, 2, 5], 1, 4), (&[], 3, 0)]
    {
        assert!(check(&tallies(numbers, unknown), count).is_err(), "{numbers:?} {unknown} {count}");
    }
}
