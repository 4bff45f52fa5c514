//! How many nodes have stored a slot, for `WAIT`. Only a group's leader knows that.

use bytes::BytesMut;
use kvstore_engine::Reply;
use kvstore_resp::{Args, number, write};
use paxos::Slot;

use super::{calls::Calls, replica::Replica, replicas::Replicas};

/// `matched group slot`: the reply is the number of followers that have the log up to that slot.
pub(crate) const MATCHED_REQUEST: &[u8] = b"matched";

/// Answers [`MATCHED_REQUEST`].
pub(crate) async fn report_matched(replicas: &Replicas, args: Args<'_>, reply: &mut BytesMut) {
    let [group, slot] = [1, 2].map(|at| number::integer(args.get(at)).map(i64::unsigned_abs));
    match group.and_then(|group| replicas.get(group.try_into().ok()?)).zip(slot) {
        Some((replica, slot)) => write::count(reply, known_followers(&replica, Slot(slot)).await as u64),
        None => write::count(reply, 0),
    }
}

/// The number of followers that have a chosen slot, as far as this node knows.
pub(crate) async fn known_followers(replica: &Replica, slot: Slot) -> usize {
    let status = replica.status().await.replica;
    let matched = status.peers.values().filter(|peer| replica.is_leader() && peer.matched >= slot).count();
    matched.max(status.membership.voters().count() / 2)
}

/// The same as far as the leader knows; `None` if that is this node, or does not say.
pub(crate) async fn fetch_followers(calls: &Calls, replica: &Replica, slot: Slot) -> Option<usize> {
    let group = replica.index.to_string();
    let slot = slot.0.to_string();
    let reply = calls
        .call(replica.leader()?.node, &[MATCHED_REQUEST, group.as_bytes(), slot.as_bytes()])
        .await
        .ok()?;
    if let Reply::Integer(count) = Reply::of(&reply) { count.try_into().ok() } else { None }
}
