//! Runs typed services in the simulator.

use core::fmt::Debug;
use std::{format, string::String};

use bytes::Bytes;

use super::{
    Random,
    machine::{PayloadKind, Workload, readable},
};
use crate::typed::{Typed, TypedStateMachine, decode_reply, encode_command, encode_query};

/// Generates the requests of a [`TypedStateMachine`]'s clients. Wrap it in [`OfTyped`] to run it.
///
/// Failure reports format commands and replies with `Debug`.
pub trait TypedWorkload: Sync {
    /// The service under test.
    type Service: TypedStateMachine<Command: Debug, Reply: Debug, Query: Debug, Answer: Debug>;

    /// The initial state of every replica.
    fn service(&self) -> Self::Service;

    /// Generates a command. Include `unique` in it if you can: ordering is checked more strictly for commands
    /// that occur only once.
    fn command(&self, random: &mut Random, unique: u64) -> <Self::Service as TypedStateMachine>::Command;

    /// Generates a query.
    fn query(&self, random: &mut Random) -> <Self::Service as TypedStateMachine>::Query;
}

/// Adapts a [`TypedWorkload`] to [`Workload`]: `run(seed, &options, &OfTyped(MyClients))`.
#[derive(Clone, Copy, Debug, Default)]
pub struct OfTyped<W>(pub W);

impl<W: TypedWorkload> Workload for OfTyped<W> {
    type Machine = Typed<W::Service>;

    fn machine(&self) -> Self::Machine {
        Typed::new(self.0.service())
    }

    fn command(&self, random: &mut Random, unique: u64) -> Bytes {
        encode_command(&self.0.command(random, unique))
            .expect("the workload's commands survive serialization")
    }

    fn query(&self, random: &mut Random) -> Bytes {
        encode_query(&self.0.query(random)).expect("the workload's queries can be serialized")
    }

    fn show(&self, kind: PayloadKind, bytes: &Bytes) -> String {
        match kind {
            PayloadKind::Command => show::<<W::Service as TypedStateMachine>::Command>(bytes),
            PayloadKind::Query => show::<<W::Service as TypedStateMachine>::Query>(bytes),
            PayloadKind::Reply => show_response::<<W::Service as TypedStateMachine>::Reply>(bytes),
            PayloadKind::Answer => show_response::<<W::Service as TypedStateMachine>::Answer>(bytes),
        }
    }
}

fn show<T: Debug + serde::de::DeserializeOwned>(bytes: &Bytes) -> String {
    match ciborium::from_reader::<T, _>(&bytes[..]) {
        Ok(value) => format!("{value:?}"),
        Err(_) => format!("{} (the service cannot decode this)", readable(bytes)),
    }
}

fn show_response<T: Debug + serde::de::DeserializeOwned>(bytes: &Bytes) -> String {
    match decode_reply::<T>(bytes) {
        Ok(value) => format!("{value:?}"),
        Err(error) => format!("an error: {error}"),
    }
}
