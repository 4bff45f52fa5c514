//! Frozen states, by which replicas are compared.

use alloc::boxed::Box;

use super::{
    error::MachineError,
    row_digests::{self, Compared, RowDigests},
};

/// A frozen state whose digest is computed while the machine continues to apply. See
/// [`StateMachine::freeze_digest`](crate::StateMachine::freeze_digest).
pub trait DigestSource: Send {
    /// Computes the digest, on a thread where it may block. A long computation should poll `cancelled` and
    /// return an error once it is true: shutdown and [`restore`](crate::StateMachine::restore) wait for this call.
    /// An error only skips one comparison.
    fn compute(self: Box<Self>, cancelled: &dyn Fn() -> bool) -> Result<u64, MachineError>;

    /// Like [`compute`](Self::compute), with the details that the built-in machines add. A source that wraps another
    /// one implements this with [`Digests::map`].
    fn compute_all(self: Box<Self>, cancelled: &dyn Fn() -> bool) -> Result<Digests, MachineError> {
        self.compute(cancelled).map(Digests::new)
    }
}

/// A digest that is already known.
impl DigestSource for u64 {
    fn compute(self: Box<Self>, _: &dyn Fn() -> bool) -> Result<u64, MachineError> {
        Ok(*self)
    }
}

/// The result of [`DigestSource::compute_all`].
#[derive(Clone, Copy, Debug, Default)]
#[cfg_attr(not(feature = "runtime"), allow(dead_code))]
pub struct Digests {
    /// The digest that other releases and archives know.
    pub(crate) portable: u64,
    /// Take its place among the replicas that have them.
    pub(crate) rows: Option<RowDigests>,
    /// Covers what `portable` ignores. It is comparable only within one build and `scheme`.
    pub(crate) strict: u64,
    /// In how many items of a typed state `strict` covers the order.
    pub(crate) ordered_items: Option<u64>,
    /// Distinguishes the releases of a service that one executable contains, as a test does.
    pub(crate) scheme: u64,
    /// See [`incomplete`](Self::incomplete).
    pub(crate) epoch: Option<u64>,
    pub(crate) declines_repair: bool,
}

impl Digests {
    /// Only the result of [`DigestSource::compute`].
    pub fn new(digest: u64) -> Self {
        Self { portable: digest, ..Self::default() }
    }

    /// Declares that the digest can miss differences, so that the replicas also compare their whole [`Contents`]:
    /// periodically, after a start, and whenever `epoch` has changed on one of them.
    #[must_use]
    pub const fn incomplete(self, epoch: u64) -> Self {
        Self { epoch: Some(epoch), ..self }
    }

    /// Whether states with this digest may still differ; see [`incomplete`](Self::incomplete).
    pub const fn is_incomplete(&self) -> bool {
        self.epoch.is_some()
    }

    /// Changes the digest as a wrapper changes the result of [`DigestSource::compute`].
    #[must_use]
    pub fn map(self, change: impl FnOnce(u64) -> u64) -> Self {
        Self { portable: change(self.portable), rows: None, ordered_items: None, ..self }
    }

    /// Like [`map`](Self::map), but keeps the digests of the rows.
    #[cfg(feature = "std")]
    pub(crate) fn map_each(self, change: impl Fn(u64) -> u64) -> Self {
        let rows = self.rows.map(|rows| RowDigests { values: change(rows.values), ..rows });
        Self { portable: change(self.portable), rows, ..self }
    }

    /// What a comparison of the contents uses, also between releases. A typed state is like a single row.
    #[cfg(feature = "runtime")]
    pub(crate) fn as_rows(&self) -> Option<RowDigests> {
        let row =
            |ordered_keys| RowDigests { values: self.portable, ordered_keys, ordered_values: self.strict };
        self.rows.or(self.ordered_items.map(row))
    }

    /// The result of [`DigestSource::compute`].
    pub fn summary(&self) -> u64 {
        row_digests::summary(self.compared())
    }

    pub(crate) const fn compared(&self) -> Compared {
        (self.portable, self.rows)
    }
}

impl DigestSource for Digests {
    fn compute(self: Box<Self>, _: &dyn Fn() -> bool) -> Result<u64, MachineError> {
        Ok(self.summary())
    }

    fn compute_all(self: Box<Self>, _: &dyn Fn() -> bool) -> Result<Self, MachineError> {
        Ok(*self)
    }
}

/// A frozen state as text, which shows where replicas differ. See
/// [`StateMachine::freeze_contents`](crate::StateMachine::freeze_contents).
pub trait Contents: Send {
    /// Passes each place in the state and its value to `visit`, in any order, such as `orders[7]` and `"paid"`. Equal
    /// states give equal pairs. Runs on a thread where it may block, and must return the first error of `visit`.
    fn list(self: Box<Self>, visit: &mut Visit<'_>) -> Result<(), MachineError>;
}

/// Receives a place and its value from [`Contents::list`].
pub type Visit<'a> = dyn FnMut(&str, &str) -> Result<(), MachineError> + 'a;
