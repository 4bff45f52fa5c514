//! A typed service with everything that it needs in production: exactly-once commands, the time and a random
//! seed for each command, and rolling upgrades in one release.
//!
//! | type | role |
//! |---|---|
//! | [`Handle`] | Sends commands and queries. It is the same type in a node, in another process and in tests. |
//! | [`Feed`] | Follows the executed commands through a `Handle`. |
//! | [`Machine`] | The service's state, ready to be replicated. |
//! | [`Replica`] | Runs a `Machine` on one [`Node`](crate::Node). |
//!
//! ```
//! use paxos::service::{self, Machine, Origin, Replica};
//! use paxos::{ClusterId, GroupId, Member, Membership, Node, NodeId, storage::Owner};
//! use std::time::SystemTime;
//!
//! #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! struct Journal(Vec<(SystemTime, String)>);
//!
//! impl paxos::typed::TypedStateMachine for Journal {
//!     type Command = String;
//!     type Reply = ();
//!     type Query = ();
//!     type Answer = usize;
//!
//!     fn apply(&mut self, line: String) {
//!         self.0.push((service::now(), line)); // the same time on every replica
//!     }
//!
//!     fn query(&self, (): ()) -> usize {
//!         self.0.len()
//!     }
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let id = NodeId(1);
//! # let storage = paxos_backends::Memory::volatile(Owner { cluster: ClusterId::from_name("example"), node: id });
//! # let transport = paxos_transports::Network::new().transport(id);
//! # let members = Membership::new([Member::voter(id, "in this process")]);
//! let node = Node::builder(storage, transport).spawn().await?;
//! let machine = Machine::new(Journal::default());
//! let journal = Replica::start(&node, GroupId(1), Origin::Members(members), machine).await?.handle();
//! journal.call(&"first".into()).await?;
//! assert_eq!(journal.query(&()).await?, 1);
//! # Ok(())
//! # }
//! ```

mod clock;
mod envelope;
mod error;
mod feed;
mod gate;
mod handle;
mod history;
mod machine;
mod replica;
#[cfg(all(test, feature = "testing"))]
mod tests;
mod versions;

#[doc(hidden)]
pub use self::envelope::{payload, raise, stamp};
pub use self::{
    error::Error,
    feed::{Change, Feed, FeedError},
    handle::{Endpoint, Handle},
    history::Position,
    machine::Machine,
    replica::{Origin, Replica},
};
pub use crate::typed::context::{Context, now, seed};
