//! Hides a type from the compiler's proofs of `Send` and `Sync`.
//!
//! rustc repeats those proofs for each `#[async_trait]` method that holds a `Group` or a `Node`, also in users' crates.
//! They would visit every type of the node. A trait object ends them.

use std::{
    borrow::Borrow,
    ops::Deref,
    sync::{Arc, Weak},
};

/// An `Arc<T>` that takes one indirect call per access.
pub(crate) struct Opaque<T>(Arc<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> Opaque<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Arc::new(value))
    }

    pub(crate) fn downgrade(&self) -> WeakOpaque<T> {
        WeakOpaque(Arc::downgrade(&self.0))
    }
}

impl<T: Send + Sync + 'static> From<Arc<T>> for Opaque<T> {
    fn from(value: Arc<T>) -> Self {
        Self(value)
    }
}

impl<T> Clone for Opaque<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}

pub(crate) struct WeakOpaque<T>(Weak<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> WeakOpaque<T> {
    pub(crate) fn new() -> Self {
        Self(Weak::<T>::new())
    }

    pub(crate) fn upgrade(&self) -> Option<Opaque<T>> {
        self.0.upgrade().map(Opaque)
    }
}

impl<T> Clone for WeakOpaque<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}
