//! The state machine of the home group.

use std::{io, string::String, sync::Arc, vec::Vec};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{map::Map, record::Record};
use crate::{
    forward_state_machine,
    state_machine::{Chosen, MachineError, StateMachine},
    typed::{Typed, TypedStateMachine},
    types::Slot,
};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct State(Map);

impl TypedStateMachine for State {
    type Command = Record;
    type Reply = Result<(), String>;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, record: Record) -> Self::Reply {
        self.0.apply(record)
    }

    fn query(&self, (): ()) {}
}

/// Publishes the map before a change counts as applied, so it is current after a read barrier.
pub(super) struct Machine {
    typed: Typed<State>,
    published: watch::Sender<Arc<Map>>,
}

impl Machine {
    pub(super) fn new() -> (Self, watch::Receiver<Arc<Map>>) {
        let (published, map) = watch::channel(Arc::default());
        (Self { typed: Typed::new(State::default()), published }, map)
    }

    fn publish(&self) {
        self.published.send_replace(Arc::new(self.typed.state().0.clone()));
    }
}

impl StateMachine for Machine {
    forward_state_machine!(self.typed, except apply, restore);

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        let has_records = !chosen.commands.is_empty();
        self.typed.apply(chosen, replies)?;
        if has_records {
            self.publish();
        }
        Ok(())
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        self.typed.restore(upto, from)?;
        self.publish();
        Ok(())
    }
}
