//! Restores from an archive.

mod archive;
mod chaos;
mod points;
mod starts;
