//! Client-side caching: remembers which keys each client has cached, and sends invalidations.
//!
//! A key is recorded before it is read. A change arrives here after this node has applied it, so any later
//! read sees it. A client therefore gets an invalidation for the first write that its cached value lacks.
//! Pushes are sent only between replies, so an invalidation never overtakes the value that it invalidates.

mod invalidation;
mod message;
mod redirects;
mod table;

pub(crate) use self::{
    invalidation::{StaleKeys, Tracking},
    redirects::{INVALIDATE_REQUEST, REDIRECT_REQUEST},
};
