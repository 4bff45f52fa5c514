//! The arguments of a command, borrowed from the read buffer.

use std::ops::Range;

/// The byte range of one argument in the buffer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Span {
    pub(super) start: u32,
    bytes: u32,
}

impl Span {
    pub(super) fn new(range: Range<usize>) -> Self {
        // The casts are lossless: `Limits::max_command_bytes` keeps buffers far below 4 GiB.
        Self { start: range.start as u32, bytes: range.len() as u32 }
    }
}

/// The arguments of one command, as slices of the read buffer. The first is the command name.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a> {
    buffer: &'a [u8],
    spans: &'a [Span],
}

impl<'a> Args<'a> {
    pub(super) const fn new(buffer: &'a [u8], spans: &'a [Span]) -> Self {
        Self { buffer, spans }
    }

    /// The number of arguments, including the command name.
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Whether there are no arguments. Always false for a command returned by the parser.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The argument at `index`, where 0 is the command name. Empty if `index` is out of range.
    pub fn get(&self, index: usize) -> &'a [u8] {
        self.spans
            .get(index)
            .and_then(|span| {
                let start = span.start as usize;
                self.buffer.get(start..start + span.bytes as usize)
            })
            .unwrap_or_default()
    }

    /// A view that omits the first `count` arguments.
    #[must_use]
    pub fn skip(&self, count: usize) -> Self {
        Self { buffer: self.buffer, spans: self.spans.get(count..).unwrap_or_default() }
    }

    /// Iterates over the arguments, starting at `index`.
    pub fn from(&self, index: usize) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
        let this = *self;
        (index..self.len()).map(move |at| this.get(at))
    }
}

/// Whether `argument` equals `word`, ignoring ASCII case.
pub fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

/// The length at which Redis truncates an argument in an error.
pub const MAX_EXCERPT_BYTES: usize = 128;

/// An argument as it is quoted in an error.
pub fn excerpt(argument: &[u8]) -> String {
    String::from_utf8_lossy(argument.get(..MAX_EXCERPT_BYTES).unwrap_or(argument)).into_owned()
}
