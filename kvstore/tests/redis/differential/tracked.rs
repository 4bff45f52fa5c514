//! Client-side caching: every change that a command makes sends an invalidation.

use std::collections::{BTreeMap, BTreeSet};

use kvstore_testkit::wire::{Client, Command, Reply, command, shown};

use super::{commands, random::Random};

/// The `DUMP` payload and expiry time of each key.
type Contents = BTreeMap<Vec<u8>, [Vec<u8>; 2]>;

/// A marker key written after each command. When the marker's invalidation arrives, all invalidations caused
/// by the command have been delivered.
const END: &[u8] = b"the end";

/// As in Redis, reading and acknowledging entries does not count as a change to a stream.
const SILENT: [&str; 4] = ["XACK", "XAUTOCLAIM", "XCLAIM", "XREADGROUP"];

/// Sends random commands to a node. Returns the first change for which a tracking client got no invalidation.
pub(crate) fn find_missed_invalidation(
    connect: impl Fn() -> Client,
    seed: u64,
    count: usize,
) -> Option<String> {
    let mut client = connect();
    let mut listener = connect();
    let mut random = Random::new(seed);
    for line in ["HELLO 3", "CLIENT TRACKING ON BCAST"] {
        assert!(!listener.ask(command(line)).is_error(), "{line}");
    }
    let mut before = contents(&mut client);
    let mut earlier = Some(BTreeSet::new());
    for _ in 0..count {
        let sent = commands::ordinary(&mut random);
        client.ask(sent.clone());
        let after = contents(&mut client);
        let invalidated = invalidated_keys(&mut client, &mut listener);
        // A key may have expired since the previous check, so the previous invalidations count too.
        let recent = earlier.as_ref().zip(invalidated.as_ref());
        let is_missed = |key: &&Vec<u8>| {
            before.get(*key) != after.get(*key)
                && !SILENT.iter().any(|name| sent[0].eq_ignore_ascii_case(name.as_bytes()))
                && recent.is_some_and(|(earlier, invalidated)| {
                    !earlier.contains(*key) && !invalidated.contains(*key)
                })
        };
        if let Some(key) = before.keys().chain(after.keys()).filter(|key| **key != END).find(is_missed) {
            let words: Vec<_> = sent.iter().map(|word| shown(word)).collect();
            return Some(format!("{} changes {}", words.join(" "), shown(key)));
        }
        (before, earlier) = (after, invalidated);
    }
    None
}

fn contents(client: &mut Client) -> Contents {
    let keys = client.ask(command("KEYS *")).items;
    let about =
        |key: &Reply| ["DUMP", "PEXPIRETIME"].map(|name| -> Command { vec![name.into(), key.text.clone()] });
    client.send(&keys.iter().flat_map(about).collect::<Vec<_>>());
    let mut text = || {
        let reply = client.reply();
        if reply.text.is_empty() { reply.line } else { reply.text }
    };
    keys.into_iter().map(|key| (key.text, [text(), text()])).collect()
}

/// The keys that the listener got invalidations for. `None` means all keys.
fn invalidated_keys(client: &mut Client, listener: &mut Client) -> Option<BTreeSet<Vec<u8>>> {
    client.ask(vec![b"SET".into(), END.into(), b"1".into()]);
    let mut invalidated = Some(BTreeSet::new());
    loop {
        let push = listener.reply();
        let keys = &push.items[1].items;
        if keys.is_empty() {
            invalidated = None;
        }
        if keys.iter().any(|key| key.text == END) {
            return invalidated;
        }
        invalidated
            .iter_mut()
            .for_each(|invalidated| invalidated.extend(keys.iter().map(|key| key.text.clone())));
    }
}
