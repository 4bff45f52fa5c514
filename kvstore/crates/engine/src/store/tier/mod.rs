//! Values on disk.
//!
//! In a tiered store, every large string, packed collection, chunk and leaf is an immutable [`Blob`]. The
//! store holds only handles. The bytes are in the node's [`ValueCache`], on disk, or in both places.

mod blob;
pub(crate) mod cache;
mod disk;
mod index;
pub(crate) mod interrupt;
mod page;
mod pins;
mod queues;

pub(super) use self::{
    blob::Blob,
    index::{malformed, put_bytes, take_bytes, take_number},
    page::{Page, PageWriter},
    pins::Lease,
    queues::Buffer,
};
pub(crate) use self::{
    cache::ValueCache,
    disk::Disk,
    index::{Begun, Index, Opened, StubReader, StubWriter},
    interrupt::{catch_disk_errors, is_trial, load_at_most, without_waiting, would_wait},
    pins::Pins,
};
