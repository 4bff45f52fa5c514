//! Decides whether a yield is likely to collect more work for a batch.

/// After this many batches in a row with one item, only one in this many is preceded by a yield. A lone client has
/// nothing to add to its request.
const MAX_FRUITLESS: u32 = 32;

#[derive(Debug, Default)]
pub(super) struct Yields {
    /// The batches since the last one with several items.
    fruitless: u32,
}

impl Yields {
    /// Records whether a batch has several items.
    pub(super) const fn note(&mut self, has_several: bool) {
        self.fruitless = if has_several { 0 } else { self.fruitless.wrapping_add(1) };
    }

    pub(super) const fn is_promising(&self) -> bool {
        self.fruitless < MAX_FRUITLESS || self.fruitless.is_multiple_of(MAX_FRUITLESS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lone_client_causes_few_yields_until_items_arrive_together() {
        let mut yields = Yields::default();
        let made = (0..320).filter(|_| {
            yields.note(false);
            yields.is_promising()
        });
        assert_eq!(made.count(), 41);
        yields.note(true);
        yields.note(false);
        assert!(yields.is_promising());
    }
}
