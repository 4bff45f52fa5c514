//! Copies the function libraries from the first group to the others, since any group may have to run a
//! function.

use std::{iter, time::Duration};

use futures_util::future::join_all;
use kvstore_engine::{Functions, Machine, Reply, codec::Header, op};
use paxos::node::Read;

use super::{
    replica::{LOCAL, Replica},
    writer::Proposal,
};

/// How often a leader checks whether its group has missed a change.
const INTERVAL: Duration = Duration::from_secs(1);

/// Reads the first group's libraries with the consistency of `read`, and copies them to the `selected`
/// groups. Returns whether all of those groups now have that revision or a later one.
pub(crate) async fn copy_functions(replicas: &[Replica], read: Read, selected: fn(&Replica) -> bool) -> bool {
    let [first, others @ ..] = replicas else { return true };
    if !others.iter().any(selected) {
        return true;
    }
    let Ok(functions) = first.inspect(read, |machine: &Machine| machine.store().functions().clone()).await
    else {
        return false;
    };
    let copies =
        others.iter().filter(|replica| selected(replica)).map(|replica| copy_to(replica, &functions));
    !join_all(copies.collect::<Vec<_>>()).await.contains(&false)
}

async fn copy_to(replica: &Replica, functions: &Functions) -> bool {
    let local = replica.inspect(LOCAL, |machine| machine.store().functions().revision()).await;
    if local.unwrap_or_default() >= functions.revision() {
        return true;
    }
    let revision = functions.revision().to_string();
    let operands: Vec<_> = iter::once(revision.as_bytes()).chain(functions.sources()).collect();
    let result = replica.write(Proposal::encode(Header::default(), op::FUNCTION_SYNC.code, operands)).await;
    result.is_ok_and(|reply| !matches!(Reply::of(&reply), Reply::Error(_)))
}

/// Completes the copies that a node left unfinished because it failed or found no leader. Never returns.
pub(super) async fn repair_functions(replicas: &[Replica]) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        copy_functions(replicas, LOCAL, Replica::is_leader).await;
    }
}
