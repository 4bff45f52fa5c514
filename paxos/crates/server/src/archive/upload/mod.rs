//! Writes the archive.
//!
//! Every node notes when it applies each slot ([`timeline`]). The leader of a group runs two independent loops:
//! [`log`] uploads segments, and [`bases`] uploads snapshots and deletes what has expired. Both start from what
//! they find in the store, after an election as after an error, so uploaders need no coordination and no state on
//! disk. The other replicas [`audit`] the result.

mod archiver;
mod audit;
mod bases;
mod clock;
mod digests;
mod log;
mod progress;
mod report;
mod source;
mod timeline;

pub(crate) use self::{archiver::Archiver, report::ArchiveReport};
