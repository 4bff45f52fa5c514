//! Commands on keys of any type.

pub(crate) mod dump;
pub(crate) mod expire;
pub(crate) mod keys;
pub(crate) mod object;
pub(crate) mod scan;
pub(crate) mod sort;

#[cfg(test)]
mod tests;

pub(crate) use self::{
    dump::rebuild,
    scan::{ScanOptions, random_key, scan_page},
};
