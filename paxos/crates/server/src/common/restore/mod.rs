//! Point-in-time restore: rebuilds state machines from an archive. Everything here blocks, except the
//! subcommands.
//!
//! | file | job |
//! |---|---|
//! | `point` | where to stop |
//! | `source` | what `--restore` names |
//! | `groups` | brings all groups to a point |
//! | `replay` | applies one group's base and entries, and compares digests |
//! | `verify`, `log` | the subcommands of `archive` |

mod groups;
pub mod log;
mod point;
mod progress;
mod replay;
mod source;
pub mod verify;

pub(crate) use self::source::identity;
pub use self::{
    groups::Restore,
    point::RestorePoint,
    progress::Progress,
    replay::{Machines, Replayed},
    source::Source,
};
