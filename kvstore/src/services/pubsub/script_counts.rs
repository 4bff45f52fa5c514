//! Chooses the subscriber counts that go into the log entry of a script.
//!
//! Every replica must give the script the same reply to `PUBLISH`, and its channels are unknown until it runs. The
//! entry therefore has all names of a kind while they are few, and otherwise the channels that the call names. Any
//! other subscriber gets the message without being counted.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvstore_engine::events::{Subscribers, Subscription};

use super::{local::LocalSubscribers, remote::RemoteSubscribers};
use crate::services::clients::SubscriptionKind as Kind;

/// All names of a kind are included up to this number and size. Every script pays for them, even if it never publishes.
const MAX_ALL_NAMES: usize = 16;
const MAX_ALL_BYTES: usize = 512;
/// The size of the counts for the call's keys and arguments. It fits the margin between a command and a log entry.
const MAX_NAMED_BYTES: usize = 8 << 10;
/// A longer argument is not looked up, because hashing it would slow down scripts that store large values.
const MAX_NAME_BYTES: usize = 1 << 10;

pub(super) fn select<'a>(
    local: &LocalSubscribers,
    remote: &RemoteSubscribers,
    arguments: impl Iterator<Item = &'a [u8]>,
) -> Subscribers {
    let mut selected = Subscribers::default();
    let add = |selected: &mut Subscribers, kind, name: &[u8]| {
        let count = local.count(kind, name) + remote.count(kind, name);
        if count > 0 {
            selected.add(subscription(kind), name, count);
        }
        count > 0
    };
    let mut incomplete = Vec::new();
    for kind in Kind::ALL {
        match all_names(local, remote, kind) {
            Some(names) => names.iter().for_each(|name| _ = add(&mut selected, kind, name)),
            None if kind == Kind::Pattern => {}
            None => incomplete.push(kind),
        }
    }
    if incomplete.is_empty() {
        return selected;
    }
    let max_bytes = selected.as_bytes().len() + MAX_NAMED_BYTES;
    // A name that was added twice would be counted twice.
    let mut added = BTreeSet::new();
    for name in arguments.filter(|argument| argument.len() <= MAX_NAME_BYTES) {
        for &kind in &incomplete {
            if !added.contains(&(kind, name)) && add(&mut selected, kind, name) {
                added.insert((kind, name));
            }
        }
        if selected.as_bytes().len() >= max_bytes {
            break;
        }
    }
    selected
}

/// `None` if they are too many.
fn all_names(local: &LocalSubscribers, remote: &RemoteSubscribers, kind: Kind) -> Option<BTreeSet<Bytes>> {
    match local.name_count(kind).max(remote.max_name_count(kind)) {
        0 => Some(BTreeSet::new()),
        1..=MAX_ALL_NAMES => {
            let names: BTreeSet<_> = local.names(kind).into_iter().chain(remote.names(kind)).collect();
            let bytes: usize = names.iter().map(Bytes::len).sum();
            (names.len() <= MAX_ALL_NAMES && bytes <= MAX_ALL_BYTES).then_some(names)
        }
        _ => None,
    }
}

const fn subscription(kind: Kind) -> Subscription {
    match kind {
        Kind::Channel => Subscription::Channel,
        Kind::Pattern => Subscription::Pattern,
        Kind::Shard => Subscription::Shard,
    }
}
