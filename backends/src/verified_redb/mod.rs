//! A file for redb that verifies each page that is read from it (feature `verified-redb`).
//!
//! A parent page has the checksums of its children, but redb verifies them only after a crash. Here, a page that this process has
//! written must be what it wrote. Any other page must match the checksum in its parent, which redb has read before it, and the
//! roots must match the file's header. So a flipped bit, a page in the wrong place and an old version of a page all fail.
//!
//! Nothing is stored for this, so it covers the files of any release, and a crash or a rollback leaves nothing to repair.

mod expectations;
mod file;
mod format;
mod scrub;

pub use self::file::VerifiedFile;
