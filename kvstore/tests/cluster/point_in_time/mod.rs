//! Restores from an archive.

mod archive;
mod chaos;
mod clocks;
mod points;
mod starts;
