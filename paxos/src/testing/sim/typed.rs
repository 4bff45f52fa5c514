//! Runs typed services in the simulator.

use core::fmt::Debug;
use std::{
    boxed::Box,
    format,
    string::{String, ToString as _},
    vec::Vec,
};

use bytes::Bytes;

use super::{
    Random,
    machine::{Auditor, IntoService, PayloadKind, Script, Workload, readable},
};
use crate::{
    service::Machine,
    sessions::Limits,
    typed::{
        Typed, TypedStateMachine,
        context::collect_changes,
        decode_command, decode_query, decode_reply, digest, encode_command, encode_query, is_undecoded,
        topics::{Changed, Topic},
    },
};

/// How many queries are drawn to check their topics.
const WATCHES: usize = 32;

/// Receives each executed command with its reply, in log order. It may call [`now`](crate::service::now) and the other
/// functions of the command's context. An error fails the run.
pub type TypedAuditor<S> =
    Box<dyn FnMut(<S as TypedStateMachine>::Command, <S as TypedStateMachine>::Reply) -> Result<(), String>>;

/// Like [`TypedWorkload::command`], and also receives the reply to its previous command. Without one, that command may have
/// taken effect or may still do so.
pub type TypedScript<S> = Box<
    dyn FnMut(&mut Random, u64, Option<<S as TypedStateMachine>::Reply>) -> <S as TypedStateMachine>::Command,
>;

/// Generates the requests of a [`TypedStateMachine`]'s clients. Wrap it in [`OfTyped`] to run it.
/// It runs in a [`Machine`], whose time advances by a second or two per request, whatever the simulator's clock shows.
/// Its timer runs some time after it is due. A command that changes the answer to a query without naming that
/// query's topic fails the run.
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

    /// A stateful client; see [`Workload::script`].
    fn script(&self) -> Option<TypedScript<Self::Service>> {
        None
    }

    /// A checker for the service's own invariants; see [`Workload::auditor`].
    fn auditor(&self) -> Option<TypedAuditor<Self::Service>> {
        None
    }
}

/// Adapts a [`TypedWorkload`] to [`Workload`]: `run(seed, &options, &OfTyped(MyClients))`.
#[derive(Clone, Copy, Debug, Default)]
pub struct OfTyped<W>(pub W);

impl<W: TypedWorkload> Workload for OfTyped<W> {
    type Machine = Typed<W::Service>;

    fn machine(&self) -> Self::Machine {
        Typed::new(self.0.service())
    }

    fn as_service(&self) -> Option<(u32, IntoService<Self::Machine>)> {
        Some((W::Service::VERSION, |typed| Box::new(Machine::<W::Service>::of(typed, Limits::default()))))
    }

    fn command(&self, random: &mut Random, unique: u64) -> Bytes {
        encode(&self.0.command(random, unique))
    }

    fn script(&self) -> Option<Box<dyn Script>> {
        Some(Box::new(Client::<W::Service> { script: self.0.script()?, reply: None }))
    }

    fn auditor(&self) -> Option<Box<dyn Auditor>> {
        let mut random = Random::new(0);
        let queries = (0..WATCHES).map(|_| self.0.query(&mut random));
        let watches: Vec<_> = queries
            .filter_map(|query| Some((W::Service::topic(&query)?, encode_query(&query).ok()?)))
            .collect();
        let own = self.0.auditor();
        (own.is_some() || !watches.is_empty())
            .then(|| Box::new(Audit { state: self.0.service(), watches, own }) as _)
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

fn encode<C: serde::Serialize + serde::de::DeserializeOwned>(command: &C) -> Bytes {
    encode_command(command).expect("the workload's commands survive serialization")
}

struct Client<S: TypedStateMachine> {
    script: TypedScript<S>,
    reply: Option<S::Reply>,
}

impl<S: TypedStateMachine> Script for Client<S> {
    fn command(&mut self, random: &mut Random, unique: u64) -> Bytes {
        encode(&(self.script)(random, unique, self.reply.take()))
    }

    fn ended(&mut self, _: &mut Random, reply: Option<&Bytes>) {
        self.reply = reply.and_then(|reply| decode_reply(reply).ok());
    }
}

/// Follows the log with its own copy of the state.
struct Audit<S: TypedStateMachine> {
    state: S,
    /// Topics, each with a query.
    watches: Vec<(String, Bytes)>,
    own: Option<TypedAuditor<S>>,
}

impl<S: TypedStateMachine> Audit<S> {
    fn answers(&self) -> Vec<Option<u64>> {
        self.watches.iter().map(|(_, query)| digest(&self.state.query(decode_query(query)?))).collect()
    }
}

impl<S: TypedStateMachine> Auditor for Audit<S> {
    fn name(&self) -> &'static str {
        "service"
    }

    fn applied(&mut self, logged: &Bytes, reply: &Bytes) -> Result<(), String> {
        let command = || decode_command(logged).ok();
        let (Some(command), Some(copy), false) = (command(), command(), is_undecoded(reply)) else {
            return Ok(());
        };
        let before = self.answers();
        if let (_, Changed::Only(named)) = collect_changes(|| self.state.apply(copy)) {
            for (((topic, _), before), after) in self.watches.iter().zip(before).zip(self.answers()) {
                if before != after && !named.contains(&Topic::of(topic)) {
                    return Err(format!(
                        "a watch would miss this change: call `service::changed({topic:?})`"
                    ));
                }
            }
        }
        let Some(own) = &mut self.own else { return Ok(()) };
        own(command, decode_reply(reply).map_err(|error| error.to_string())?)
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
