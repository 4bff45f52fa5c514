//! This node's replicas, and what it knows about the other nodes.
//!
//! No other part of the server holds a [`paxos::node::Group`]: they all go through [`Replica`].

mod advertised;
mod announcement;
mod availability;
mod calls;
mod chosen;
mod clock_offset;
mod copies;
mod directory;
mod exemptions;
mod expiry;
mod functions;
mod load;
mod matched;
mod peers;
mod replica;
mod replicas;
mod sharding;
mod state;
mod timestamps;
mod topology;
mod version;
mod view;
mod writer;

pub(crate) use self::{
    advertised::ADVERTISED_REQUEST,
    announcement::{Announcement, GroupSet, MemoryUsage},
    availability::Availability,
    calls::{Callee, Calls, Incoming},
    chosen::{CHOSEN_REQUEST, fetch_chosen, report_chosen},
    copies::COPIES_REQUEST,
    functions::{FUNCTIONS_REQUEST, copy_functions, function_operands, offer_functions},
    load::Load,
    matched::{MATCHED_REQUEST, fetch_followers, known_followers, report_matched},
    peers::Peers,
    replica::{LOCAL, Replica},
    state::Cluster,
    timestamps::Stamp,
    topology::{SlotRange, Topology},
    version::VersionError,
    writer::{Proposal, WriteError},
};
