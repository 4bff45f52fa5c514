//! Raises a connection's send buffer beyond the size to which Linux grows it.
//!
//! A connection carries at most one send buffer per round trip. Linux grows the buffer up to the last value of
//! `net.ipv4.tcp_wmem`, and grants twice `net.core.wmem_max` on request. A request ends the automatic growth, so it is
//! made only when that has ended anyway, and only if it yields more.

use std::{fs, sync::LazyLock};

use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::TcpStream;

/// Linux doubles this, which covers all that the protocol keeps in flight by default.
const REQUESTED_BYTES: usize = 8 << 20;

/// The sizes at which a request helps. Empty on other systems.
static LIMITING_BYTES: LazyLock<std::ops::Range<usize>> =
    LazyLock::new(|| limiting_bytes().unwrap_or_default());

fn limiting_bytes() -> Option<std::ops::Range<usize>> {
    let automatic =
        fs::read_to_string("/proc/sys/net/ipv4/tcp_wmem").ok()?.split_whitespace().last()?.parse().ok()?;
    let probe = Socket::new(Domain::IPV4, Type::STREAM, None).ok()?;
    probe.set_send_buffer_size(REQUESTED_BYTES).ok()?;
    Some(automatic..probe.send_buffer_size().ok()?)
}

/// Call this when a write would block. Only throughput suffers if it fails.
pub(super) fn grow(socket: &TcpStream) {
    let socket = SockRef::from(socket);
    if socket.send_buffer_size().is_ok_and(|bytes| LIMITING_BYTES.contains(&bytes)) {
        let _ = socket.set_send_buffer_size(REQUESTED_BYTES);
    }
}
