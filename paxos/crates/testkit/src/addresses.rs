//! Addresses for the servers that tests start.

use std::{
    fmt, mem,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    ops::Range,
    process,
    sync::{LazyLock, Mutex},
};

/// Below the ephemeral range, in which an outgoing connection could take a node's port while the node is down.
const PORTS: Range<u16> = 10_000..32_000;
const BLOCK_PORTS: u16 = 220;
/// The block that has the addresses of the stored clusters of earlier releases.
const RECORDED: Range<u16> = 17_480..17_700;

/// The loopback address of this test process. Under cargo-nextest, that is one address per test.
pub const HOST: Host = Host;

#[derive(Clone, Copy, Debug)]
pub struct Host;

impl Host {
    /// Derived from the process id, or 127.0.0.1 on systems that have no other loopback address.
    pub fn ip(self) -> Ipv4Addr {
        static IP: LazyLock<Ipv4Addr> = LazyLock::new(|| {
            // Linux's process ids have at most 22 bits.
            let [_, high, middle, low] = process::id().to_be_bytes();
            let own = Ipv4Addr::new(127, high | 0x40, middle, low);
            if TcpListener::bind((own, 0)).is_ok() { own } else { Ipv4Addr::LOCALHOST }
        });
        *IP
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ip().fmt(f)
    }
}

/// Unused ports that no other test gets while this process runs. They also serve the tests that must listen on
/// 127.0.0.1 or on all addresses.
pub fn free_ports(count: usize) -> Vec<u16> {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock().expect("no reservation has failed");
    if unused.len() < count {
        *unused = free_port_block();
    }
    unused.by_ref().take(count).collect()
}

/// Like [`free_ports`], but consecutive, and enough for a demo.
pub fn free_port_block() -> Range<u16> {
    let blocks = PORTS.step_by(BLOCK_PORTS.into()).map(|first| first..first + BLOCK_PORTS);
    // The offset keeps a test from reusing the block of the one that has just ended.
    let count = blocks.len();
    let offset = process::id() as usize % blocks.len();
    let mut blocks = blocks.cycle().skip(offset).take(count).filter(|block| *block != RECORDED);
    let (lock, block) =
        blocks.find_map(|block| Some((reserve(&block)?, block))).expect("a block of ports is free");
    mem::forget(lock);
    block
}

/// Reserves the ports from 17,480 to 17,699 until the result is dropped, for nodes whose stored data names their addresses.
pub fn reserve_recorded_ports() -> UdpSocket {
    crate::eventually("the recorded ports are free", || reserve(&RECORDED).ok_or(RECORDED))
}

/// A UDP socket on a block's first port is the lock between processes, and leaves the TCP ports free.
fn reserve(block: &Range<u16>) -> Option<UdpSocket> {
    let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, block.start)).ok()?;
    block.clone().all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()).then_some(lock)
}
