//! A node's cluster time, which accompanies each of its beats.
//!
//! The prefix carries `NO_GROUP`, so a release that does not know the frame's kind drops it as addressed to an unknown group.

use super::{
    Lane, Outgoing, Prefix, WireError,
    field::{Field, FrameReader},
    peer_message::NO_GROUP,
    writer::FrameWriter,
};
use crate::{peers::Beat, types::Identity};

pub(super) const KIND: u8 = 251;
/// For a time that is not verified.
pub(super) const ESTIMATE_KIND: u8 = 249;

/// The fields are those of `clock::Clock`. Times are in Unix microseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report {
    pub(crate) time: Option<u64>,
    pub(crate) is_verified: bool,
    pub(crate) stepped_to: u64,
    pub(crate) is_confirmed: bool,
}

impl Field for Report {
    fn size_hint(&self) -> usize {
        2 + self.time.size_hint() + self.stepped_to.size_hint()
    }

    fn put(&self, to: &mut FrameWriter) {
        if self.time.is_some() && !self.is_verified { ESTIMATE_KIND } else { KIND }.put(to);
        self.time.put(to);
        self.stepped_to.put(to);
        self.is_confirmed.put(to);
    }

    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        let kind = u8::take(from)?;
        from.message = "Time";
        let time: Option<u64> = Field::take(from)?;
        Some(Self {
            time,
            is_verified: time.is_some() && kind == KIND,
            stepped_to: Field::take(from)?,
            is_confirmed: Field::take(from)?,
        })
    }
}

impl Outgoing {
    /// The echo in `beat` bounds the age of the report.
    pub(crate) fn encode_time(sender: Identity, report: Report, beat: Beat) -> Result<Self, WireError> {
        let Identity { cluster, node: from, storage } = sender;
        Self::of(&(Prefix { cluster, from, storage, group: NO_GROUP }, (report, beat)), Lane::Control)
    }
}
