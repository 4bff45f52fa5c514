//! What the nodes of a cluster settle among themselves, outside any group. These modules are pure; `node` drives them.

pub(crate) mod clock;
pub(crate) mod identity;
pub(crate) mod relay;
pub(crate) mod version;
