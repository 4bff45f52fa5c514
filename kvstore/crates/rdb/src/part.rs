//! What collections are made of, apart from how anybody stores them: each part is what one command puts there.

use std::iter;

use bytes::BytesMut;

use kvstore_resp::write::command;

/// A part of a collection. Together, in their order, all parts make it.
#[derive(Clone, Debug, PartialEq)]
pub enum Part {
    /// Elements of a list, behind those that are there.
    Elements(Vec<Vec<u8>>),
    /// Members of a set.
    Members(Vec<Vec<u8>>),
    /// Members of a sorted set, with their scores.
    Scores(Vec<(Vec<u8>, f64)>),
    /// Fields of a hash.
    Fields(Vec<Field>),
    /// A stream without entries; other parts follow.
    EmptyStream,
    /// An entry of a stream: fields and values by turns.
    Entry(StreamId, Vec<Vec<u8>>),
    /// What a stream remembers of entries that are gone.
    Stream {
        /// The id of the last entry that ever was.
        last: StreamId,
        /// How many entries there ever were.
        added: u64,
        /// The highest id of those that were deleted.
        deleted: StreamId,
    },
    /// A group of a stream's consumers.
    Group {
        /// Its name.
        name: Vec<u8>,
        /// What it was given last.
        last: StreamId,
        /// How many entries it was given, if that is known.
        read: Option<u64>,
    },
    /// A consumer of a group.
    Consumer {
        /// The group.
        group: Vec<u8>,
        /// Its name.
        name: Vec<u8>,
    },
    /// An entry that was given to a consumer and not acknowledged.
    Pending {
        /// The group.
        group: Vec<u8>,
        /// The consumer.
        consumer: Vec<u8>,
        /// The entry.
        id: StreamId,
        /// When it was given to him last, in milliseconds since 1970.
        given_at: u64,
        /// How often it was given to somebody.
        count: u64,
    },
}

/// A field of a hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    /// Its name.
    pub name: Vec<u8>,
    /// What it holds.
    pub value: Vec<u8>,
    /// When it is gone, in milliseconds since 1970.
    pub deadline: Option<u64>,
}

/// The id of a stream's entry: milliseconds, and a number among those of the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64, pub u64);

impl std::fmt::Display for StreamId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

/// A command's words, its name first.
pub type Words = Vec<Vec<u8>>;

fn words<const N: usize>(words: [&[u8]; N]) -> Words {
    words.map(<[u8]>::to_vec).into()
}

/// A part has at most so many bytes, unless it is a single element.
const PART_BYTES: usize = 64 << 10;
/// What stands round an element in a command.
const FRAME_BYTES: usize = 16;

/// Parts, one after the other.
#[doc(hidden)]
pub type Parts<'a> = Box<dyn Iterator<Item = Part> + 'a>;

/// Elements, so many at once that they make a part.
fn divided<'a, T: 'a>(
    elements: impl Iterator<Item = T> + 'a,
    bytes: fn(&T) -> usize,
    part: fn(Vec<T>) -> Part,
) -> Parts<'a> {
    let mut elements = elements.peekable();
    Box::new(iter::from_fn(move || {
        let (mut together, mut size) = (Vec::new(), 0);
        while let Some(element) = elements.next_if(|next| size == 0 || size + bytes(next) <= PART_BYTES) {
            size += bytes(&element) + FRAME_BYTES;
            together.push(element);
        }
        (!together.is_empty()).then(|| part(together))
    }))
}

impl Part {
    /// The parts of a list.
    #[doc(hidden)]
    pub fn of_elements<'a>(elements: impl Iterator<Item = Vec<u8>> + 'a) -> Parts<'a> {
        divided(elements, Vec::len, Self::Elements)
    }

    /// The parts of a set.
    #[doc(hidden)]
    pub fn of_members<'a>(members: impl Iterator<Item = Vec<u8>> + 'a) -> Parts<'a> {
        divided(members, Vec::len, Self::Members)
    }

    /// The parts of a sorted set.
    #[doc(hidden)]
    pub fn of_scores<'a>(scores: impl Iterator<Item = (Vec<u8>, f64)> + 'a) -> Parts<'a> {
        divided(scores, |(member, _)| member.len(), Self::Scores)
    }

    /// The parts of a hash.
    #[doc(hidden)]
    pub fn of_fields<'a>(fields: impl Iterator<Item = Field> + 'a) -> Parts<'a> {
        divided(fields, |field| field.name.len() + field.value.len(), Self::Fields)
    }

    /// The same in parts that are small enough for one command each, as far as it can be divided.
    #[doc(hidden)]
    pub fn split(self) -> Parts<'static> {
        match self {
            Self::Elements(elements) => Self::of_elements(elements.into_iter()),
            Self::Members(members) => Self::of_members(members.into_iter()),
            Self::Scores(scores) => Self::of_scores(scores.into_iter()),
            Self::Fields(fields) => Self::of_fields(fields.into_iter()),
            whole => Box::new(iter::once(whole)),
        }
    }

    /// About how many bytes its [commands](Self::commands) have.
    #[doc(hidden)]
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

    /// The commands that put this part under a key.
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
                // It begins with a group, which goes again.
                words([b"XGROUP", b"CREATE", key, b"", b"0", b"MKSTREAM"]),
                words([b"XGROUP", b"DESTROY", key, b""]),
            ],
            Self::Entry(id, fields) => {
                let id = id.to_string().into_bytes();
                vec![all(b"XADD", &mut [id].into_iter().chain(fields.iter().cloned()))]
            }
            Self::Stream { last, added, deleted } => {
                let (last, added, deleted) = (last.to_string(), added.to_string(), deleted.to_string());
                let facts: [&[u8]; 7] = [
                    b"XSETID",
                    key,
                    last.as_bytes(),
                    b"ENTRIESADDED",
                    added.as_bytes(),
                    b"MAXDELETEDID",
                    deleted.as_bytes(),
                ];
                vec![words(facts)]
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
                let (id, given_at, count) = (id.to_string(), given_at.to_string(), count.to_string());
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

/// The commands that make these parts, in Redis' protocol; how many there are.
pub fn encode<'a>(parts: impl IntoIterator<Item = &'a Part>, key: &[u8], out: &mut BytesMut) -> usize {
    let commands = parts.into_iter().flat_map(|part| part.commands(key));
    let write = |words: Words| command(out, &words.iter().map(Vec::as_slice).collect::<Vec<_>>());
    commands.map(write).count()
}

/// A score as commands take it.
fn score_text(score: f64) -> String {
    if score.is_infinite() { if score > 0.0 { "inf" } else { "-inf" }.into() } else { format!("{score:e}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_is_what_its_commands_say() {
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
