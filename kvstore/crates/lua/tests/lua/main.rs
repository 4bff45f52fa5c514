//! Tests of the Lua interpreter: programs with expected replies, differential tests against Redis, resource
//! limits, garbage collection, and scripts typical of client libraries.

mod collector;
mod functions;
mod host;
mod limits;
mod programs;
mod random;
mod scripts;
mod show;
