//! The cluster as Redis Sentinel would describe it: the leader of the first group is the master, the other
//! nodes are its replicas, and every node is a Sentinel.

mod events;
mod instances;

pub(super) use self::{
    events::publish_events,
    instances::{Instance, Instances, master_names, other_sentinels},
};
