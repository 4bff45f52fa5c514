//! Detects that messages from another node are missing.
//!
//! The messages of one node arrive in order, so at each [`Checkpoint`] this node must have received as many
//! as the sender has published.

use std::{collections::BTreeSet, mem, time::Duration};

use paxos::{Incarnation, NodeId, internal::SmallMap};

use super::broadcast::{BUCKETS, Checkpoint, Counts, bucket};

/// Messages that this node's subscribers have missed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Loss {
    /// The [buckets](bucket) of their channels.
    pub(super) buckets: BTreeSet<usize>,
    /// They were published at least this long ago.
    pub(super) age: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Losses(SmallMap<NodeId, Sender>);

#[derive(Debug, Default)]
struct Sender {
    /// `None` until the first checkpoint.
    incarnation: Option<Incarnation>,
    /// The counts of the last checkpoint.
    confirmed: Counts,
    /// `confirmed`, plus the messages since.
    received: Counts,
    /// The buckets that changed between the last two checkpoints.
    recent: BTreeSet<usize>,
    /// The sender's silence has been reported.
    is_silent: bool,
}

impl Losses {
    pub(super) fn record_message(&mut self, from: NodeId, channel: &[u8]) {
        self.0.entry(from).or_default().received.add(channel);
    }

    pub(super) fn record_checkpoint(&mut self, from: NodeId, checkpoint: &Checkpoint) -> Loss {
        let sender = self.0.entry(from).or_default();
        let published = checkpoint.published;
        let buckets = differing(&published, &sender.received).collect();
        let is_first = sender.incarnation != Some(checkpoint.incarnation);
        *sender = Sender {
            incarnation: Some(checkpoint.incarnation),
            confirmed: published,
            received: published,
            recent: if is_first {
                BTreeSet::new()
            } else {
                differing(&published, &sender.confirmed).collect()
            },
            is_silent: false,
        };
        if !is_first {
            return Loss { buckets, age: Duration::ZERO };
        }
        // The counts include messages from before this node started or joined, so only a known drop is a
        // loss.
        checkpoint.since_drop.map_or_default(|age| Loss { buckets, age })
    }

    /// Takes the incarnation of each live peer. A sender that has failed in the middle of publishing may have
    /// had more messages for the same channels.
    pub(super) fn record_peers(&mut self, live: &SmallMap<NodeId, Option<Incarnation>>) -> Loss {
        let mut loss = Loss::default();
        for (node, sender) in self.0.iter_mut().filter(|(_, sender)| sender.incarnation.is_some()) {
            let has_restarted = live.get(node).is_some_and(|current| *current > sender.incarnation);
            if (has_restarted || !live.contains_key(node)) && !mem::replace(&mut sender.is_silent, true) {
                loss.buckets.extend(differing(&sender.received, &sender.confirmed));
                loss.buckets.append(&mut sender.recent);
            }
            if has_restarted {
                *sender = Sender::default();
            }
        }
        loss
    }
}

impl Loss {
    pub(super) fn may_concern(&self, channel: &[u8]) -> bool {
        self.buckets.contains(&bucket(channel))
    }
}

fn differing(one: &Counts, other: &Counts) -> impl Iterator<Item = usize> {
    (0..BUCKETS).filter(|bucket| one.0[*bucket] != other.0[*bucket])
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    /// `published` has one letter for the channel of each message.
    fn checkpoint(losses: &mut Losses, published: &str, since_drop: Option<Duration>) -> Loss {
        let mut counts = Counts::default();
        published.bytes().for_each(|channel| counts.add(&[channel]));
        losses.record_checkpoint(
            PEER,
            &Checkpoint { incarnation: Incarnation(1), published: counts, since_drop },
        )
    }

    #[test]
    fn a_checkpoint_reveals_the_channels_of_missing_messages_once() {
        let mut losses = Losses::default();
        assert_eq!(checkpoint(&mut losses, "ab", None), Loss::default(), "they predate this node");
        losses.record_message(PEER, b"a");
        let loss = checkpoint(&mut losses, "abab", None);
        assert!(loss.may_concern(b"b") && !loss.may_concern(b"a"));
        assert_eq!(checkpoint(&mut losses, "abab", None), Loss::default());
    }

    #[test]
    fn the_first_checkpoint_reports_a_drop_with_its_age() {
        let age = Duration::from_secs(3);
        assert_eq!(
            checkpoint(&mut Losses::default(), "a", Some(age)),
            Loss { buckets: [bucket(b"a")].into(), age }
        );
    }

    #[test]
    fn a_sender_that_fails_affects_only_the_channels_that_were_in_use() {
        let mut losses = Losses::default();
        checkpoint(&mut losses, "ab", None);
        losses.record_message(PEER, b"a");
        assert_eq!(losses.record_peers(&[(PEER, Some(Incarnation(1)))].into()), Loss::default());
        assert_eq!(losses.record_peers(&SmallMap::new()).buckets, [bucket(b"a")].into());
        assert_eq!(losses.record_peers(&[(PEER, Some(Incarnation(2)))].into()), Loss::default());
    }
}
