//! Copies the change stream's settings from the first group's stored settings into every group's log, since a
//! log entry may depend only on its own group. A group accepts only a newer revision, so copies may race.

use std::sync::Arc;

use futures_util::future::try_join_all;
use kvstore_engine::{
    Machine, Reply, Settings,
    changes::{ChangeSettings, is_outdated, stream_name},
    op,
};
use paxos::{internal::tasks::join_all, node::Read};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::{Cluster, LOCAL, Replica},
    coordinator::{Caller, Coordinator, Job, RequestError, invalid},
};

/// Fails if a stream would hide a client's key.
pub(super) async fn check_names(cluster: &Cluster, coordinator: &Coordinator) -> Result<(), RequestError> {
    let found =
        try_join_all((0..cluster.replicas.groups()).map(|group| coordinator.run(group, FindHiddenKey)))
            .await?;
    found.into_iter().flatten().next().map_or(Ok(()), |(name, database)| {
        Err(invalid!(
            "the change stream needs the key '{name}', which exists in database {database}; rename it"
        ))
    })
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct FindHiddenKey;

impl Job for FindHiddenKey {
    const NAME: &str = "find-hidden-key";
    /// A client's key with the name of the group's stream, and its database.
    type Output = Option<(String, u8)>;

    async fn run(self, coordinator: &Coordinator, group: usize) -> Result<Self::Output, RequestError> {
        let shards = coordinator.cluster.shards;
        let find = move |machine: &Machine| {
            let name = stream_name(shards, group)?;
            let (database, _) =
                machine.store().databases().find(|(_, keys)| keys.get(name.as_bytes()).is_some())?;
            Some((name, database))
        };
        coordinator.inspect(group, find).await
    }
}

/// Succeeds once every group has the settings that are stored now, or later ones.
pub(super) async fn copy_to_all(cluster: &Cluster, coordinator: &Coordinator) -> Result<(), RequestError> {
    const INCOMPLETE: RequestError =
        RequestError::Unknown("the settings are stored, but not all groups have applied them yet; retry");
    let stored = coordinator.inspect_at(Read::Linearizable, 0, |machine| machine.store().settings().clone());
    let stored = stored.await.map_err(|_| INCOMPLETE)?;
    // A group whose settings are already equal needs the revision too, to reject an older copy that is in flight.
    let copies = (0..cluster.replicas.groups()).map(|group| copy(coordinator, &stored, group));
    if join_all(copies).await.contains(&false) { Err(INCOMPLETE) } else { Ok(()) }
}

/// Completes the copies that a node left unfinished because it failed or found no leader. The first group's
/// leader checks all groups, because another group's leader may have left the first group.
pub(super) async fn repair(cluster: &Cluster, coordinator: &Coordinator, stored: &Settings) {
    let mut replicas = cluster.residents();
    let leads_first = cluster.replicas.first().is_some_and(Replica::is_leader);
    replicas.retain(|replica| leads_first || replica.is_leader());
    let repair = |replica: Arc<Replica>| async move {
        let required = stored.clone();
        let check = move |machine: &Machine| is_outdated(machine.store(), &required);
        if replica.inspect(LOCAL, check).await.unwrap_or_default() {
            copy(coordinator, stored, replica.index).await;
        }
    };
    join_all(replicas.into_iter().map(repair)).await;
}

/// Returns whether the group has executed the proposal.
async fn copy(coordinator: &Coordinator, stored: &Settings, group: usize) -> bool {
    let operation = &op::CONFIGURE_CHANGES;
    let operands = ChangeSettings::of(stored).operands(stored.revision(), group);
    coordinator.wait_until_ready(operation, operands.len()).await;
    if coordinator.admit(operation, operands.len()).is_err() {
        return false;
    }
    let request = coordinator.encode(Caller::default(), operation, operands.iter().map(String::as_bytes));
    coordinator
        .submit_anywhere(group, request)
        .await
        .is_ok_and(|reply| !matches!(Reply::of(&reply), Reply::Error(_)))
}
