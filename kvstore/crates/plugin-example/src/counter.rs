//! A service to run on the plug-ins.

use paxos::typed::TypedStateMachine;

/// Counts its commands.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Counter(u64);

impl TypedStateMachine for Counter {
    type Command = ();
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, (): ()) -> u64 {
        self.0 = self.0.saturating_add(1);
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}
