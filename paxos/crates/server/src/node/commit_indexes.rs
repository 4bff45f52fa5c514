//! The commit indexes of the shards on other nodes. The archive records them, so that a restore to a time can tell
//! an idle shard from one whose entries are missing.

use std::{collections::BTreeMap, time::Duration};

use axum::http::Method;
use paxos::{
    Group, GroupId, Slot,
    internal::{GroupExt as _, tasks::join_all},
};

use crate::admin::{LocalNode, View, from_json};

/// Shorter than the archiver's wait for all answers, so that one silent node does not cost it the others.
const TIMEOUT: Duration = Duration::from_millis(250);

/// The commit indexes of the groups that this node leads.
pub(super) fn of(view: &dyn View) -> Vec<(GroupId, Slot)> {
    let led = view.groups().into_iter().filter(Group::is_leader);
    led.filter_map(|group| Some((group.id(), group.known_chosen()?))).collect()
}

/// Asks all other nodes for theirs.
pub(super) async fn fetch(node: &LocalNode) -> BTreeMap<GroupId, Slot> {
    let Some(http) = &node.http else { return BTreeMap::new() };
    let endpoints: Vec<_> =
        node.context.observations.borrow().endpoints.values().map(|it| it.admin.clone()).collect();
    let path = http.path("chosen");
    let ask = |endpoint| http.fetch(Method::GET, endpoint, &path, String::new(), TIMEOUT);
    let replies = join_all(endpoints.iter().map(String::as_str).map(ask)).await.into_iter().flatten();
    let mut chosen: Vec<_> =
        replies.flat_map(|json| from_json::<Vec<_>>(&json).unwrap_or_default()).collect();
    // Of two leaders, the one that is ahead counts.
    chosen.sort_unstable();
    chosen.into_iter().collect()
}
