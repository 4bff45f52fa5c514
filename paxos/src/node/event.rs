//! A group's inputs other than commands and reads.

use std::boxed::Box;

use super::{
    log_request::Wanted,
    request::{Caller, Responder},
};
use crate::{
    core::Append,
    host::{self, GroupStatus, Request},
    types::{Slot, Time},
};

pub(super) enum Event {
    /// A peer's message, and the bytes reserved for it in the group's inbox.
    Received(host::Event, u32),
    /// Any other event that is for the host.
    Host(host::Event),
    /// An administrative request.
    Request(Box<(Caller, Request)>),
    Status(Responder<GroupStatus>),
    StatusWithoutDigest(Responder<GroupStatus>),
    HoldCommands(Time, Responder<Option<Slot>>),
    Append(Box<Append>, Responder<bool>),
    /// A request that is answered once this slot has been applied.
    Subscriber(Box<(Slot, Wanted)>),
    /// An awaited write is durable, or the node has halted.
    Wake,
    /// Stops the group, with this reason.
    Stop(&'static str),
}

impl Event {
    pub(super) fn request(caller: Caller, request: Request) -> Self {
        Self::Request(Box::new((caller, request)))
    }
}
