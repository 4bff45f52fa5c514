//! A client that returns replies as raw RESP.

use std::{net::TcpStream, time::Duration};

use kvstore_testkit::{Cluster, HOST, oracle::Line};

/// Connects to a running node with the given protocol version.
pub(crate) fn connect(cluster: &Cluster, node: usize, version: &str) -> Line<TcpStream> {
    let stream = TcpStream::connect((HOST.ip(), cluster.resp[node - 1])).expect("the node accepts clients");
    stream.set_read_timeout(Some(Duration::from_secs(30))).expect("a socket");
    let mut line = Line(stream);
    line.call(&[b"HELLO", version.as_bytes()]);
    line
}

/// Sends a command whose arguments are separated by spaces or quoted, and returns the raw reply.
pub(crate) fn ask<S: std::io::Read + std::io::Write>(line: &mut Line<S>, command: &str) -> String {
    let mut parts = command.split('"');
    let mut words: Vec<&[u8]> = Vec::new();
    while let Some(plain) = parts.next() {
        words.extend(plain.split_whitespace().map(str::as_bytes));
        words.extend(parts.next().map(str::as_bytes));
    }
    String::from_utf8_lossy(&line.call(&words)).into_owned()
}
