//! The state of a stream that [`Part`] cannot express, and the Redis commands that rebuild it.

use std::{collections::BTreeSet, iter};

use super::part::{Part, StreamId, Words, words};

const IDS_PER_COMMAND: usize = 1_000;

/// Completes the parts of a stream. Empty for the other types.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extras {
    /// The IDs that are pending or idempotent, but whose entries were deleted or trimmed.
    pub dangling: BTreeSet<StreamId>,
    /// One for each group that has such entries.
    pub released: Vec<Released>,
    /// `None` stands for [`Producers::UNUSED`].
    pub producers: Option<Producers>,
}

/// The entries of a group that `XNACK` has released. The parts list them under a consumer with an empty name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Released {
    /// The group's name.
    pub group: Vec<u8>,
    /// In the order of their release.
    pub ids: Vec<StreamId>,
    /// Whether the group really has a consumer with an empty name.
    pub has_unnamed_consumer: bool,
}

/// The limits of `XCFGSET`, and the messages that `XADD IDMP` recognizes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Producers {
    /// How long a message is remembered.
    pub seconds: u64,
    /// The number of messages that are remembered per producer.
    pub max_messages: u64,
    /// Each producer's oldest first.
    pub messages: Vec<Message>,
}

/// An entry that `XADD IDMP` has added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The producer's ID.
    pub producer: Vec<u8>,
    /// The idempotent ID.
    pub name: Vec<u8>,
    /// The entry's ID.
    pub id: StreamId,
}

impl Extras {
    /// The messages of all producers.
    pub fn messages(&self) -> impl Iterator<Item = &Message> {
        self.producers.iter().flat_map(|it| &it.messages)
    }

    /// The commands that build the whole value at `key`, in small batches.
    ///
    /// `XCLAIM` and `XIDMPRECORD` need an entry, so each dangling ID has a placeholder until the end.
    pub fn commands<'a>(
        &'a self,
        key: &'a [u8],
        parts: impl IntoIterator<Item = Part> + 'a,
    ) -> impl Iterator<Item = Vec<Words>> + 'a {
        let mut parts = parts.into_iter().fuse().peekable();
        let mut dangling = self.dangling.iter().peekable();
        let mut outline = Outline::default();
        let mut ending = None;
        iter::from_fn(move || {
            let is_next = |id: &&StreamId| match parts.peek() {
                Some(Part::Entry(next, _)) => *id < next,
                next => next != Some(&Part::EmptyStream),
            };
            if let Some(id) = dangling.next_if(is_next) {
                return Some(Part::Entry(*id, vec![Vec::new(); 2]).commands(key));
            }
            if let Some(part) = parts.next() {
                return Some(outline.observe(part, &self.dangling).commands(key));
            }
            ending.get_or_insert_with(|| self.ending(key, outline)).next().map(|command| vec![command])
        })
    }

    fn ending<'a>(&'a self, key: &'a [u8], outline: Outline) -> impl Iterator<Item = Words> + 'a {
        let released = self.released.iter().flat_map(|it| it.commands(key));
        let producers = self.producers.iter().flat_map(|it| it.commands(key));
        released.chain(producers).chain(outline.remove_placeholders(key, &self.dangling))
    }
}

impl Released {
    fn commands<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = Words> + 'a {
        let releases = self.ids.chunks(IDS_PER_COMMAND).map(move |ids| {
            with_ids(words([b"XNACK", key, &self.group, b"FAIL", b"IDS", &text(&ids.len())]), ids)
        });
        let removal = words([b"XGROUP", b"DELCONSUMER", key, &self.group, b""]);
        releases.chain((!self.has_unnamed_consumer).then_some(removal))
    }
}

impl Producers {
    /// Redis' default limits, and no message.
    pub const UNUSED: Self = Self { seconds: 100, max_messages: 100, messages: Vec::new() };

    fn commands<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = Words> + 'a {
        let seconds = text(&self.seconds);
        let limits =
            words([b"XCFGSET", key, b"IDMP-DURATION", &seconds, b"IDMP-MAXSIZE", &text(&self.max_messages)]);
        let record = move |it: &Message| words([b"XIDMPRECORD", key, &it.producer, &it.name, &text(&it.id)]);
        iter::once(limits).chain(self.messages.iter().map(record))
    }
}

/// The stream without its placeholders.
#[derive(Clone, Copy, Default)]
struct Outline {
    first: Option<StreamId>,
    entries: u64,
    last: StreamId,
    added: u64,
    deleted: StreamId,
}

impl Outline {
    /// Returns `part`, with metadata that `XSETID` accepts while the placeholders exist.
    fn observe(&mut self, part: Part, dangling: &BTreeSet<StreamId>) -> Part {
        match (&part, dangling.last()) {
            (Part::Entry(id, _), _) => {
                self.first.get_or_insert(*id);
                self.entries += 1;
                part
            }
            (&Part::Stream { last, added, deleted }, Some(top)) => {
                *self = Self { last, added, deleted, ..*self };
                Part::Stream {
                    last: last.max(*top),
                    added: added.max(self.entries + dangling.len() as u64),
                    deleted,
                }
            }
            _ => part,
        }
    }

    /// Trims where possible, because `XDEL` would record a gap.
    fn remove_placeholders(self, key: &[u8], dangling: &BTreeSet<StreamId>) -> Vec<Words> {
        let Self { first, last, added, deleted, .. } = self;
        let Some(&top) = dangling.last() else { return Vec::new() };
        let mut commands = Vec::new();
        if let Some(first) = first {
            commands.push(words([b"XTRIM", key, b"MINID", &text(&first)]));
            let inner: Vec<_> = dangling.range(first..).copied().collect();
            commands.extend(inner.chunks(IDS_PER_COMMAND).map(|ids| with_ids(words([b"XDEL", key]), ids)));
            // `XSETID` cannot go below the highest deleted ID, and takes 0-0 for "unchanged".
            if top > last {
                commands.extend(
                    Part::Stream { last: top, added, deleted: deleted.max(StreamId(0, 1)) }.commands(key),
                );
            }
        } else {
            commands.push(words([b"XTRIM", key, b"MAXLEN", b"0"]));
        }
        commands.extend(Part::Stream { last, added, deleted }.commands(key));
        commands
    }
}

fn text(value: &impl ToString) -> Vec<u8> {
    value.to_string().into_bytes()
}

fn with_ids(mut command: Words, ids: &[StreamId]) -> Words {
    command.extend(ids.iter().map(text));
    command
}
