//! Two releases of one service.

use std::time::SystemTime;

use paxos::{service, typed::TypedStateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) sum: u64,
    /// The time and the seed of each `Add`.
    pub(crate) stamps: Vec<(SystemTime, u64)>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Add(u64),
}

impl TypedStateMachine for Tally {
    type Command = Command;
    type Reply = u64;
    type Query = ();
    type Answer = Self;

    fn apply(&mut self, Command::Add(amount): Command) -> u64 {
        self.stamps.push((service::now(), service::seed()));
        self.sum += amount;
        self.sum
    }

    fn query(&self, (): ()) -> Self {
        self.clone()
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Tally2(Tally);

#[derive(Serialize, Deserialize)]
pub(crate) enum Command2 {
    Add(u64),
    Double,
}

impl TypedStateMachine for Tally2 {
    type Command = Command2;
    type Reply = u64;
    type Query = ();
    type Answer = Tally;

    const VERSION: u32 = 2;

    fn version_of(command: &Command2) -> u32 {
        match command {
            Command2::Add(_) => 1,
            Command2::Double => 2,
        }
    }

    fn apply(&mut self, command: Command2) -> u64 {
        let amount = if let Command2::Add(amount) = command { amount } else { self.0.sum };
        self.0.apply(Command::Add(amount))
    }

    fn query(&self, (): ()) -> Tally {
        self.0.clone()
    }
}
