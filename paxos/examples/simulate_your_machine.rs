//! Runs your own service in simulated clusters:
//!
//! ```sh
//! cargo run --release -p paxos --features testing --example simulate_your_machine
//! ```
//!
//! The service here is a small bank, and the code between the two dashed lines is all that the simulator
//! needs. Add `-- --bug HashOrder`, or another [`Bug`], to plant a common mistake and see its failure report.
//! `-- --help` lists the other options.

use std::{
    collections::{BTreeMap, HashMap},
    process::ExitCode,
    time::SystemTime,
};

use paxos::typed::TypedStateMachine;
use serde::{Deserialize, Serialize};

// ----------------------------------------------------------------------------------------------------

use paxos::testing::sim::{OfTyped, Random, TypedWorkload, command_line};

/// Clients that deposit money and query balances.
struct Banking(Bug);

impl TypedWorkload for Banking {
    type Service = Bank;

    fn service(&self) -> Bank {
        Bank { bug: self.0, ..Bank::default() }
    }

    fn command(&self, random: &mut Random, receipt: u64) -> Deposit {
        let account = random.pick(&["alice", "bob", "carol"]).into();
        Deposit { account, amount: random.between(1, 100), receipt }
    }

    fn query(&self, random: &mut Random) -> String {
        random.pick(&["alice", "bob", "carol"]).into()
    }
}

fn main() -> ExitCode {
    let mut arguments: Vec<String> = std::env::args().collect();
    if let Some(position) = arguments.iter().position(|argument| argument == "--bug") {
        return planted(arguments.split_off(position), &arguments);
    }
    command_line(&OfTyped(Banking(Bug::None)))
}

// ----------------------------------------------------------------------------------------------------

/// Runs the simulator with a planted bug. `bug` holds the command line from `--bug` on, and `before` holds
/// the part before it.
fn planted(bug: Vec<String>, before: &[String]) -> ExitCode {
    let known = [Bug::HashOrder, Bug::ForgottenField, Bug::Clock];
    let wanted = bug.get(1).and_then(|name| known.into_iter().find(|bug| format!("{bug:?}") == *name));
    let Some(wanted) = wanted else {
        eprintln!("--bug needs one of {known:?}");
        return ExitCode::from(2);
    };
    let program = format!("{} --bug {wanted:?}", before.first().map_or("", |program| program));
    let others = before.iter().skip(1).chain(bug.iter().skip(2)).cloned();
    paxos::testing::sim::command_line_with(&program, others, &OfTyped(Banking(wanted)))
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Bug {
    #[default]
    None,
    /// The reply lists the accounts in hash map order, which differs between replicas.
    HashOrder,
    /// The snapshot holds the balances, but not the number of deposits.
    ForgottenField,
    /// The reply contains the time, which each replica reads from its own clock.
    Clock,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Deposit {
    account: String,
    amount: u64,
    receipt: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Receipt {
    balances: Vec<(String, u64)>,
    deposits: u64,
    nanos: u32,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Bank {
    bug: Bug,
    balances: BTreeMap<String, u64>,
    deposits: u64,
    /// The deposit count that `Bug::ForgottenField` replies with.
    #[serde(skip)]
    forgotten: u64,
}

impl TypedStateMachine for Bank {
    type Command = Deposit;
    type Reply = Receipt;
    type Query = String;
    type Answer = u64;

    fn apply(&mut self, deposit: Deposit) -> Receipt {
        *self.balances.entry(deposit.account).or_default() += deposit.amount;
        self.deposits += 1;
        self.forgotten += 1;
        let balances = self.balances.clone();
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Receipt {
            balances: match self.bug {
                Bug::HashOrder => balances.into_iter().collect::<HashMap<_, _>>().into_iter().collect(),
                _ => balances.into_iter().collect(),
            },
            deposits: if self.bug == Bug::ForgottenField { self.forgotten } else { self.deposits },
            nanos: if self.bug == Bug::Clock { now.subsec_nanos() } else { 0 },
        }
    }

    fn query(&self, account: String) -> u64 {
        self.balances.get(&account).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use paxos::testing::sim::{Failure, Options, run};

    use super::*;

    fn first_failure(bug: Bug) -> Option<Failure> {
        (1..=60).find_map(|seed| run(seed, &Options::default(), &OfTyped(Banking(bug))).failure)
    }

    /// The failure report for a bug that makes replicas disagree.
    fn report(bug: Bug) -> String {
        let failure = first_failure(bug).expect("the bug is found");
        assert_eq!(failure.violation.oracle, "I8");
        failure.to_string()
    }

    #[test]
    #[ignore = "slow"]
    fn a_correct_machine_passes() {
        assert_eq!(first_failure(Bug::None), None);
    }

    #[test]
    #[ignore = "slow"]
    fn a_machine_that_depends_on_the_order_of_a_hash_map_is_caught() {
        let report = report(Bug::HashOrder);
        assert!(report.contains("something that is not in the log"), "{report}");
        // The order only matters with two accounts, so the shortest sequence has two deposits.
        let (_, sequence) =
            report.split_once("the shortest sequence").expect("the report has an explanation");
        assert_eq!(sequence.matches("Deposit { account: ").count(), 2, "{report}");
    }

    #[test]
    #[ignore = "slow"]
    fn a_field_that_the_snapshot_forgets_is_caught() {
        let report = report(Bug::ForgottenField);
        assert!(report.contains("the snapshot does not hold all of the state"), "{report}");
        assert!(report.contains("deposits: 1, nanos: 0 }"), "{report}");
    }

    #[test]
    #[ignore = "slow"]
    fn a_machine_that_looks_at_the_clock_is_caught() {
        let report = report(Bug::Clock);
        assert!(report.contains("something that is not in the log"), "{report}");
    }
}
