//! The manual, one topic per page.

#[doc = include_str!("deploying.md")]
pub mod deploying {}

#[doc = include_str!("migrating.md")]
pub mod migrating {}

#[doc = include_str!("operating.md")]
pub mod operating {}

#[doc = include_str!("memory.md")]
pub mod memory {}

#[doc = include_str!("tiering.md")]
pub mod tiering {}

#[doc = include_str!("recovery.md")]
pub mod recovery {}

#[doc = include_str!("redis.md")]
pub mod redis {}

#[doc = include_str!("performance.md")]
pub mod performance {}

#[doc = include_str!("comparison.md")]
pub mod comparison {}

#[doc = include_str!("faq.md")]
pub mod faq {}

#[doc = include_str!("architecture.md")]
pub mod architecture {}
