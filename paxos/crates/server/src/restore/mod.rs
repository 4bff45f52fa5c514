//! Turns a backup or an archive into the state of a new cluster.
//!
//! | file | job |
//! |---|---|
//! | `phase` | how far a node's restore has got |
//! | `source` | what `--restore` names |
//! | `point`, `time` | where the replay of an archive stops |
//! | `archive` | brings all groups to a point |
//! | `replay` | applies one group's base and entries, and compares digests |

mod archive;
mod phase;
mod point;
mod replay;
mod source;
mod time;

pub use self::{archive::Archive, point::RestorePoint, source::Source};
pub(crate) use self::{
    phase::{Phase, Record},
    point::Position,
    replay::{Machines, OpenedBy, Replay, Replayed, Scrutiny},
    source::{Location, Unread},
    time::{format_time, parse_any_time},
};
