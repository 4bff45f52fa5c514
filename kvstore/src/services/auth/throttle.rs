//! Slows down the guessing of passwords.
//!
//! A delay must also apply to the right password, or a guesser would take the lack of a prompt reply for a failure.
//! But other clients may share the address. So only different wrong passwords count: a process that repeats an old
//! one learns nothing by that.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    time::Duration,
};

const MAX_ADDRESSES: usize = 10_000;
/// Client libraries give up on a login after a second.
const MAX_DELAY_OF_ALL: Duration = Duration::from_millis(250);
const MAX_DELAY_OF_FAILURE: Duration = Duration::from_millis(750);
/// Both delays have reached their maximum after this many failures.
const MAX_COUNTED: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// Since the last successful login from each address.
    failures: BTreeMap<IpAddr, Failures>,
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct Failures {
    count: usize,
    /// The hashes of the credentials.
    guesses: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Delays {
    /// Before the credentials are checked.
    pub(super) of_all: Duration,
    /// In addition, if they are wrong.
    pub(super) of_failure: Duration,
}

impl Throttle {
    pub(super) fn record_success(&mut self, address: IpAddr) {
        self.failures.remove(&address);
    }

    pub(super) fn record_failure(&mut self, address: IpAddr, name: &str, password: &[u8]) {
        let failures = self.failures.entry(address).or_default();
        failures.count = MAX_COUNTED.min(failures.count + 1);
        if failures.guesses.len() < MAX_COUNTED {
            failures.guesses.insert(self.hasher.hash_one((name, password)));
        }
        if self.failures.len() > MAX_ADDRESSES {
            self.failures.pop_first();
        }
    }

    pub(super) fn delays(&self, address: IpAddr) -> Delays {
        self.failures.get(&address).map_or_else(Delays::default, |failures| Delays {
            of_all: Duration::from_millis(5 << failures.guesses.len()).min(MAX_DELAY_OF_ALL),
            of_failure: Duration::from_millis(5 << failures.count).min(MAX_DELAY_OF_FAILURE),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_password_delays_only_itself_and_guessing_delays_its_address() {
        let mut throttle = Throttle::default();
        let [outdated, guessing, other] = [1, 2, 3].map(|last| IpAddr::from([10, 0, 0, last]));
        for guess in 0..100 {
            throttle.record_failure(outdated, "app", b"old");
            throttle.record_failure(guessing, "app", &[guess]);
        }
        let millis = |address| {
            let delays = throttle.delays(address);
            (delays.of_all.as_millis(), delays.of_failure.as_millis())
        };
        assert_eq!([outdated, guessing, other].map(millis), [(10, 750), (250, 750), (0, 0)]);
    }
}
