//! The names of a group's objects. A listing is enough to know what can be restored.

use paxos::{GroupId, NodeId, Slot};

/// An entry of a directory.
#[derive(Clone, Copy)]
pub(crate) struct Listed<'a> {
    pub(super) name: &'a str,
    pub(super) bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Base,
    Segment,
    /// Records that an uploader had trimmed these slots before it could upload them.
    Gap,
    /// The start and the end of a [dispute](super::disputes).
    Suspected,
    Cleared,
}

impl Kind {
    pub(super) fn directory(self, group: GroupId) -> String {
        let name = match self {
            Self::Base => "base",
            Self::Segment => "log",
            Self::Gap => "gap",
            Self::Suspected => "suspected",
            Self::Cleared => "cleared",
        };
        format!("{group}/{name}")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Object {
    pub(super) kind: Kind,
    pub group: GroupId,
    /// Equal to `last` for a base.
    pub first: Slot,
    pub last: Slot,
    /// The uploader had applied `last` by this time.
    pub time: u64,
    /// The uploader. It is part of the name, so that two uploaders never write the same object. For an end of a
    /// dispute, which has no content, it is the replica in question.
    pub node: NodeId,
    /// The stored size.
    pub bytes: u64,
}

impl Object {
    /// The names of objects that end at `last` or later sort after this.
    pub(super) fn prefix(last: Slot) -> String {
        format!("{last:020}")
    }

    pub(super) fn file_name(&self) -> String {
        let Self { first, last, time, node, .. } = *self;
        match self.kind {
            Kind::Base | Kind::Cleared => format!("{}-{time}-{node}", Self::prefix(last)),
            Kind::Segment | Kind::Gap | Kind::Suspected => {
                format!("{}-{first:020}-{time}-{node}", Self::prefix(last))
            }
        }
    }

    /// `None` for a foreign file.
    pub(super) fn parse(kind: Kind, group: GroupId, listed: Listed<'_>) -> Option<Self> {
        let numbers: Vec<u64> =
            listed.name.split('-').map(|part| part.parse().ok()).collect::<Option<_>>()?;
        let ([last @ first, time, node] | [last, first, time, node]) = *numbers else { return None };
        let first = Slot(first);
        let last = Slot(last);
        let node = NodeId(node);
        let object = Self { kind, group, first, last, time, node, bytes: listed.bytes };
        (first <= last && object.file_name() == listed.name).then_some(object)
    }

    pub(super) fn contains(&self, slot: Slot) -> bool {
        (self.first..=self.last).contains(&slot)
    }
}
