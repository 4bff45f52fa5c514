//! A command that fails on every replica, and the operator who skips it.

use std::{convert::Infallible, time::Duration};

use bytes::Bytes;
use paxos::{
    Group,
    node::{Poison, PoisonState},
};
use paxos_server::admin::{Action, Request};
use tokio::time::timeout;

use super::{cluster::Cluster, observed::Program, service::Command, supervisor::Stop, world::pause};

/// In the payload of both programs' commands.
const MARK: &[u8] = b"poison";
/// A command without a session, which looks like an entry from a later release.
const ENTRY: Bytes = Bytes::from_static(b"\x03\x02\xffpoison");
const TIMEOUT: Duration = Duration::from_secs(2);

/// The command may be chosen late, or never.
pub(super) async fn send(cluster: &Cluster) {
    let node = cluster.any_member();
    cluster.world.event(format_args!("node {node} proposes a poison command"));
    match cluster.processes.running(node) {
        Some(Program::Service(replica)) => {
            drop(timeout(TIMEOUT, replica.handle().call(&Command::Poison)).await);
        }
        Some(store) => {
            if let Some(group) = fastrand::choice(store.groups()) {
                let _ = group.propose_within(ENTRY, TIMEOUT).await;
            }
        }
        None => {}
    }
}

/// Restarts the nodes that have halted at the command, and skips it once one has paused.
pub(super) async fn respond(cluster: &Cluster) -> Infallible {
    loop {
        pause(100..600).await;
        for node in 1..=cluster.last_machine() {
            for group in cluster.processes.running(node).iter().flat_map(Program::groups) {
                let poison = group.poison().borrow().clone();
                if let Some(poison) = poison {
                    handle(cluster, &group, poison).await;
                }
            }
        }
    }
}

async fn handle(cluster: &Cluster, group: &Group, Poison { state, suspects, .. }: Poison) {
    // A damaged value also makes a command fail, and the node repairs that itself.
    let Some(command) = suspects.iter().find(|it| it.payload.windows(MARK.len()).any(|part| part == MARK))
    else {
        return;
    };
    let node = group.node().0;
    if state != PoisonState::Paused {
        cluster.stop_node(node, Stop::any()).await;
        return cluster.start_node(node);
    }
    let mut request =
        Request::from(Action::Skip { slot: command.slot.0, command: Some(command.id.to_string()) });
    // No replica can have applied the command, so force is safe.
    (request.group, request.force) = (Some(group.id().0), fastrand::bool());
    let outcome = cluster.request(node, &request).await;
    cluster.world.event(format_args!("node {node} is asked to skip slot {}: {outcome:?}", command.slot));
    if outcome.is_ok() {
        cluster.world.reach("a command is skipped");
    }
}
