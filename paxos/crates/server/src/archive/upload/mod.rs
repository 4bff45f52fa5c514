//! Writes the archive.
//!
//! Every node notes when it applies each slot ([`timeline`]). The leader of a group runs two independent loops:
//! [`log`] uploads segments, and [`bases`] uploads snapshots and deletes what has expired. Both start from what
//! they find in the store, after an election as after an error, so uploaders need no coordination. The other
//! replicas [`audit`] the result. All of them record [`disputes`], after which the leader uploads a new base.
//!
//! # Consistency
//!
//! Applied entries are the same on every node, so segments may overlap. The exception is a forced skip that
//! overrules an uploader. Each segment and base therefore lists the skips that its uploader knew. A reader follows
//! the list in the newest segment: it removes those commands from earlier segments, and ignores the digests and
//! bases that include them.
//!
//! After an election or an error, the leader lists the last segment and continues after it. That segment holds the
//! duplicate filter, and a checksum of its last entry. If the leader has another entry in that slot, or none yet,
//! its disks were rolled back, and it refuses to upload. Every node retains a fixed amount of log.
//!
//! A follower lists the segments whenever an entry that it has not seen there is older than the interval plus 10 s.
//! If the entry is missing, it raises an alarm. If the leader has recorded a gap for it, the follower uploads those
//! slots. A replica that is stuck at a poison command uploads any overdue entries itself, because its group may
//! have no leader.

mod archiver;
mod audit;
mod bases;
mod digests;
mod disputes;
mod log;
mod progress;
mod report;
mod source;
mod timeline;
mod trust;

pub(crate) use self::{archiver::Archiver, report::ArchiveReport};
