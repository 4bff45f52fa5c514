//! The interpreter of scripts: programs with their replies, Redis itself as the reference, limits, and the scripts that
//! common clients send.

mod host;
mod limits;
mod programs;
mod random;
mod scripts;
mod show;
