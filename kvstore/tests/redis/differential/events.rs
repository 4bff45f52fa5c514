//! The same commands cause the same keyspace events, in the same order.

use std::collections::BTreeMap;

use kvstore_testkit::wire::{Client, Command, Reply, command, shown};

use super::{commands, random::Random, same};

/// A marker published after each command. When it arrives, all events of the command have been delivered.
const END: &str = "__keyevent@0__:end";

/// A server with a subscriber to all of its events.
pub(crate) struct Watched {
    client: Client,
    subscriber: Client,
}

impl Watched {
    pub(crate) fn new(connect: impl Fn() -> Client) -> Self {
        let mut client = connect();
        let mut subscriber = connect();
        assert!(!client.ask(command("CONFIG SET notify-keyspace-events EAn")).is_error());
        subscriber.ask(command("PSUBSCRIBE __keyevent@*"));
        Self { client, subscriber }
    }

    /// The reply to a command, and its events, each as `database:event key`.
    fn ask(&mut self, sent: &Command) -> (Reply, Vec<String>) {
        let reply = self.client.ask(sent.clone());
        self.client.ask(command(&format!("PUBLISH {END} now")));
        let mut events = Vec::new();
        loop {
            let message = self.subscriber.reply();
            let channel = String::from_utf8_lossy(&message.items[2].text);
            if channel == END {
                return (reply, events);
            }
            // The time at which a server removes an expired key is unspecified.
            if !channel.ends_with(":expired") {
                let event = channel.replace("__keyevent@", "").replace("__", "");
                events.push(format!("{event} {}", shown(&message.items[3].text)));
            }
        }
    }
}

/// The shortest example for each command whose events differ.
pub(crate) fn differences(mut servers: [Watched; 2], seed: u64, count: u64) -> Vec<String> {
    let mut random = Random::new(seed);
    let mut found = BTreeMap::new();
    let is_recent = servers[0].client.knows("HEXPIRE");
    let is_redis_8 = servers[0].client.knows("DIGEST");
    for _ in 0..count {
        let sent = match random.below(20) {
            0 if is_recent => commands::field_ttl(&mut random),
            1 => commands::blocking::next(&mut random),
            2..10 if is_redis_8 => commands::of_redis_8(&mut random),
            _ => commands::ordinary(&mut random),
        };
        let [(their_reply, theirs), (our_reply, ours)] = servers.each_mut().map(|server| server.ask(&sent));
        // Before Redis 7.2, a consumer that received nothing was not created.
        let [theirs, ours] = [theirs, ours].map(|mut events| {
            events.retain(|event| is_recent || !event.contains("consumer "));
            events
        });
        // Compare events only if the replies match. Another test reports replies that differ.
        let replies_match = same::are_equivalent(&sent, &[], &their_reply, &our_reply);
        // A `BITFIELD` write that overflows may still create or extend the string, but Redis sends no
        // `setbit` event for it.
        let has_overflowed =
            sent[0].eq_ignore_ascii_case(b"BITFIELD") && our_reply.items.iter().any(Reply::is_null);
        if replies_match && !has_overflowed && theirs != ours {
            let words: Vec<_> = sent.iter().take(12).map(|word| shown(word)).collect();
            let example =
                format!("{}: {our_reply}\n    redis {theirs:?}\n    ours  {ours:?}", words.join(" "));
            let shortest = found.entry(sent[0].to_ascii_uppercase()).or_insert_with(|| example.clone());
            if example.len() < shortest.len() {
                *shortest = example;
            }
        }
        if !replies_match || random.one_in(500) {
            servers.iter_mut().for_each(|server| _ = server.ask(&command("FLUSHALL")));
        }
    }
    found.into_values().collect()
}
