//! The transports: the conformance suite, and what each adds to it.

mod conformance;
#[cfg(feature = "in-process")]
mod in_process;
#[cfg(feature = "tcp")]
mod tcp;
