//! Helpers that several command families use.

pub(crate) mod args;
mod reply;
mod sample;
mod scan;
mod ttl;
mod zset;

pub(crate) use self::{args::*, reply::*, sample::*, scan::*, ttl::*, zset::*};
