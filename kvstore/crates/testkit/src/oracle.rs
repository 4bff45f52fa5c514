//! Redis as the oracle for scripts, whose replies are compared byte for byte.

use std::{
    io::{Read, Write},
    os::unix::net::UnixStream,
};

use bytes::BytesMut;
use kvstore_resp::write;

use crate::RedisServer;

/// A client that returns replies as raw bytes.
pub struct Line<S>(pub S);

impl<S: Read + Write> Line<S> {
    /// Sends a command and returns its reply.
    pub fn call(&mut self, command: &[&[u8]]) -> Vec<u8> {
        let mut request = BytesMut::new();
        write::array(&mut request, command.len());
        for argument in command {
            write::bulk(&mut request, argument);
        }
        self.0.write_all(&request).expect("the server reads");
        let mut reply = Vec::new();
        let mut buffer = vec![0; 1 << 20];
        while !reply.ends_with(b"\r\n") || length(&reply).is_none() {
            let read = self.0.read(&mut buffer).expect("the server answers");
            assert!(read > 0, "the server has closed the connection at {}", command.concat().escape_ascii());
            reply.extend_from_slice(&buffer[..read]);
        }
        reply
    }
}

/// The length in bytes of the first reply, or `None` if it is incomplete.
fn length(bytes: &[u8]) -> Option<usize> {
    let end = bytes.windows(2).position(|pair| pair == b"\r\n")? + 2;
    let count = || std::str::from_utf8(&bytes[1..end - 2]).ok()?.parse::<i64>().ok();
    let (values, text) = match bytes[0] {
        b'$' | b'=' => (0, count().and_then(|count| usize::try_from(count).ok()).map_or(0, |text| text + 2)),
        b'*' | b'~' | b'>' => (count()?.max(0), 0),
        b'%' => (count()?.max(0) * 2, 0),
        _ => (0, 0),
    };
    let begin = end + text;
    let all = (0..values).try_fold(begin, |at, _| Some(at + length(bytes.get(at..)?)?))?;
    (all <= bytes.len()).then_some(all)
}

/// A Redis server and a RESP3 connection to it.
pub struct Reference {
    pub line: Line<UnixStream>,
    _server: RedisServer,
}

impl Reference {
    /// Starts a server. Returns `None` if Redis is not installed.
    pub fn start() -> Option<Self> {
        let server = RedisServer::start()?;
        let mut line = Line(server.connect());
        line.call(&[b"HELLO", b"3"]);
        Some(Self { line, _server: server })
    }

    /// Runs a script with `EVAL` and returns the raw reply.
    pub fn eval(&mut self, source: &[u8], keys: &[&[u8]], arguments: &[&[u8]]) -> Vec<u8> {
        let count = keys.len().to_string();
        self.line.call(&[&[b"EVAL", source, count.as_bytes()], keys, arguments].concat())
    }
}
