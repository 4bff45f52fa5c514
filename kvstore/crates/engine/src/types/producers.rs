//! The messages that idempotent producers have recently added to a stream.
//!
//! The rows are in the stream's table of consumers, under prefixes that sort before every group. A producer's ID has
//! a length prefix.
//!
//! | Prefix | Rest of the key | Value |
//! |---|---|---|
//! | [`MESSAGE_EXPIRY_PREFIX`] | a time soon after the oldest message expires | |
//! | [`SETTINGS`] | | [`Settings`] |
//! | [`BY_MESSAGE`] | producer, message | entry ID |
//! | [`BY_PRODUCER`] | producer, entry ID, message | |
//! | [`BY_TIME`] | entry ID, producer, message | |
//!
//! A message's age follows from its entry ID. Expired messages are ignored, and removed by `TICK` and by new ones.

use std::ops::Range;

use super::stream::{CONSUMERS, Id, Stream, StreamMut, decoded, encoded, insertion_point};
use crate::{
    spec::Behavior,
    store::{MESSAGE_EXPIRY_PREFIX, Rows},
};

const SETTINGS: [u8; 8] = 1_u64.to_be_bytes();
const BY_MESSAGE: [u8; 8] = 2_u64.to_be_bytes();
const BY_PRODUCER: [u8; 8] = 3_u64.to_be_bytes();
const BY_TIME: [u8; 8] = 4_u64.to_be_bytes();
const END: [u8; 8] = 5_u64.to_be_bytes();

/// How many expired messages each new one removes.
const EXPIRED_PER_MESSAGE: usize = 4;
/// A stream needs at most one `TICK` in this interval.
const EXPIRY_INTERVAL_MILLIS: u64 = 1_000;

/// The limits of `XCFGSET`, and the counters of `XINFO`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) seconds: u64,
    /// Per producer.
    pub(crate) messages: u64,
    pub(crate) added: u64,
    pub(crate) duplicates: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self { seconds: 100, messages: 100, added: 0, duplicates: 0 }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Message {
    pub(crate) producer: Vec<u8>,
    /// The idempotent ID.
    pub(crate) name: Vec<u8>,
}

impl Message {
    fn key(&self, head: &[u8], tail: &[u8]) -> Vec<u8> {
        [head, &(self.producer.len() as u32).to_be_bytes(), &self.producer, tail].concat()
    }

    /// The keys under [`BY_MESSAGE`], [`BY_PRODUCER`] and [`BY_TIME`].
    fn keys(&self, id: Id) -> [Vec<u8>; 3] {
        [
            self.key(&BY_MESSAGE, &self.name),
            self.key(&BY_PRODUCER, &[&id.key()[..], &self.name].concat()),
            self.key(&[&BY_TIME[..], &id.key()].concat(), &self.name),
        ]
    }

    /// Decodes a key under [`BY_TIME`].
    fn decode(key: &[u8]) -> Option<(Self, Id)> {
        let (id, rest) = key.strip_prefix(&BY_TIME)?.split_at_checked(size_of::<Id>())?;
        let (length, rest) = rest.split_first_chunk()?;
        let (producer, name) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        Some((Self { producer: producer.into(), name: name.into() }, Id::from_key(id)))
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Producers<'a>(Rows<'a>);

impl<'a> Producers<'a> {
    pub(crate) fn of(stream: Stream<'a>) -> Self {
        Self(stream.0.table(CONSUMERS))
    }

    /// `None` if the stream has never had an idempotent producer or an `XCFGSET`.
    pub(crate) fn settings(self) -> Option<Settings> {
        let [seconds, messages, added, duplicates] = decoded(self.0.get(&SETTINGS)?);
        Some(Settings { seconds, messages, added, duplicates })
    }

    /// The messages with a lower entry ID have expired.
    pub(crate) fn horizon(self, now: u64) -> Id {
        Id::new(now.saturating_sub(self.settings().unwrap_or_default().seconds * 1_000), 0)
    }

    /// The entry of a message, which may have expired.
    pub(crate) fn entry_of(self, message: &Message) -> Option<Id> {
        self.0.get(&message.key(&BY_MESSAGE, &message.name)).map(Id::from_key)
    }

    /// The messages from the entry ID `first` on, oldest first.
    pub(crate) fn since(self, first: Id) -> impl Iterator<Item = (Message, Id)> {
        self.0
            .scan(self.between(&[&BY_TIME[..], &first.key()].concat(), &END), |row| Message::decode(row.key))
            .flatten()
    }

    /// The oldest message of the producer of `message`, if that producer has more than `max`.
    fn surplus(self, message: &Message, max: u64) -> Option<Message> {
        let prefix = message.key(&BY_PRODUCER, &[]);
        let rows = self.between(&prefix, &message.key(&BY_PRODUCER, &Id::MAX.key()));
        let oldest = self.0.key_at(rows.start).filter(|_| rows.len() as u64 > max)?;
        Some(Message {
            producer: message.producer.clone(),
            name: oldest.get(prefix.len() + size_of::<Id>()..)?.into(),
        })
    }

    fn between(self, first: &[u8], end: &[u8]) -> Range<usize> {
        insertion_point(self.0, first)..insertion_point(self.0, end)
    }
}

pub(crate) struct ProducersMut<'a, 's>(pub(crate) &'a mut StreamMut<'s>);

impl ProducersMut<'_, '_> {
    fn view(&self) -> Producers<'_> {
        Producers::of(self.0.view())
    }

    fn set(&mut self, Settings { seconds, messages, added, duplicates }: Settings) {
        self.0.0[CONSUMERS].set(&SETTINGS, &encoded([seconds, messages, added, duplicates]));
    }

    /// As in Redis, new limits remove all messages.
    pub(crate) fn configure(&mut self, settings: Settings) {
        let rows = self.view().between(&BY_MESSAGE, &END);
        self.0.0[CONSUMERS].remove(rows);
        self.set(settings);
        self.schedule_expiry();
    }

    pub(crate) fn count_duplicate(&mut self) {
        let settings = self.view().settings().unwrap_or_default();
        self.set(Settings { duplicates: settings.duplicates + 1, ..settings });
    }

    pub(crate) fn record(&mut self, message: &Message, id: Id, now: u64, behavior: &Behavior) {
        let settings = self.view().settings().unwrap_or_default();
        self.remove_expired(now, EXPIRED_PER_MESSAGE);
        self.remove(message);
        for (key, value) in message.keys(id).iter().zip([&id.key()[..], &[], &[]]) {
            self.0.0[CONSUMERS].set(key, value);
        }
        if let Some(surplus) = self.view().surplus(message, settings.messages) {
            self.remove(&surplus);
        }
        self.set(Settings { added: settings.added + 1, ..settings });
        if behavior.expires_idempotent_ids {
            self.schedule_expiry();
        }
    }

    /// Removes up to `max` expired messages for `TICK`, and returns their number.
    pub(crate) fn expire(&mut self, now: u64, max: usize) -> usize {
        let removed = self.remove_expired(now, max);
        self.schedule_expiry();
        removed
    }

    fn remove_expired(&mut self, now: u64, max: usize) -> usize {
        let horizon = self.view().horizon(now);
        let expired: Vec<_> =
            self.view().since(Id::MIN).take(max).take_while(|(_, id)| *id < horizon).collect();
        expired.iter().for_each(|(expired, _)| self.remove(expired));
        expired.len()
    }

    fn schedule_expiry(&mut self) {
        let view = self.view();
        let wanted = view.since(Id::MIN).next().map(|(_, oldest)| {
            let lifetime = view.settings().unwrap_or_default().seconds * 1_000;
            let time = oldest.millis().saturating_add(lifetime + EXPIRY_INTERVAL_MILLIS);
            [MESSAGE_EXPIRY_PREFIX, (time - time % EXPIRY_INTERVAL_MILLIS).to_be_bytes()].concat()
        });
        let stored = view.0.key_at(0).filter(|key| key.starts_with(&MESSAGE_EXPIRY_PREFIX)).map(Vec::from);
        if stored == wanted {
            return;
        }
        if let Some(key) = stored {
            self.0.0[CONSUMERS].unset(&key);
        }
        if let Some(key) = wanted {
            self.0.0[CONSUMERS].set(&key, &[]);
        }
    }

    fn remove(&mut self, message: &Message) {
        for key in self.view().entry_of(message).into_iter().flat_map(|id| message.keys(id)) {
            self.0.0[CONSUMERS].unset(&key);
        }
    }
}
