//! This node's replicas, and what it knows about the other nodes.
//!
//! No other part of the server holds a [`paxos::node::Group`]: they all go through [`Replica`].

mod announcement;
mod availability;
mod calls;
mod clock;
mod copies;
mod directory;
mod expiry;
mod functions;
mod load;
mod peers;
mod replica;
mod state;
mod topology;
mod version;
mod view;
mod writer;

pub(crate) use self::{
    announcement::Announcement,
    availability::Availability,
    calls::{Callee, Calls, Incoming},
    copies::COPIES_REQUEST,
    functions::{FUNCTIONS_REQUEST, copy_functions, offer_functions},
    load::Load,
    peers::Peers,
    replica::{LOCAL, Replica},
    state::Cluster,
    topology::{SlotRange, Topology},
    version::VersionError,
    writer::{Proposal, WriteError},
};
