//! The commit indexes of the groups on other nodes, which the archive of a sharded cluster records.

use std::collections::BTreeMap;

use bytes::BytesMut;
use paxos::{
    GroupId, Slot,
    internal::{GroupExt as _, tasks::join_all},
};

use super::{calls::Calls, replicas::Replicas};
use crate::resp::write;

/// The reply is a simple string of `group=slot` words, for the groups that the node leads.
pub(crate) const CHOSEN_REQUEST: &[u8] = b"chosen";

/// Answers [`CHOSEN_REQUEST`].
pub(crate) fn report_chosen(replicas: &Replicas, reply: &mut BytesMut) {
    let led = replicas.local().into_iter().filter(|replica| replica.is_leader());
    let words: Vec<_> =
        led.filter_map(|it| Some(format!("{}={}", it.id(), it.group().known_chosen()?))).collect();
    write::simple(reply, &words.join(" "));
}

/// Asks all peers that are connected.
pub(crate) async fn fetch_chosen(calls: &Calls) -> BTreeMap<GroupId, Slot> {
    let callees = calls.callees().into_iter().filter(|callee| callee.is_connected);
    let replies = join_all(callees.map(|callee| calls.call(callee.node, &[CHOSEN_REQUEST]))).await;
    let replies = replies.iter().flatten().filter_map(|reply| str::from_utf8(reply).ok()?.strip_prefix('+'));
    let parse = |word: &str| {
        let (group, slot) = word.split_once('=')?;
        Some((GroupId(group.parse().ok()?), Slot(slot.parse().ok()?)))
    };
    let mut chosen: Vec<_> = replies.flat_map(str::split_whitespace).filter_map(parse).collect();
    // Of two leaders, the one that is ahead counts.
    chosen.sort_unstable();
    chosen.into_iter().collect()
}
