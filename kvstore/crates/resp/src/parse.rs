//! An incremental, zero-copy request parser.
//!
//! A [`Parser`] resumes where it stopped when a command is incomplete, so a large command that arrives over
//! many reads is scanned only once. Arguments are spans of the caller's buffer.

use super::{
    args::{Args, Span},
    inline::split_line,
    number::integer,
};

/// Size limits for client requests.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum number of arguments in a command, including its name.
    pub max_args: usize,
    /// Maximum size of a command on the wire, including framing.
    pub max_command_bytes: usize,
    /// Maximum size of an inline command.
    pub max_inline_bytes: usize,
}

impl Limits {
    /// Effectively no limits, for commands that are already in memory, such as those in a backup.
    pub const NONE: Self = Self { max_args: 1 << 30, max_command_bytes: 1 << 30, max_inline_bytes: 1 << 30 };
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_args: 1 << 20,
            // Below the engine's command size limit, to leave space for framing.
            max_command_bytes: (16 << 20) - (64 << 10),
            max_inline_bytes: 64 << 10,
        }
    }
}

/// A client violated the protocol or exceeded a limit. The server sends this error and disconnects it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Protocol error: {0}")]
pub struct ProtocolError(String);

impl ProtocolError {
    fn new(why: impl Into<String>) -> Self {
        Self(why.into())
    }

    /// An error for a malformed server reply.
    pub(super) fn reply(why: &str) -> Self {
        Self(format!("malformed reply: {why}"))
    }
}

/// Capacity for at most this many arguments is retained between reads.
const MAX_IDLE_ARGS: usize = 16 << 10;
/// The same for commands.
const MAX_IDLE_COMMANDS: usize = 1 << 10;

/// Finds complete commands in a growing buffer.
///
/// After each read, the caller appends the data to the buffer, calls [`parse`](Self::parse), handles each
/// [`command`](Self::command), removes [`consumed`](Self::consumed) bytes from the front of the buffer, and
/// calls [`clear`](Self::clear).
#[derive(Debug, Default)]
pub struct Parser {
    limits: Limits,
    /// Offset of the first unparsed byte.
    position: usize,
    /// Offset of the end of the last complete command.
    consumed: usize,
    /// Number of arguments that the partial command still lacks; 0 if there is no partial command.
    missing_args: usize,
    /// Length of the next argument, once its header has been parsed.
    bulk_bytes: Option<usize>,
    /// The arguments of all complete commands, followed by those of the partial command.
    spans: Vec<Span>,
    /// For each complete command, the index in `spans` at which its arguments end.
    ends: Vec<usize>,
}

impl Parser {
    /// Creates a parser that enforces `limits`.
    pub fn new(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// The number of complete commands found.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether no complete command has been found.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// The arguments of the complete command at `index`. `buffer` must be the one passed to
    /// [`parse`](Self::parse).
    ///
    /// # Panics
    ///
    /// If `index` is not less than [`len`](Self::len).
    pub fn command<'a>(&'a self, index: usize, buffer: &'a [u8]) -> Args<'a> {
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        Args::new(buffer, &self.spans[start..self.ends[index]])
    }

    /// The number of bytes at the front of the buffer that belong to complete commands.
    pub fn consumed(&self) -> usize {
        self.consumed
    }

    /// The number of bytes needed to complete the current argument, as a hint for reserving buffer capacity.
    pub fn wanted_bytes(&self, buffer_bytes: usize) -> usize {
        self.bulk_bytes.map_or(0, |bytes| (self.position + bytes + 2).saturating_sub(buffer_bytes))
    }

    /// Discards the complete commands. The caller must have removed their bytes from the front of the buffer.
    pub fn clear(&mut self) {
        // The subtractions cannot underflow: `position` and the partial command's spans are `>= consumed`.
        let complete = self.ends.last().copied().unwrap_or(0);
        self.spans.drain(..complete);
        self.spans.shrink_to(MAX_IDLE_ARGS);
        for span in &mut self.spans {
            span.start -= self.consumed as u32;
        }
        self.ends.clear();
        self.ends.shrink_to(MAX_IDLE_COMMANDS);
        self.position -= self.consumed;
        self.consumed = 0;
    }

    /// Finds all complete commands in `buffer`. Quoted arguments of inline commands are unescaped in place.
    ///
    /// After an error, the commands that preceded it remain available, but parsing cannot continue.
    pub fn parse(&mut self, buffer: &mut [u8]) -> Result<(), ProtocolError> {
        self.parse_some(buffer, usize::MAX)
    }

    /// Like [`parse`](Self::parse), but stops at `most` commands to bound memory use.
    pub fn parse_some(&mut self, buffer: &mut [u8], most: usize) -> Result<(), ProtocolError> {
        while self.len() < most {
            let complete = if self.missing_args > 0 {
                self.arguments(buffer)?
            } else {
                match buffer.get(self.position) {
                    None => return Ok(()),
                    Some(b'*') => self.header(buffer)? && self.arguments(buffer)?,
                    // No command starts with this byte. Fail now, because a newline may never arrive.
                    Some(&TLS_HANDSHAKE) => {
                        return Err(ProtocolError::new("this port does not speak TLS"));
                    }
                    Some(_) => self.inline(buffer)?,
                }
            };
            if !complete {
                let open = buffer.len() - self.consumed;
                if open > self.limits.max_command_bytes {
                    return Err(self.too_large("command too large"));
                }
                return Ok(());
            }
            let found = self.ends.last().copied().unwrap_or(0);
            if self.spans.len() > found {
                self.ends.push(self.spans.len());
            }
            self.consumed = self.position;
        }
        Ok(())
    }

    /// Parses an array header such as `*3\r\n`. Returns whether it was complete.
    fn header(&mut self, buffer: &[u8]) -> Result<bool, ProtocolError> {
        let Some((line, next)) = line(buffer, self.position, "too big mbulk count string")? else {
            return Ok(false);
        };
        // The caller has checked that the line starts with `*`.
        let count = integer(&line[1..])
            .filter(|count| *count <= self.limits.max_args as i64)
            .ok_or_else(|| ProtocolError::new("invalid multibulk length"))?;
        self.position = next;
        // A zero or negative count is an empty command, which is skipped as in Redis.
        self.missing_args = usize::try_from(count).unwrap_or(0);
        Ok(true)
    }

    /// Parses the remaining bulk strings, such as `$3\r\nSET\r\n`. Returns whether the command is complete.
    fn arguments(&mut self, buffer: &[u8]) -> Result<bool, ProtocolError> {
        while self.missing_args > 0 {
            let bytes = if let Some(bytes) = self.bulk_bytes {
                bytes
            } else {
                let Some((line, next)) = line(buffer, self.position, "too big bulk count string")? else {
                    return Ok(false);
                };
                if line.first() != Some(&b'$') {
                    let got = char::from(line.first().copied().unwrap_or(b'\r')).escape_default();
                    return Err(ProtocolError::new(format!("expected '$', got '{got}'")));
                }
                let bytes = integer(&line[1..])
                    .and_then(|bytes| usize::try_from(bytes).ok())
                    .filter(|bytes| *bytes <= self.limits.max_command_bytes)
                    .ok_or_else(|| self.too_large("invalid bulk length"))?;
                self.position = next;
                self.bulk_bytes = Some(bytes);
                bytes
            };
            let end = self.position + bytes;
            if end - self.consumed > self.limits.max_command_bytes {
                return Err(self.too_large("command too large"));
            }
            if buffer.len() < end + 2 {
                return Ok(false);
            }
            self.spans.push(Span::new(self.position..end));
            self.position = end + 2;
            self.bulk_bytes = None;
            self.missing_args -= 1;
        }
        Ok(true)
    }

    fn too_large(&self, what: &str) -> ProtocolError {
        let most = self.limits.max_command_bytes;
        ProtocolError::new(format!("{what}; a command may have {most} bytes"))
    }

    /// Parses an inline command such as `SET a "b c"`. Returns whether the line was complete.
    fn inline(&mut self, buffer: &mut [u8]) -> Result<bool, ProtocolError> {
        let rest = &buffer[self.position..];
        let window = &rest[..rest.len().min(self.limits.max_inline_bytes)];
        let Some(length) = window.iter().position(|byte| *byte == b'\n') else {
            if rest.len() >= self.limits.max_inline_bytes {
                return Err(ProtocolError::new("too big inline request"));
            }
            return Ok(false);
        };
        let start = self.position;
        let line = &mut buffer[start..start + length];
        let spans = &mut self.spans;
        let split = split_line(line, |range| {
            spans.push(Span::new(start + range.start..start + range.end));
        });
        if split.is_none() {
            let found = self.ends.last().copied().unwrap_or(0);
            self.spans.truncate(found);
            return Err(ProtocolError::new("unbalanced quotes in request"));
        }
        self.position = start + length + 1;
        Ok(true)
    }
}

/// The first byte that a TLS client sends.
const TLS_HANDSHAKE: u8 = 0x16;

/// Maximum length of a header line: a type byte, a 64-bit integer and CRLF.
const MAX_HEADER_BYTES: usize = 32;

/// Returns the line at `position`, without its CRLF, and the offset of the next line.
#[allow(clippy::type_complexity)]
fn line<'a>(
    buffer: &'a [u8],
    position: usize,
    too_long: &str,
) -> Result<Option<(&'a [u8], usize)>, ProtocolError> {
    let rest = buffer.get(position..).unwrap_or_default();
    let window = &rest[..rest.len().min(MAX_HEADER_BYTES)];
    match window.iter().position(|byte| *byte == b'\r') {
        Some(end) if rest.len() > end + 1 => {
            if rest[end + 1] == b'\n' && end > 0 {
                Ok(Some((&rest[..end], position + end + 2)))
            } else {
                Err(ProtocolError::new("expected a line that ends with \\r\\n"))
            }
        }
        None if rest.len() >= MAX_HEADER_BYTES => Err(ProtocolError::new(too_long)),
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests;
