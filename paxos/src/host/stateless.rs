//! What a witness has in place of a state machine.

use std::{
    boxed::Box,
    io::{self, Read, Write},
    string::ToString,
    vec::Vec,
};

use bytes::Bytes;

use crate::{
    state_machine::{Chosen, MachineError, SnapshotSource, StateMachine},
    types::Slot,
};

/// The whole content of a witness's snapshot.
const MARKER: &[u8] = b"a witness has no state";

/// Tracks only the applied slot.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stateless(Slot);

impl StateMachine for Stateless {
    fn applied(&self) -> Slot {
        self.0
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        replies.extend(chosen.commands.iter().map(|_| Bytes::new()));
        self.0 = chosen.upto;
        Ok(())
    }

    fn query(&self, _: Bytes) -> Bytes {
        Bytes::new()
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(*self))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn Read) -> Result<(), MachineError> {
        let mut content = Vec::new();
        from.take(MARKER.len() as u64 + 1)
            .read_to_end(&mut content)
            .map_err(|error| MachineError::new(error.to_string()))?;
        if content != MARKER {
            return Err(MachineError::new(
                "it holds state, which a witness would discard; start a witness with empty stores",
            ));
        }
        self.0 = upto;
        Ok(())
    }
}

impl SnapshotSource for Stateless {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(MARKER)
    }
}
