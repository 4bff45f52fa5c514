//! Keeps an empty initial member from bootstrapping while a node that the transport refuses may hold the cluster's data.
//!
//! The first election waits for former peers, but it never hears of one that lacks the password, or whose cluster has
//! another id, as a restored one has.

use std::{collections::BTreeMap, time::Duration};

use paxos_transports::internal::Keyring;
use tokio::time::sleep;

use super::peer_password::ADVICE;
use crate::platform::Startup;

/// A peer redials at least once per second.
const REDIAL_TIME: Duration = Duration::from_millis(1100);

/// Returns once no such node calls. The `initial` members do not count, because the first election needs them anyway.
pub(super) async fn wait(keyring: &Keyring, initial: &BTreeMap<u64, String>, startup: &Startup) {
    sleep(REDIAL_TIME).await;
    let mut is_logged = false;
    while let Some(node) = keyring.take_refused_caller().filter(|node| !initial.contains_key(&node.0)) {
        if !is_logged {
            let activity = format!(
                "empty, and waiting for node {node}, which may hold the cluster's data but is refused; the log says why. \
                 If this node had data, stop it and check that its disk is mounted. For a new, empty cluster, stop \
                 node {node}. If its password differs, {ADVICE}"
            );
            tracing::warn!("this node is {activity}");
            startup.begin(&activity, 0);
            is_logged = true;
        }
        sleep(5 * REDIAL_TIME).await;
    }
}
