//! A home group that holds nothing but the map.

use std::{
    boxed::Box,
    io,
    string::{String, ToString},
    sync::Arc,
    time::Duration,
    vec::Vec,
};

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{
    error::Error,
    home::Home,
    map::Map,
    record::{Record, decode},
};
use crate::{
    forward_state_machine,
    node::Group,
    state_machine::{Chosen, MachineError, StateMachine},
    typed::{Typed, TypedError, TypedStateMachine, group::TypedGroup},
    types::Slot,
};

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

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

    /// See [`Map::to_digest_bytes`].
    fn digest(&self) -> Option<u64> {
        crate::typed::digest(&self.0.without_pins())
    }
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

/// A group that runs a [`Machine`].
#[derive(Debug)]
pub(super) struct Dedicated(pub(super) Group, pub(super) watch::Receiver<Arc<Map>>);

#[async_trait]
impl Home for Dedicated {
    fn group(&self) -> &Group {
        &self.0
    }

    fn map(&self) -> watch::Receiver<Arc<Map>> {
        self.1.clone()
    }

    async fn propose(&self, record: Bytes) -> Result<(), Error> {
        let record = decode(&record).map_err(Error::Rejected)?;
        match TypedGroup::<State>::new(self.0.clone()).propose_within(&record, PROPOSAL_TIMEOUT).await {
            Ok(result) => result.map_err(Error::Rejected),
            Err(TypedError::Propose(error)) => Err(error.into()),
            Err(error) => Err(Error::Rejected(error.to_string())),
        }
    }
}
