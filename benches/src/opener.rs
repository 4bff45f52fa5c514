//! A backend as the comparisons see it.

use std::{cell::RefCell, fmt, path::Path, rc::Rc};

use paxos::{Storage, StorageError, storage::Owner};
use paxos_backends::Backend;

type Open = dyn FnMut(&Path, Owner) -> Result<Box<dyn Storage>, StorageError>;

/// A backend's name, and the function that opens its stores.
#[derive(Clone)]
pub(crate) struct Opener {
    pub(crate) name: String,
    open: Rc<RefCell<Open>>,
}

impl Opener {
    pub(crate) fn new(
        name: String,
        open: impl FnMut(&Path, Owner) -> Result<Box<dyn Storage>, StorageError> + 'static,
    ) -> Self {
        Self { name, open: Rc::new(RefCell::new(open)) }
    }

    pub(crate) fn open(&self, directory: &Path, owner: Owner) -> Box<dyn Storage> {
        self.open.borrow_mut()(directory, owner).unwrap_or_else(|error| {
            panic!("the storage {} cannot be opened in {}: {error}", self.name, directory.display())
        })
    }
}

impl From<Backend> for Opener {
    fn from(backend: Backend) -> Self {
        Self::new(backend.name().into(), move |directory, owner| {
            paxos_backends::open(backend, directory, owner)
        })
    }
}

impl fmt::Debug for Opener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.fmt(f)
    }
}
