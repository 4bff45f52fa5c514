//! Tests of the transports: the conformance suite, and the features specific to each transport.

mod conformance;
#[cfg(feature = "in-process")]
mod in_process;
#[cfg(feature = "tcp")]
mod tcp;
