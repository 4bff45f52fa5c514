//! Replaces `http2/` when the `http2` feature is off.

use std::sync::LazyLock;

use paxos_transports::internal::Warnings;

use super::{preface::Peeked, session::Session};

/// A client that offers only `h2` completes its handshake, so that the log can say what is missing.
pub(super) const ALPN: &[&str] = &["http/1.1", "http/1.0", "h2"];

pub(super) async fn serve(_: Peeked, Session { peer, .. }: Session) -> hyper::Result<()> {
    static WARNINGS: LazyLock<Warnings> = LazyLock::new(Warnings::default);
    let advice = "build this program with the cargo feature http2 of paxos-server";
    WARNINGS.warn_once(
        "http2",
        &format!("a client speaks HTTP/2 or gRPC, which is not built in; {advice} (from {peer})"),
    );
    Ok(())
}
