//! Starts the state machines as groups.

use kvstore_engine::{Machine, ReplyBudget, session_limits};
use paxos::{Group, GroupId, NodeError, NodeId, StorageError, service::Origin, sessions::Sessions};
use paxos_server::node::Starting;

use super::{config::Config, error::Cause};
use crate::values::ValueDirectory;

/// Loads the groups' snapshots, and starts them. Returns `None` for a group that is on other nodes.
pub(super) async fn start(
    config: &Config,
    starting: &Starting,
    machines: Vec<Machine>,
) -> Result<Vec<Option<Group>>, Cause> {
    let mut groups = Vec::new();
    let stored = starting.node.stored_groups();
    for (id, machine) in (0..).map(GroupId).zip(machines) {
        let is_placed = id.0 > 0 && starting.is_sharded;
        if is_placed && !stored.contains(&id) {
            groups.push(None);
            continue;
        }
        let origin = if is_placed { Origin::Join } else { starting.origin() };
        let started = origin.start(&starting.node, id, replicated(config, machine)).await;
        groups.push(match started.map_err(|error| group_error(config, id.0, error)) {
            // The replica may be half deleted. Placement finishes that, or else tries again.
            Err(error) if is_placed => {
                tracing::error!(group = %id, %error, "cannot open a stored replica");
                None
            }
            started => Some(started?),
        });
    }
    Ok(groups)
}

/// Sessions make the server's retries idempotent.
pub(super) fn replicated(config: &Config, machine: Machine) -> Sessions<Machine> {
    Sessions::with_limits(machine.with_reply_budget(reply_budget(config)), session_limits())
}

/// A dropped reply may hold a popped element, so the node drops those of its own clients only where they would
/// otherwise exhaust its container.
fn reply_budget(config: &Config) -> ReplyBudget {
    let limit = config.platform.memory_limit().ok().flatten();
    let local_bytes = limit.and_then(|limit| usize::try_from(limit / 8).ok());
    ReplyBudget::serving(NodeId(config.id), local_bytes.unwrap_or(usize::MAX))
}

fn group_error(config: &Config, group: u32, error: NodeError) -> Cause {
    match (ValueDirectory::new(&config.data_dir).damaged(), error) {
        (Some(store), NodeError::Storage(error @ StorageError::Corrupt(_))) => {
            Cause::Unrepairable { group, store, error }
        }
        (_, error) => Cause::Group(group, error),
    }
}
