//! Executes a command once per key that its client has chosen.

mod kept;
mod key;
mod table;

pub use self::{kept::KeptReplies, key::IdempotencyKey};
pub(super) use self::{
    key::{Keyed, Refusal},
    table::{Admission, FrozenKeys, Keys},
};
