//! Copies the function libraries from the first group to the others, since any group may have to run a
//! function.

use std::{iter, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use kvstore_engine::{Functions, Machine, Reply, codec::Header, op};
use paxos::{NodeId, internal::tasks::join_all};

use super::{
    calls::Calls,
    replica::{LOCAL, Replica},
    replicas::Replicas,
    view::View,
    writer::Proposal,
};
use crate::resp::{Limits, Parser, number, write};

/// `functions revision`: the reply is the array `revision source*` if the called node's replica of the first
/// group has a later revision, and otherwise null.
pub(crate) const FUNCTIONS_REQUEST: &[u8] = b"functions";

/// How often a leader checks whether its group has missed a change.
const INTERVAL: Duration = Duration::from_secs(1);

/// The libraries as the operands `revision source*`.
pub(crate) fn function_operands(functions: &Functions) -> Vec<Bytes> {
    iter::once(functions.revision().to_string().into())
        .chain(functions.sources().map(Bytes::copy_from_slice))
        .collect()
}

/// Returns whether the group now has that revision of the libraries, or a later one.
pub(crate) async fn copy_functions(replica: &Replica, operands: &[Bytes]) -> bool {
    let offered = operands.first().and_then(|revision| parse_revision(revision));
    revision_of(replica).await.or(Some(0)) >= offered
        || install(replica, operands.iter().map(|operand| &operand[..]).collect()).await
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
pub(super) async fn repair_functions(own: NodeId, replicas: &Replicas, view: &View, calls: &Calls) {
    let Some(first) = replicas.first().filter(|_| replicas.groups() > 1) else { return };
    loop {
        tokio::time::sleep(INTERVAL).await;
        let mut led = replicas.local();
        led.retain(|replica| replica.index > 0 && replica.is_leader());
        if view.is_removed(0) || !first.members().contains(&own) {
            // This node no longer learns who the members of the first group are, so it asks every peer.
            for callee in calls.callees() {
                fetch(calls, callee.node, &led).await;
            }
        } else if !led.is_empty()
            && let Ok(functions) =
                first.inspect(LOCAL, |machine: &Machine| machine.store().functions().clone()).await
            && functions.revision() > 0
        {
            let operands = function_operands(&functions);
            join_all(led.iter().map(|replica| copy_functions(replica, &operands))).await;
        }
    }
}

/// Copies the libraries of `peer` to those of `replicas` that have an earlier revision.
async fn fetch(calls: &Calls, peer: NodeId, replicas: &[Arc<Replica>]) -> Option<()> {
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
pub(crate) async fn offer_functions(replicas: &Replicas, known: &[u8], reply: &mut BytesMut) {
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
