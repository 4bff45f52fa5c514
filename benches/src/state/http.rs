//! Writes of 1 KiB over HTTP.

use std::io;

use paxos_server::{
    HttpError,
    axum::{Router, extract::Path, routing::put},
    kv::{Handle, KvService},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

pub(super) fn routes<S: KvService<Command = (u64, String), Reply = (), Rejection = String>>(
    handle: Handle<S>,
) -> Router {
    let write = async move |Path(key), value: String| Ok::<_, HttpError>(handle.call(&(key, value)).await??);
    Router::new().route("/{key}", put(write))
}

/// Overwrites random records through one connection.
pub(super) async fn write(address: String, records: u64, calls: u64) -> io::Result<()> {
    let mut stream = TcpStream::connect(&address).await?;
    let value = "v".repeat(1_024);
    let mut response = Vec::with_capacity(1_024);
    for _ in 0..calls {
        let key = fastrand::u64(..records);
        stream
            .write_all(
                format!("PUT /{key} HTTP/1.1\r\nHost: {address}\r\nContent-Length: 1024\r\n\r\n{value}")
                    .as_bytes(),
            )
            .await?;
        response.clear();
        while !response.windows(4).any(|it| it == b"\r\n\r\n") && stream.read_buf(&mut response).await? > 0 {}
        if !response.starts_with(b"HTTP/1.1 200") {
            return Err(io::Error::other(response.escape_ascii().to_string()));
        }
    }
    Ok(())
}
