//! The recent commands that a replica retains for [feeds](crate::service::Feed), and the query that returns them.

use std::{collections::VecDeque, convert::Infallible, fmt, str::FromStr, sync::Arc, vec::Vec};

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::format::POSITIONED;
use crate::{
    service::error::Error,
    typed::{Dispatcher, Service},
    types::Slot,
};

const PAGE_BYTES: usize = 1 << 20;
/// A larger reply is not retained, so that a page fits a response to a remote handle.
const MAX_REPLY_BYTES: usize = 4 << 20;
/// About what a record takes in addition to its content.
const RECORD_BYTES: usize = 128;

/// A place in the [`Feed`](crate::service::Feed) of one group, which is the same on all nodes. Store it with `serde` or as
/// text. The default is before the first command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Position {
    slot: Slot,
    /// Identifies the command before it, which distinguishes the histories before and after a restore; 0 at the start.
    command: u64,
}

impl Position {
    pub(super) fn prepend_to(self, answer: &[u8]) -> Bytes {
        [POSITIONED, &self.slot.0.to_le_bytes(), &self.command.to_le_bytes(), answer].concat().into()
    }

    pub(crate) fn split_off(answer: &[u8]) -> Option<(Self, &[u8])> {
        let mut rest = answer.strip_prefix(POSITIONED)?;
        Some((Self { slot: Slot(rest.try_get_u64_le().ok()?), command: rest.try_get_u64_le().ok()? }, rest))
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:x}", self.slot, self.command)
    }
}

impl FromStr for Position {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parse = |(slot, command): (&str, &str)| {
            Some(Self { slot: Slot(slot.parse().ok()?), command: u64::from_str_radix(command, 16).ok()? })
        };
        let invalid = || Error::Rejected("invalid feed position; expected one such as 811-5e1f0c".into());
        text.trim().split_once('-').and_then(parse).ok_or_else(invalid)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) position: Position,
    pub(crate) command: ByteBuf,
    pub(crate) reply: Option<ByteBuf>,
}

impl Record {
    fn bytes(&self) -> usize {
        RECORD_BYTES + self.command.len() + self.reply.as_ref().map_or(0, |reply| reply.len())
    }
}

/// Consecutive records, and the position before them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) start: Position,
    pub(crate) records: Vec<Record>,
}

impl Page {
    /// What a service without a feed stores. Every release discards a history that ends after its snapshot.
    pub(super) const NONE: Self =
        Self { start: Position { slot: Slot(u64::MAX), command: 0 }, records: Vec::new() };
}

/// Cheap to clone, for a snapshot.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    start: Position,
    records: VecDeque<Arc<Record>>,
    bytes: usize,
}

/// The answer is `None` if the position is not retained.
impl Service for History {
    type Command = ();
    type Reply = ();
    type Query = Option<Position>;
    type Answer = Option<Page>;
}

impl History {
    /// For a machine that is loaded with the state at `slot`. The slots of a restored group may start over.
    pub(super) fn at(slot: Slot, stored: Option<Page>) -> Self {
        let mut history = Self { start: Position { slot, command: 0 }, ..Self::default() };
        let is_earlier =
            |page: &Page| page.records.last().map_or(page.start, |last| last.position).slot <= slot;
        if let Some(Page { start, records }) = stored.filter(is_earlier) {
            history.start = start;
            records.into_iter().for_each(|record| history.push(record, usize::MAX));
        }
        history
    }

    /// `id` must differ between any two commands of a slot.
    pub(super) fn add(
        &mut self,
        (slot, id): (Slot, u64),
        command: &[u8],
        reply: Option<&[u8]>,
        capacity: usize,
    ) {
        let position = Position { slot, command: id.max(1) };
        let reply = reply.filter(|reply| reply.len() <= MAX_REPLY_BYTES).map(ByteBuf::from);
        self.push(Record { position, command: ByteBuf::from(command), reply }, capacity);
    }

    fn push(&mut self, record: Record, capacity: usize) {
        self.bytes += record.bytes();
        self.records.push_back(Arc::new(record));
        while self.bytes > capacity
            && let Some(oldest) = self.records.pop_front()
        {
            self.start = oldest.position;
            self.bytes -= oldest.bytes();
        }
    }

    pub(super) fn end(&self) -> Position {
        self.records.back().map_or(self.start, |last| last.position)
    }

    pub(super) fn into_page(self) -> Page {
        Page { start: self.start, records: self.records.into_iter().map(Arc::unwrap_or_clone).collect() }
    }

    pub(crate) fn query(&self, after: &[u8]) -> Bytes {
        let Ok(answer) = Dispatcher::<Self>::query(after, |after| Ok::<_, Infallible>(self.page(after)));
        answer
    }

    fn page(&self, after: Option<Position>) -> Option<Page> {
        let start = after.unwrap_or_else(|| self.end());
        let mut next = 0;
        if start != self.start {
            let first = self.records.partition_point(|record| record.position.slot < start.slot);
            let mut of_slot =
                self.records.range(first..).take_while(|record| record.position.slot == start.slot);
            next = first + 1 + of_slot.position(|record| record.position == start)?;
        }
        let mut bytes = 0;
        let fits = |record: &&Arc<Record>| {
            let has_space = bytes < PAGE_BYTES;
            bytes += record.bytes();
            has_space
        };
        Some(Page {
            start,
            records: self.records.range(next..).take_while(fits).map(|it| Record::clone(it)).collect(),
        })
    }
}
