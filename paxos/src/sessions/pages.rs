//! A copy-on-write array of per-session data.

use alloc::{sync::Arc, vec::Vec};
use core::{array, mem};

/// A session's index in the table and in [`Cache`](super::cache::Cache). It is reused after the session
/// ends.
pub(super) type SessionIndex = u32;

/// How many items share a page.
const ITEMS_PER_PAGE: usize = 64;

/// One item per session index. Cloning takes microseconds, because a page is copied only when it is written
/// to.
#[derive(Clone, Debug)]
pub(super) struct Pages<T> {
    pages: Vec<Arc<[T; ITEMS_PER_PAGE]>>,
    /// The item that was written last is outside its page, because the next command usually writes it too, and writing to a
    /// page takes an atomic operation.
    open: Option<(SessionIndex, T)>,
}

impl<T: Clone + Default> Pages<T> {
    pub(super) const fn new() -> Self {
        Self { pages: Vec::new(), open: None }
    }

    /// `None` if nothing was ever written to the page that holds `index`.
    pub(super) fn get(&self, index: SessionIndex) -> Option<&T> {
        match &self.open {
            Some((open, item)) if *open == index => Some(item),
            _ => self.pages.get(index as usize / ITEMS_PER_PAGE)?.get(index as usize % ITEMS_PER_PAGE),
        }
    }

    #[inline]
    pub(super) fn get_mut(&mut self, index: SessionIndex) -> &mut T {
        if let Some((other, item)) = self.open.take_if(|(open, _)| *open != index) {
            *in_page(&mut self.pages, other) = item;
        }
        &mut self.open.get_or_insert_with(|| (index, mem::take(in_page(&mut self.pages, index)))).1
    }

    /// The items of all pages, in index order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (SessionIndex, &T)> {
        (0..).map_while(|index| Some((index, self.get(index)?)))
    }
}

#[inline(never)]
fn in_page<T: Clone + Default>(pages: &mut Vec<Arc<[T; ITEMS_PER_PAGE]>>, index: SessionIndex) -> &mut T {
    let page = index as usize / ITEMS_PER_PAGE;
    if pages.len() <= page {
        pages.resize_with(page + 1, || Arc::new(array::from_fn(|_| T::default())));
    }
    &mut Arc::make_mut(&mut pages[page])[index as usize % ITEMS_PER_PAGE]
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
