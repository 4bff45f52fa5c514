//! Other consensus engines, configured like ours so that they can be compared in one run.

pub mod omnipaxos;
pub mod openraft;
