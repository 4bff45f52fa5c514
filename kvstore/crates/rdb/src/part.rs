//! An encoding-independent representation of collections, as parts that each translate to Redis commands.

use std::iter;

use bytes::BytesMut;

use kvstore_resp::write::command;

/// A part of a collection. Applying all parts in order rebuilds the collection.
#[derive(Clone, Debug, PartialEq)]
pub enum Part {
    /// Elements to append to a list.
    Elements(Vec<Vec<u8>>),
    /// Members of a set.
    Members(Vec<Vec<u8>>),
    /// Members of a sorted set, with their scores.
    Scores(Vec<(Vec<u8>, f64)>),
    /// Fields of a hash.
    Fields(Vec<Field>),
    /// Creates a stream without entries. Other parts follow.
    EmptyStream,
    /// A stream entry: its ID, and alternating fields and values.
    Entry(StreamId, Vec<Vec<u8>>),
    /// Stream metadata that outlives deleted entries.
    Stream {
        /// The last generated ID.
        last: StreamId,
        /// The number of entries ever added.
        added: u64,
        /// The highest deleted ID.
        deleted: StreamId,
    },
    /// A consumer group.
    Group {
        /// The group name.
        name: Vec<u8>,
        /// The last delivered ID.
        last: StreamId,
        /// The number of entries that the group has read, if known.
        read: Option<u64>,
    },
    /// A consumer in a group.
    Consumer {
        /// The group name.
        group: Vec<u8>,
        /// The consumer name.
        name: Vec<u8>,
    },
    /// A pending entry: delivered to a consumer but not acknowledged.
    Pending {
        /// The group name.
        group: Vec<u8>,
        /// The consumer name.
        consumer: Vec<u8>,
        /// The entry ID.
        id: StreamId,
        /// The last delivery time, in milliseconds since the Unix epoch.
        given_at: u64,
        /// The delivery count.
        count: u64,
    },
}

/// A field of a hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    /// The field name.
    pub name: Vec<u8>,
    /// The field value.
    pub value: Vec<u8>,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub deadline: Option<u64>,
}

/// A stream entry ID: a time in milliseconds and a sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64, pub u64);

impl std::fmt::Display for StreamId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

/// A command name followed by its arguments.
pub type Words = Vec<Vec<u8>>;

pub(crate) fn words<const N: usize>(words: [&[u8]; N]) -> Words {
    words.map(<[u8]>::to_vec).into()
}

/// The maximum size of a part, unless it has only one element.
const PART_BYTES: usize = 64 << 10;
/// The estimated RESP framing overhead of each argument.
const FRAME_BYTES: usize = 16;

/// An iterator over parts.
pub type Parts<'a> = Box<dyn Iterator<Item = Part> + 'a>;

/// Groups `elements` into parts of at most `PART_BYTES`.
fn chunked<'a, T: 'a>(
    elements: impl Iterator<Item = T> + 'a,
    bytes: fn(&T) -> usize,
    part: fn(Vec<T>) -> Part,
) -> Parts<'a> {
    let mut elements = elements.peekable();
    Box::new(iter::from_fn(move || {
        let mut together = Vec::new();
        let mut size = 0;
        while let Some(element) = elements.next_if(|next| size == 0 || size + bytes(next) <= PART_BYTES) {
            size += bytes(&element) + FRAME_BYTES;
            together.push(element);
        }
        (!together.is_empty()).then(|| part(together))
    }))
}

impl Part {
    /// Subtracts `millis` from the expiry times of hash fields.
    #[must_use]
    pub fn expiring_earlier(mut self, millis: i64) -> Self {
        if let Self::Fields(fields) = &mut self {
            for time in fields.iter_mut().filter_map(|field| field.deadline.as_mut()) {
                *time = time.saturating_add_signed(millis.saturating_neg());
            }
        }
        self
    }

    /// Splits a list into parts.
    pub fn of_elements<'a>(elements: impl Iterator<Item = Vec<u8>> + 'a) -> Parts<'a> {
        chunked(elements, Vec::len, Self::Elements)
    }

    /// Splits a set into parts.
    pub fn of_members<'a>(members: impl Iterator<Item = Vec<u8>> + 'a) -> Parts<'a> {
        chunked(members, Vec::len, Self::Members)
    }

    /// Splits a sorted set into parts.
    pub fn of_scores<'a>(scores: impl Iterator<Item = (Vec<u8>, f64)> + 'a) -> Parts<'a> {
        chunked(scores, |(member, _)| member.len(), Self::Scores)
    }

    /// Splits a hash into parts.
    pub fn of_fields<'a>(fields: impl Iterator<Item = Field> + 'a) -> Parts<'a> {
        chunked(fields, |field| field.name.len() + field.value.len(), Self::Fields)
    }

    /// Splits this part into parts that each fit in one command. Stream parts are not split.
    pub fn split(self) -> Parts<'static> {
        match self {
            Self::Elements(elements) => Self::of_elements(elements.into_iter()),
            Self::Members(members) => Self::of_members(members.into_iter()),
            Self::Scores(scores) => Self::of_scores(scores.into_iter()),
            Self::Fields(fields) => Self::of_fields(fields.into_iter()),
            whole => Box::new(iter::once(whole)),
        }
    }

    /// The approximate size of this part's [commands](Self::commands), in bytes.
    pub fn bytes(&self, key: &[u8]) -> usize {
        let word = |word: &Vec<u8>| word.len() + FRAME_BYTES;
        let field =
            |field: &Field| word(&field.name) + word(&field.value) + field.deadline.map_or(0, |_| key.len());
        let own = match self {
            Self::Elements(words) | Self::Members(words) | Self::Entry(_, words) => {
                words.iter().map(word).sum()
            }
            Self::Scores(scores) => scores.iter().map(|(member, _)| word(member)).sum(),
            Self::Fields(fields) => fields.iter().map(field).sum(),
            Self::EmptyStream | Self::Stream { .. } => 0,
            Self::Group { name, .. } => word(name),
            Self::Consumer { group, name } | Self::Pending { group, consumer: name, .. } => {
                word(group) + word(name)
            }
        };
        key.len() + own
    }

    /// The commands that add this part to `key`.
    pub fn commands(&self, key: &[u8]) -> Vec<Words> {
        let all = |name: &[u8], rest: &mut dyn Iterator<Item = Vec<u8>>| {
            let mut words = words([name, key]);
            words.extend(rest);
            words
        };
        match self {
            Self::Elements(elements) => vec![all(b"RPUSH", &mut elements.iter().cloned())],
            Self::Members(members) => vec![all(b"SADD", &mut members.iter().cloned())],
            Self::Scores(scores) => {
                let pairs =
                    scores.iter().map(|(member, score)| [score_text(*score).into_bytes(), member.clone()]);
                vec![all(b"ZADD", &mut pairs.flatten())]
            }
            Self::Fields(fields) => {
                let pairs = fields.iter().map(|field| [field.name.clone(), field.value.clone()]);
                let mut commands = vec![all(b"HSET", &mut pairs.flatten())];
                for Field { name, deadline, .. } in fields {
                    if let Some(deadline) = deadline {
                        let at = deadline.to_string();
                        commands.push(words([b"HPEXPIREAT", key, at.as_bytes(), b"FIELDS", b"1", name]));
                    }
                }
                commands
            }
            Self::EmptyStream => vec![
                // `MKSTREAM` creates the empty stream; the consumer group is only temporary.
                words([b"XGROUP", b"CREATE", key, b"", b"0", b"MKSTREAM"]),
                words([b"XGROUP", b"DESTROY", key, b""]),
            ],
            Self::Entry(id, fields) => {
                let id = id.to_string().into_bytes();
                vec![all(b"XADD", &mut [id].into_iter().chain(fields.iter().cloned()))]
            }
            Self::Stream { last, added, deleted } => {
                let last = last.to_string();
                let added = added.to_string();
                let deleted = deleted.to_string();
                let xsetid: [&[u8]; 7] = [
                    b"XSETID",
                    key,
                    last.as_bytes(),
                    b"ENTRIESADDED",
                    added.as_bytes(),
                    b"MAXDELETEDID",
                    deleted.as_bytes(),
                ];
                vec![words(xsetid)]
            }
            Self::Group { name, last, read } => {
                let last = last.to_string();
                let mut command = words([b"XGROUP", b"CREATE", key, name, last.as_bytes(), b"MKSTREAM"]);
                if let Some(read) = read {
                    command.extend(words([b"ENTRIESREAD", read.to_string().as_bytes()]));
                }
                vec![command]
            }
            Self::Consumer { group, name } => vec![words([b"XGROUP", b"CREATECONSUMER", key, group, name])],
            Self::Pending { group, consumer, id, given_at, count } => {
                let id = id.to_string();
                let given_at = given_at.to_string();
                let count = count.to_string();
                let claim: [&[u8]; 12] = [
                    b"XCLAIM",
                    key,
                    group,
                    consumer,
                    b"0",
                    id.as_bytes(),
                    b"TIME",
                    given_at.as_bytes(),
                    b"RETRYCOUNT",
                    count.as_bytes(),
                    b"FORCE",
                    b"JUSTID",
                ];
                vec![words(claim)]
            }
        }
    }
}

/// Appends the commands for `parts` to `out` in RESP and returns the number of commands.
pub fn encode<'a>(parts: impl IntoIterator<Item = &'a Part>, key: &[u8], out: &mut BytesMut) -> usize {
    encode_commands(parts.into_iter().flat_map(|part| part.commands(key)), out)
}

/// Like [`encode`], for any commands.
pub fn encode_commands(commands: impl IntoIterator<Item = Words>, out: &mut BytesMut) -> usize {
    let write = |words: Words| command(out, &words.iter().map(Vec::as_slice).collect::<Vec<_>>());
    commands.into_iter().map(write).count()
}

/// Formats a score as a command argument.
fn score_text(score: f64) -> String {
    if score.is_infinite() { if score > 0.0 { "inf" } else { "-inf" }.into() } else { format!("{score:e}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_translates_to_the_expected_commands() {
        let bytes = |text: &str| text.as_bytes().to_vec();
        let field = |name, deadline| Field { name: bytes(name), value: bytes("v"), deadline };
        let id = StreamId(5, 1);
        for (part, expected) in [
            (Part::Elements(vec![bytes("a"), bytes("b")]), "RPUSH k a b"),
            (Part::Members(vec![bytes("a")]), "SADD k a"),
            (Part::Scores(vec![(bytes("a"), 1.5), (bytes("b"), f64::NEG_INFINITY)]), "ZADD k 1.5e0 a -inf b"),
            (
                Part::Fields(vec![field("f", None), field("g", Some(9))]),
                "HSET k f v g v; HPEXPIREAT k 9 FIELDS 1 g",
            ),
            (Part::Entry(id, vec![bytes("f"), bytes("v")]), "XADD k 5-1 f v"),
            (
                Part::Stream { last: id, added: 7, deleted: StreamId(3, 0) },
                "XSETID k 5-1 ENTRIESADDED 7 MAXDELETEDID 3-0",
            ),
            (
                Part::Group { name: bytes("g"), last: id, read: Some(2) },
                "XGROUP CREATE k g 5-1 MKSTREAM ENTRIESREAD 2",
            ),
            (Part::Consumer { group: bytes("g"), name: bytes("c") }, "XGROUP CREATECONSUMER k g c"),
            (
                Part::Pending { group: bytes("g"), consumer: bytes("c"), id, given_at: 8, count: 2 },
                "XCLAIM k g c 0 5-1 TIME 8 RETRYCOUNT 2 FORCE JUSTID",
            ),
        ] {
            let commands = part.commands(b"k").iter().map(|words| words.join(&b' ')).collect::<Vec<_>>();
            assert_eq!(String::from_utf8(commands.join(&b"; "[..])).unwrap(), expected);
        }
    }
}
