//! A client that preserves the exact bytes of each reply.

use std::{
    fmt,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    os::unix::net::UnixStream,
};

use bytes::BytesMut;

use crate::{HOST, TIMEOUT};

/// A command's name and arguments.
pub type Command = Vec<Vec<u8>>;

/// Splits `line` at spaces to form a command.
pub fn command(line: &str) -> Command {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// A reply as received: the header line, followed by a string payload or nested replies.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reply {
    pub line: Vec<u8>,
    pub text: Vec<u8>,
    pub items: Vec<Self>,
}

impl Reply {
    /// The RESP type byte.
    pub fn kind(&self) -> u8 {
        self.line[0]
    }

    pub fn is_null(&self) -> bool {
        matches!(&self.line[..], b"_\r\n" | b"$-1\r\n" | b"*-1\r\n")
    }

    pub fn is_error(&self) -> bool {
        self.kind() == b'-'
    }

    /// Parses the string payload as an integer, or the header line if there is no payload.
    pub fn number(&self) -> Option<i64> {
        let digits = if self.text.is_empty() { self.line.get(1..)? } else { &self.text };
        std::str::from_utf8(digits).ok()?.trim_end().parse().ok()
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.line.trim_ascii_end().escape_ascii())?;
        if !self.text.is_empty() {
            write!(f, " {}", shown(&self.text))?;
        }
        for item in self.items.iter().take(12) {
            write!(f, " ({item})")?;
        }
        Ok(())
    }
}

/// Escapes `bytes` for display, truncating long input.
pub fn shown(bytes: &[u8]) -> String {
    let cut = if bytes.len() > 60 { format!("… {} bytes", bytes.len()) } else { String::new() };
    format!("\"{}\"{cut}", bytes[..bytes.len().min(60)].escape_ascii())
}

trait Stream: Read + Write {}
impl<S: Read + Write> Stream for S {}

/// A connection to Redis or to a node.
pub struct Client(BufReader<Box<dyn Stream>>);

impl Client {
    pub fn of_redis(stream: UnixStream) -> Self {
        Self(BufReader::new(Box::new(stream)))
    }

    pub fn of_node(port: u16) -> Self {
        let stream = TcpStream::connect((HOST.ip(), port)).expect("the node accepts connections");
        stream.set_nodelay(true).expect("an option of every connection");
        stream.set_read_timeout(Some(TIMEOUT)).expect("an option of every connection");
        Self(BufReader::new(Box::new(stream)))
    }

    /// Sends commands without waiting for replies.
    pub fn send(&mut self, commands: &[Command]) {
        let mut bytes = BytesMut::new();
        for command in commands {
            let arguments: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
            kvstore_resp::write::command(&mut bytes, &arguments);
        }
        self.0.get_mut().write_all(&bytes).expect("the server reads");
    }

    /// Reads the next reply.
    #[track_caller]
    pub fn reply(&mut self) -> Reply {
        let mut reply = Reply::default();
        self.0.read_until(b'\n', &mut reply.line).expect("the server answers");
        assert!(reply.line.ends_with(b"\r\n"), "the server has closed the connection after {reply}");
        let count = match reply.kind() {
            b'$' | b'=' | b'*' | b'~' | b'>' => {
                usize::try_from(reply.number().expect("a length")).unwrap_or(0)
            }
            b'%' => 2 * usize::try_from(reply.number().expect("a length")).expect("a map's length"),
            _ => return reply,
        };
        if !matches!(reply.kind(), b'$' | b'=') {
            reply.items = (0..count).map(|_| self.reply()).collect();
        } else if !reply.line.starts_with(b"$-1") {
            let mut text = vec![0; count + 2];
            self.0.read_exact(&mut text).expect("the server answers");
            assert!(text.ends_with(b"\r\n"), "the string after {reply} has the wrong length");
            text.truncate(count);
            reply.text = text;
        }
        reply
    }

    #[track_caller]
    pub fn ask(&mut self, command: Command) -> Reply {
        self.send(&[command]);
        self.reply()
    }

    /// The reply to a command of space-separated words, formatted for comparison with a literal.
    #[track_caller]
    pub fn say(&mut self, line: &str) -> String {
        self.ask(command(line)).to_string()
    }

    /// The payload of the next push message.
    pub fn message(&mut self) -> Vec<u8> {
        let push = self.reply();
        push.items.last().unwrap_or_else(|| panic!("{push} is not a message")).text.clone()
    }

    /// Whether the server implements the command `name`.
    pub fn knows(&mut self, name: &str) -> bool {
        self.ask(command(&format!("COMMAND INFO {name}"))).items.iter().any(|info| !info.is_null())
    }
}
