//! Ports for the servers that tests start.

use std::{
    net::TcpListener,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

/// Returns unused ports below the ephemeral range. Within that range, an outgoing connection could take a
/// node's port before the node starts, or while it is down.
pub fn free_ports(count: usize) -> Vec<u16> {
    const FIRST: u32 = 10_000;
    const COUNT: u32 = 22_000;
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Test binaries that run concurrently start at different offsets.
    let begin = std::process::id().wrapping_mul(2_654_435_761) % COUNT;
    let candidates = (0..COUNT).map(|_| {
        let next = begin + NEXT.fetch_add(1, Relaxed);
        u16::try_from(FIRST + next % COUNT).expect("a port")
    });
    let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let found: Vec<u16> = candidates.filter(is_free).take(count).collect();
    assert_eq!(found.len(), count, "all ports are taken");
    found
}
