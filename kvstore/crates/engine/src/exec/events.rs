//! Keyspace events and published messages, for this node's subscribers and blocked clients.
//!
//! Events are not replicated state. Each replica records only the classes that its node has subscribed to.

use bytes::Bytes;

use crate::store::Kind;

/// The memory that an event uses in addition to its key or message.
const EVENT_BYTES: usize = 64;

/// A set of event classes, as in `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Classes(u16);

impl Classes {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// All classes.
    pub const ALL: Self = Self(u16::MAX);
    /// The classes that together report each change to a key or its TTL once.
    pub const CHANGES: Self = Self(!(Self::NEW.0 | Self::SCRIPT_CALLS.0));
    /// Commands on keys of any type.
    pub const GENERIC: Self = Self(1);
    /// String commands.
    pub const STRING: Self = Self(1 << 1);
    /// List commands.
    pub const LIST: Self = Self(1 << 2);
    /// Set commands.
    pub const SET: Self = Self(1 << 3);
    /// Hash commands.
    pub const HASH: Self = Self(1 << 4);
    /// Sorted set commands.
    pub const ZSET: Self = Self(1 << 5);
    /// Stream commands.
    pub const STREAM: Self = Self(1 << 6);
    /// The removal of an expired key.
    pub const EXPIRED: Self = Self(1 << 7);
    /// The creation of a key.
    pub const NEW: Self = Self(1 << 8);
    /// Not a keyspace event: the commands that scripts call, for `MONITOR`.
    pub const SCRIPT_CALLS: Self = Self(1 << 15);
    /// The eviction of a key.
    pub const EVICTED: Self = Self(1 << 10);
    /// Not a keyspace event: the change stream has changed, in every database. Reported once per batch.
    pub const CHANGE_STREAM: Self = Self(1 << 11);

    /// The class of events on values of this kind.
    pub(crate) const fn of(kind: Kind) -> Self {
        match kind {
            Kind::String => Self::STRING,
            Kind::List => Self::LIST,
            Kind::Set => Self::SET,
            Kind::Zset => Self::ZSET,
            Kind::Hash => Self::HASH,
            Kind::Stream => Self::STREAM,
        }
    }

    /// The set as a number below 2^16.
    pub const fn bits(self) -> u32 {
        self.0 as u32
    }

    /// The inverse of [`bits`](Self::bits). Ignores the high 16 bits.
    pub const fn from_bits(bits: u32) -> Self {
        Self(bits as u16)
    }

    /// The union with `others`.
    #[must_use]
    pub const fn and(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }

    /// Whether the two sets have a class in common.
    pub const fn intersects(self, others: Self) -> bool {
        self.0 & others.0 != 0
    }
}

/// An effect of applying the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A keyspace event.
    Key {
        /// Its class.
        class: Classes,
        /// Redis' name for it.
        name: &'static str,
        /// The database of the key.
        database: u8,
        /// The key.
        key: Bytes,
        /// The client that caused it, if the command's [header](crate::codec::Header::client) names one.
        client: Option<u64>,
    },
    /// A script has published a message.
    Published {
        /// Whether the channel is a shard channel.
        is_sharded: bool,
        /// The channel.
        channel: Bytes,
        /// The payload.
        message: Bytes,
    },
    /// A script has called a command.
    ScriptCall {
        /// The selected database.
        database: u8,
        /// The command's name and arguments.
        arguments: Vec<Bytes>,
    },
    /// Any key may have changed: a database was flushed or swapped, a snapshot was installed, or events were
    /// dropped.
    Reset,
}

impl Event {
    fn bytes(&self) -> usize {
        EVENT_BYTES
            + match self {
                Self::Key { key, .. } => key.len(),
                Self::Published { channel, message, .. } => channel.len() + message.len(),
                Self::ScriptCall { arguments, .. } => {
                    arguments.iter().map(|it| size_of::<Bytes>() + it.len()).sum()
                }
                Self::Reset => 0,
            }
    }
}

/// The most bytes of events that a buffer holds.
const MAX_BUFFERED_BYTES: usize = 16 << 20;

/// A bounded list of events. On overflow, it appends [`Event::Reset`] and drops further events, because a
/// replica never waits for its subscribers.
#[derive(Debug, Default)]
pub(crate) struct EventBuffer {
    /// The classes of keyspace events to record.
    pub(crate) classes: Classes,
    /// Whether another node publishes the messages of the current command.
    pub(crate) drops_messages: bool,
    events: Vec<Event>,
    bytes: usize,
}

impl EventBuffer {
    pub(crate) fn push(&mut self, event: Event) {
        // Script calls may fill only half of the buffer, so that `MONITOR` output from a long script does not
        // cause a `Reset` for other consumers.
        let is_dropped =
            matches!(event, Event::ScriptCall { .. }) && self.bytes + event.bytes() > MAX_BUFFERED_BYTES / 2;
        if is_dropped || self.bytes > MAX_BUFFERED_BYTES {
            return;
        }
        self.bytes += event.bytes();
        self.events.push(if self.bytes > MAX_BUFFERED_BYTES { Event::Reset } else { event });
    }

    /// Wakes the readers of the change stream `name`.
    pub(crate) fn push_change_stream(&mut self, name: &[u8]) {
        if self.classes.intersects(Classes::CHANGE_STREAM) {
            let class = Classes::CHANGE_STREAM;
            let key = Bytes::copy_from_slice(name);
            self.push(Event::Key { class, name: "changes", database: 0, key, client: None });
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.events.len()
    }

    pub(crate) const fn has_overflowed(&self) -> bool {
        self.bytes > MAX_BUFFERED_BYTES
    }

    /// Drops the events of writes that were rolled back.
    pub(crate) fn truncate(&mut self, len: usize) {
        if self.events.len() > len {
            self.events.truncate(len);
            if self.bytes > MAX_BUFFERED_BYTES {
                self.events.push(Event::Reset);
            }
        }
    }

    pub(crate) fn take(&mut self) -> Vec<Event> {
        self.bytes = 0;
        std::mem::take(&mut self.events)
    }
}
