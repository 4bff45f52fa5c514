//! How a node finds its cluster and keeps its place in it: bootstrap, restore, join and automatic membership.
//!
//! A node is described in a [`Setup`], finds its cluster with [`Launch`], and once it runs, runs the
//! [`MembershipTask`].
//!
//! | with | pure decisions | their execution |
//! |---|---|---|
//! | `--discover` | `census` | `rendezvous` |
//! | `--voters` | [`paxos::internal::voters`] | `agent`, `rebuild` |
//! | `--restore` | [`Phase`](crate::restore::Phase) | `restore`, `promotion` |

mod agent;
mod bootstrap;
mod census;
mod directory;
mod discovery;
mod launch;
mod membership;
mod promotion;
mod rebuild;
mod rendezvous;
mod requests;
mod restore;
mod setup;

pub(crate) use self::{
    directory::{check_data_directory, peer_port},
    discovery::{find_peers, probe},
    launch::Launch,
    membership::MembershipTask,
    rebuild::{KEPT, is_being_rebuilt},
    rendezvous::Rendezvous,
    setup::Setup,
};
