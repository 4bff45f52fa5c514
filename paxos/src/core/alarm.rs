//! Alarms: reports of conditions that should never occur.

use alloc::string::String;

use crate::types::{Ballot, NodeId, Quarantine, Slot};

/// A condition that indicates a faulty node, a faulty disk or a bug in this library.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Alarm {
    /// Two different values were proposed for the same slot at the same ballot.
    TwoValues {
        /// The slot of both proposals.
        slot: Slot,
        /// The ballot of both proposals.
        ballot: Ballot,
    },
    /// Storage did not return an entry that was written to it. The replica applies nothing from this slot on;
    /// the driver should halt it.
    Missing {
        /// The missing slot.
        slot: Slot,
    },
    /// Too few voters have an intact record of a slot to determine whether a value was chosen.
    /// The leader never guesses: it proposes nothing at or above the slot, and keeps asking the other
    /// voters. It resumes when enough records are readable again, usually after a restart. If they are lost
    /// permanently, the group must be bootstrapped again.
    Undecidable {
        /// The first undecidable slot.
        slot: Slot,
    },
    /// A peer's promise named a slot implausibly far above its commit index. The promise was ignored.
    Implausible {
        /// The peer that sent the promise.
        from: NodeId,
        /// The implausible slot.
        slot: Slot,
    },
    /// The log holds a command of this node from a later incarnation, or from the current one that it never
    /// proposed, so incarnation numbers went back. The replica can no longer identify its own commands; the
    /// driver should halt it.
    LifeReused {
        /// The slot of the command.
        slot: Slot,
    },
    /// This replica and a peer have applied different entries up to `slot`, because of corrupt storage, faulty
    /// hardware or a voter's rolled-back disk. Raised by both. The replica that disagrees with a quorum
    /// quarantines itself. If no quorum agrees, an operator must decide which is correct.
    HashesDiffer {
        /// The slot at which the hashes were compared.
        slot: Slot,
        /// The peer whose hash differs.
        peer: NodeId,
    },
    /// A voter's disk was rolled back and has lost state that the voter had acknowledged. Its vote no longer
    /// counts, and it quarantines itself. The exception is a rollback that has already forked the log
    /// (`paxos/book/internals/protocol.md#rolled-back-disks`): every replica that sees the fork raises this
    /// alarm, including the voter itself, which continues.
    RolledBack {
        /// The voter whose disk was rolled back.
        peer: NodeId,
        /// The highest slot that the voter had reported as durable.
        slot: Slot,
    },
    /// A peer belongs to a different history of the group: a majority of the voters lost their disks and
    /// bootstrapped the group again while this replica was down. This replica holds the old history. The
    /// driver should halt it before the two histories mix.
    FoundedTwice {
        /// The peer with the new history.
        peer: NodeId,
    },
    /// The counterpart of `FoundedTwice`: this replica belongs to the new history, and a peer still holds the
    /// old one. The peer does not participate, but its data may be the only remaining copy of the old
    /// history.
    HeldFromBefore {
        /// The peer with the old history.
        peer: NodeId,
    },
    /// The replica has durably quarantined itself, or started in quarantine, and no longer participates. The
    /// driver halts it. Quarantine survives a restart; the replica can rejoin only with empty storage.
    Quarantined(Quarantine),
    /// A peer has trimmed entries that this replica needs, and this replica has no snapshot store. It cannot
    /// catch up unless another peer still holds the entries. Raised once each time the replica becomes
    /// stranded.
    Stranded {
        /// The peer that has trimmed the entries.
        peer: NodeId,
        /// The slot of the peer's snapshot.
        snapshot: Slot,
    },
    /// Ballot rounds are exhausted: this node cannot pick a higher ballot, so it can never lead.
    NoBallotLeft,
    /// A chosen entry cannot be decoded. Every replica treats it as a no-op.
    Malformed {
        /// The slot of the entry.
        slot: Slot,
        /// The decoding error.
        detail: String,
    },
}
