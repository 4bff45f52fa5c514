//! Cluster time, on which TTLs run.

mod estimate;
mod system;
#[cfg(test)]
mod tests;

pub(crate) use self::system::ClusterClock;
