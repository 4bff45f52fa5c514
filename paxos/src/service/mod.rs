//! A typed service with everything that it needs in production: exactly-once commands, the time and a random
//! seed for each command, and rolling upgrades in one release.
//!
//! | type | role |
//! |---|---|
//! | [`Handle`] | Sends commands and queries. It is the same type in a node, in another process and in tests. |
//! | [`Pipeline`] | Sends the requests of one connection through a `Handle`, in order. |
//! | [`Watch`] | Follows the answer to a query through a `Handle`. |
//! | [`Feed`] | Follows the executed commands through a `Handle`. |
//! | [`Machine`] | The service's state, ready to be replicated. |
//! | [`Replica`] | Runs a `Machine` on one [`Node`](crate::Node). |
//!
//! Run a service with `paxos-server`, as on [the first page](crate). This example assembles a node by hand instead.
//! Without a snapshot store, such a node would never trim its log.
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
//! let node = Node::builder(storage, transport).snapshots(paxos::MemorySnapshots::new()).spawn().await?;
//! let machine = Machine::new(Journal::default());
//! let journal = Replica::start(&node, GroupId(1), Origin::Members(members), machine).await?.handle();
//! journal.call(&"first".into()).await?;
//! assert_eq!(journal.query(&()).await?, 1);
//! # Ok(())
//! # }
//! ```
//!
//! `paxos/book/library/lower-level.md` shows how such a node is secured, stopped, added and removed.
//! `node::GroupStatus::snapshots_off` and an [alarm](crate::alarm) report when its log cannot be trimmed.
//!
//! # Parts
//!
//! A program with its own command format, such as `kvstore`, can use these parts instead of a `Replica`.
//!
//! | part | what it adds |
//! |---|---|
//! | `StateMachine`, `Group` | commands and queries as bytes, executed at most once per proposal |
//! | `typed::Typed`, `typed::encode_command`, `typed::decode_reply` | typed commands |
//! | `sessions::Sessions`, `sessions::SessionClient`, `client::Client` | retries that execute exactly once |
//!
//! A proposal waits indefinitely for a leader, unless you use `Group::propose_within`. After an error, retry it
//! only if `ProposeError::is_definite`, or if the command is idempotent. Put the time and random numbers into the
//! command yourself.
//!
//! A node that cannot decode a command halts its group and reports the slot, because skipping the command would
//! make it diverge. It continues from that slot once it is upgraded. To avoid the halt, add each command in two
//! releases: the first can apply it, and the second proposes it. A command that no version can decode is a poison
//! command.

pub(crate) mod client;
mod error;
pub(crate) mod machine;
pub(crate) mod replica;

pub use self::{
    client::{
        endpoint::{Cursor, Endpoint},
        feed::{Change, Feed, FeedError},
        handle::Handle,
        pipeline::{Pipeline, PipelineError, Response, Responses},
        watch::Watch,
    },
    error::Error,
    machine::{Machine, format::payload, idempotency::IdempotencyKey, position::Position},
    replica::{Origin, Replica},
};
#[doc(inline)]
pub use crate::cause::UnavailableCause;
pub use crate::typed::context::{
    Context, available_since, changed, changed_all, downtime, fencing_token, now, seed, version,
};
