//! Copies the function libraries from the first group to the others, since any group may have to run a
//! function.

use std::{iter, time::Duration};

use bytes::BytesMut;
use futures_util::future::join_all;
use kvstore_engine::{Functions, Machine, Reply, codec::Header, op};
use paxos::{NodeId, node::Read};

use super::{
    calls::Calls,
    replica::{LOCAL, Replica},
    view::View,
    writer::Proposal,
};
use crate::resp::{Limits, Parser, number, write};

/// `functions revision`: the reply is the array `revision source*` if the called node's replica of the first
/// group has a later revision, and otherwise null.
pub(crate) const FUNCTIONS_REQUEST: &[u8] = b"functions";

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
    if revision_of(replica).await.unwrap_or_default() >= functions.revision() {
        return true;
    }
    let revision = functions.revision().to_string();
    install(replica, iter::once(revision.as_bytes()).chain(functions.sources()).collect()).await
}

async fn revision_of(replica: &Replica) -> Option<u64> {
    replica.inspect(LOCAL, |machine| machine.store().functions().revision()).await.ok()
}

/// Proposes `revision source*`, and returns whether the group has accepted it.
async fn install(replica: &Replica, operands: Vec<&[u8]>) -> bool {
    let result = replica.write(Proposal::encode(Header::default(), op::FUNCTION_SYNC.code, operands)).await;
    result.is_ok_and(|reply| !matches!(Reply::of(&reply), Reply::Error(_)))
}

/// Completes the copies that a node left unfinished because it failed or found no leader. Never returns.
pub(super) async fn repair_functions(own: NodeId, replicas: &[Replica], view: &View, calls: &Calls) {
    let [first, others @ ..] = replicas else { return };
    loop {
        tokio::time::sleep(INTERVAL).await;
        if !view.is_removed(0) && first.members().contains(&own) {
            copy_functions(replicas, LOCAL, Replica::is_leader).await;
            continue;
        }
        // This node no longer learns who the members of the first group are, so it asks every peer.
        for callee in calls.callees() {
            fetch(calls, callee.node, others.iter().filter(|replica| replica.is_leader())).await;
        }
    }
}

/// Copies the libraries of `peer` to those of `replicas` that have an earlier revision.
async fn fetch(calls: &Calls, peer: NodeId, replicas: impl Iterator<Item = &Replica>) -> Option<()> {
    let mut known = Vec::new();
    for replica in replicas {
        known.extend(revision_of(replica).await.map(|revision| (replica, revision)));
    }
    let oldest = known.iter().map(|(_, revision)| revision).min()?.to_string();
    let reply = calls.call(peer, &[FUNCTIONS_REQUEST, oldest.as_bytes()]).await.ok()?;
    // An earlier release replies with an error.
    let mut reply = reply.starts_with(b"*").then(|| reply.to_vec())?;
    let mut parser = Parser::new(Limits::NONE);
    parser.parse(&mut reply).ok().filter(|()| !parser.is_empty())?;
    let operands = parser.command(0, &reply);
    let offered = parse_revision(operands.get(0))?;
    let outdated = known.into_iter().filter(|(_, revision)| *revision < offered);
    let copies: Vec<_> = outdated.map(|(replica, _)| install(replica, operands.from(0).collect())).collect();
    join_all(copies).await;
    Some(())
}

/// Answers [`FUNCTIONS_REQUEST`].
pub(crate) async fn offer_functions(replicas: &[Replica], known: &[u8], reply: &mut BytesMut) {
    let (Some(first), Some(known)) = (replicas.first(), parse_revision(known)) else {
        return write::null(reply);
    };
    match first.inspect(LOCAL, |machine| machine.store().functions().clone()).await {
        Ok(functions) if functions.revision() > known => {
            let revision = functions.revision().to_string();
            let operands: Vec<_> = iter::once(revision.as_bytes()).chain(functions.sources()).collect();
            write::command(reply, &operands);
        }
        _ => write::null(reply),
    }
}

fn parse_revision(digits: &[u8]) -> Option<u64> {
    number::integer(digits)?.try_into().ok()
}
