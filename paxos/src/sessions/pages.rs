//! A copy-on-write array of per-session data.

use alloc::{sync::Arc, vec::Vec};
use core::array;

/// A session's index in the table and in [`Replies`](super::replies::Replies). It is reused after the session
/// ends.
pub(super) type SessionIndex = u32;

/// How many items share a page.
const ITEMS_PER_PAGE: usize = 64;

/// One item per session index. Cloning takes microseconds, because a page is copied only when it is written
/// to.
#[derive(Clone, Debug)]
pub(super) struct Pages<T>(Vec<Arc<[T; ITEMS_PER_PAGE]>>);

impl<T: Clone + Default> Pages<T> {
    pub(super) const fn new() -> Self {
        Self(Vec::new())
    }

    /// `None` if nothing was ever written to the page that holds `index`.
    pub(super) fn get(&self, index: SessionIndex) -> Option<&T> {
        let index = index as usize;
        self.0.get(index / ITEMS_PER_PAGE)?.get(index % ITEMS_PER_PAGE)
    }

    pub(super) fn get_mut(&mut self, index: SessionIndex) -> &mut T {
        let index = index as usize;
        let page = index / ITEMS_PER_PAGE;
        if self.0.len() <= page {
            self.grow(page + 1);
        }
        &mut Arc::make_mut(&mut self.0[page])[index % ITEMS_PER_PAGE]
    }

    #[cold]
    fn grow(&mut self, pages: usize) {
        let empty = || Arc::new(array::from_fn(|_| T::default()));
        self.0.resize_with(pages, empty);
    }

    /// The items of all pages, in index order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (SessionIndex, &T)> {
        (0..).zip(self.0.iter().flat_map(|page| page.iter()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_is_unaffected_by_later_writes() {
        let mut pages = Pages::new();
        *pages.get_mut(70) = 7;
        let frozen = pages.clone();
        *pages.get_mut(70) = 8;
        *pages.get_mut(200) = 9;
        assert_eq!((frozen.get(70), frozen.get(200)), (Some(&7), None));
        assert_eq!((pages.get(70), pages.get(200)), (Some(&8), Some(&9)));
        let written: Vec<_> = pages.iter().filter(|(_, item)| **item != 0).collect();
        assert_eq!(written, [(70, &8), (200, &9)]);
    }
}
