//! Starts the clients, and checks their history.

use std::{fmt::Write as _, sync::Arc};

use paxos::testing::linearizability::{Operation, Verdict, check};

use super::{
    clients::{Clients, History, Record},
    model::{Input, Output, Register},
};
use crate::workloads::client::Target;

const CLIENTS: usize = 8;
/// Bounds the linearizability search for one key. A normal run needs a small fraction of this.
const MAX_VISITED: usize = 20_000_000;
/// How many operations before a violation are shown.
const SHOWN_OPERATIONS: usize = 40;

/// The running workload.
#[derive(Debug)]
pub struct Registers(Clients);

impl Registers {
    pub fn start(target: &Target, seed: u64) -> Self {
        Self(Clients::start(CLIENTS, target, seed))
    }

    /// Waits until `node` answers a linearizable read.
    pub async fn probe(&self, node: usize) -> Result<(), String> {
        self.0.common.read("probe", node).await.map(drop)
    }

    /// Stops the clients, reads every key on each of `members`, and returns a summary or the first violation.
    pub async fn check(self, members: &[usize]) -> Result<String, String> {
        let common = Arc::clone(&self.0.common);
        let mut history = self.0.stop().await;
        let keys: Vec<String> = history.by_key().into_keys().map(str::to_owned).collect();
        for key in &keys {
            for node in members {
                history.records.push(common.read(key, *node).await?);
            }
        }
        let visited = check_registers(&history)?;
        let answered = history.records.iter().filter(|record| record.operation.answer.is_some()).count();
        Ok(format!(
            "{answered} register operations answered, {} of unknown outcome, {} refused, {visited} configurations visited",
            history.records.len() - answered,
            history.refused,
        ))
    }
}

/// Checks every key for linearizability. Returns the number of configurations visited.
fn check_registers(history: &History) -> Result<usize, String> {
    if let Some(reply) = history.invalid_replies.first() {
        return Err(format!("a client received an invalid reply: {reply}"));
    }
    let mut all = 0;
    for (key, records) in history.by_key() {
        let operations: Vec<Operation<Input, Output>> =
            records.iter().map(|record| record.operation.clone()).collect();
        match check(&Register, &operations, MAX_VISITED) {
            Verdict::Linearizable { visited } => all += visited,
            Verdict::Violation { operation, possible } => {
                let mut text = format!(
                    "key {key} is not linearizable: no order explains\n  {}\nThe key may then have been any of \
                     {possible:?}. Before it:\n",
                    records[operation]
                );
                let end = operations[operation].answer.map_or(0, |(at, _)| at);
                let mut before: Vec<&&Record> =
                    records.iter().filter(|record| record.operation.invoked <= end).collect();
                before.sort_by_key(|record| record.operation.invoked);
                for record in before.iter().rev().take(SHOWN_OPERATIONS).rev() {
                    let _ = writeln!(text, "  {record}");
                }
                return Err(text);
            }
            Verdict::Undecided { operation } => {
                return Err(format!(
                    "key {key}: undecided after {MAX_VISITED} configurations at\n  {}",
                    records[operation]
                ));
            }
        }
    }
    if all == 0 {
        return Err("no operation completed".to_owned());
    }
    Ok(all)
}

#[test]
fn a_violation_report_names_the_key_and_the_operation() {
    use super::model::Value;
    let record = |key: &str, operation| Record { key: key.to_owned(), client: 1, node: 1, operation };
    let set = |value, at| Operation::answered(Input::Set(Value::Number(value)), at, at + 5, Output::Done);
    let get = |value, at| {
        let output = Output::Value(Some(Value::Number(value)));
        Operation::answered(Input::Get, at, at + 5, output)
    };
    let mut history = History {
        records: vec![
            record("a", set(1, 0)),
            record("b", set(2, 10)),
            record("a", get(1, 20)),
            record("b", Operation::unknown(Input::Incr, 30)),
            record("b", get(3, 40)),
        ],
        ..History::default()
    };
    assert_eq!(check_registers(&history).map(|visited| visited > 0), Ok(true));
    history.records.push(record("b", get(2, 50)));
    let text = check_registers(&history).expect_err("the increment was lost");
    assert!(text.contains("key b is not linearizable"), "{text}");
    assert!(text.contains("GET b -> Value(Some(Number(2)))"), "{text}");
    history.records.clear();
    assert!(check_registers(&history).is_err(), "nothing was tested");
    history.invalid_replies.push("what?".to_owned());
    assert!(check_registers(&history).is_err_and(|text| text.contains("what?")));
}
