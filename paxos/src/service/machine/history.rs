//! The recent commands that a replica retains for [feeds](crate::service::Feed), and the query that returns them.

use std::{collections::VecDeque, convert::Infallible, sync::Arc, vec::Vec};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::position::{Mark, Position};
use crate::{
    typed::{Dispatcher, Service},
    types::Slot,
};

const PAGE_BYTES: usize = 1 << 20;
/// A larger reply is not retained, so that a page fits a response to a remote handle.
const MAX_REPLY_BYTES: usize = 4 << 20;
/// About what a record takes in addition to its content.
const RECORD_BYTES: usize = 128;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) position: Mark,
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
    pub(crate) start: Mark,
    pub(crate) records: Vec<Record>,
    /// How many records of the last slot did not fit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) omitted: Option<usize>,
}

impl Page {
    /// What a service without a feed stores. Every release discards a history that ends after its snapshot.
    pub(super) const NONE: Self =
        Self { start: Mark { slot: Slot(u64::MAX), command: 0 }, records: Vec::new(), omitted: None };

    pub(crate) fn into_changes(self) -> VecDeque<(Position, Record)> {
        let mut changes = VecDeque::with_capacity(self.records.len());
        let mut following = self.omitted.unwrap_or(0);
        for record in self.records.into_iter().rev() {
            if let Some((_, Record { position: next, .. })) = changes.front() {
                following = if next.slot == record.position.slot { following + 1 } else { 0 };
            }
            changes.push_front((Position::new(record.position, following), record));
        }
        changes
    }
}

/// Cheap to clone, for a snapshot.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    start: Mark,
    records: VecDeque<Arc<Record>>,
    bytes: usize,
}

/// The answer is `None` if the position is not retained.
impl Service for History {
    type Command = ();
    type Reply = ();
    type Query = Option<Mark>;
    type Answer = Option<Page>;
}

impl History {
    /// For a machine that is loaded with the state at `slot`. The slots of a restored group may start over.
    pub(super) fn at(slot: Slot, stored: Option<Page>) -> Self {
        let mut history = Self { start: Mark { slot, command: 0 }, ..Self::default() };
        let is_earlier =
            |page: &Page| page.records.last().map_or(page.start, |last| last.position).slot <= slot;
        if let Some(Page { start, records, .. }) = stored.filter(is_earlier) {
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
        let position = Mark { slot, command: id.max(1) };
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

    /// The place after the commands so far, of which the last is in `slot`.
    pub(super) fn end(&self, slot: Slot) -> Mark {
        Mark { slot, ..self.last() }
    }

    /// The place after the last command that was added.
    pub(super) fn last(&self) -> Mark {
        self.records.back().map_or(self.start, |last| last.position)
    }

    pub(super) fn into_page(self) -> Page {
        let records = self.records.into_iter().map(Arc::unwrap_or_clone).collect();
        Page { start: self.start, records, omitted: None }
    }

    /// `None` in the query stands for `end`.
    pub(crate) fn query(&self, after: &[u8], end: Mark, applied: Slot) -> Bytes {
        let page = |after: Option<Mark>| Ok::<_, Infallible>(self.page(after.unwrap_or(end), applied));
        let Ok(answer) = Dispatcher::<Self>::query(after, page);
        answer
    }

    /// The index of the first record after `mark`, which may be that of a command that was not added.
    fn index_after(&self, mark: Mark) -> Option<usize> {
        let first = self.records.partition_point(|record| record.position.slot < mark.slot);
        let before = first.checked_sub(1).and_then(|index| self.records.get(index));
        let before = before.map_or(self.start, |record| record.position);
        if before.command == mark.command && before.slot <= mark.slot {
            return Some(first);
        }
        let mut of_slot = self.records.range(first..).take_while(|record| record.position.slot == mark.slot);
        Some(first + 1 + of_slot.position(|record| record.position == mark)?)
    }

    fn page(&self, start: Mark, applied: Slot) -> Option<Page> {
        let next = self.index_after(start).filter(|_| start.slot <= applied)?;
        let mut bytes = 0;
        let fits = |record: &&Arc<Record>| {
            let has_space = bytes < PAGE_BYTES;
            bytes += record.bytes();
            has_space
        };
        let records: Vec<_> =
            self.records.range(next..).take_while(fits).map(|it| Record::clone(it)).collect();
        let slot = records.last().map(|last| last.position.slot);
        let rest = self.records.range(next + records.len()..);
        let omitted = rest.take_while(|record| Some(record.position.slot) == slot).count();
        Some(Page { start, records, omitted: (omitted > 0).then_some(omitted) })
    }
}
