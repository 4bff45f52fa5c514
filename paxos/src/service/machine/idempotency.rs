//! Executes a command once per key that its client has chosen.

mod kept;
mod key;
mod table;
mod usage;

pub use self::{kept::KeptReplies, key::IdempotencyKey};
pub(crate) use self::{
    key::{Keyed, Refusal},
    table::{Admission, FrozenKeys, Keys},
    usage::{Fullness, MAX_KEY_BYTES, Usage},
};
