//! Where to find the pages of the manual, which is in `paxos/book/` in the repository.
//!
//! Earlier releases exported these modules, so they remain. A new page needs none.

/// See `paxos/book/kvstore/deploying.md`.
pub mod deploying {}

/// See `paxos/book/kvstore/migrating.md`.
pub mod migrating {}

/// See `paxos/book/operations/start.md`.
pub mod operating {}

/// See `paxos/book/kvstore/memory.md`.
pub mod memory {}

/// See `paxos/book/kvstore/tiering.md`.
pub mod tiering {}

/// See `paxos/book/operations/recovery.md`.
pub mod recovery {}

/// See `paxos/book/redis/commands.md`.
pub mod redis {}

/// See `paxos/book/performance.md`.
pub mod performance {}

/// See `paxos/book/comparison.md`.
pub mod comparison {}

/// See `paxos/book/guarantees.md`.
pub mod faq {}

/// See `paxos/book/internals/kvstore.md`.
pub mod architecture {}
