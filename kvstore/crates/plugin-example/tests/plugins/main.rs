//! The plug-ins pass the conformance suites, and both programs run on them.

mod conformance;
mod processes;
mod programs;
