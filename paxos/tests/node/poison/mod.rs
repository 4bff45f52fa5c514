//! Poison commands: naming them, pausing before them, and skipping them by agreement.

mod agreement;
#[cfg(unix)]
mod processes;

use paxos::typed::TypedStateMachine;
use serde::{Deserialize, Serialize};

/// A list of words. Some of them are poison, unless the service is `fixed`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Words {
    words: Vec<String>,
    #[serde(skip)]
    is_fixed: bool,
}

impl TypedStateMachine for Words {
    type Command = String;
    type Reply = usize;
    type Query = ();
    type Answer = String;

    fn apply(&mut self, word: String) -> usize {
        match word.as_str() {
            _ if self.is_fixed => {}
            "panic" => panic!("asked to panic"),
            "abort" => std::process::abort(),
            "loop" => loop {
                std::thread::park();
            },
            _ => {}
        }
        self.words.push(word);
        self.words.len()
    }

    fn query(&self, (): ()) -> String {
        self.words.join(" ")
    }

    fn may_block(&self) -> bool {
        true
    }
}
