//! The allocator's size classes. Footprints depend on them, so they are replicated behavior.

/// Rounds a size up as mimalloc and jemalloc do: to one of four size classes per power of two.
pub(super) const fn allocation(bytes: usize) -> usize {
    let step = if bytes <= 128 { 16 } else { 1 << ((bytes - 1).ilog2() - 2) };
    (bytes + step - 1) & !(step - 1)
}
