//! Puts collections together from their parts, for `RESTORE` and from backups.

use bytes::BytesMut;

use super::{
    super::{
        Refused, State,
        codec::{self, Malformed},
    },
    known, named,
};
use crate::{
    rdb::part::Part,
    resp::{Limits, Parser},
};

/// What the commands of one part reply is far smaller, as a rule.
const REPLY_BYTES: usize = 256;

impl State {
    /// Has a key hold what these parts make, in the place of whatever is there. If one of them is refused, all stays as it was.
    /// Nobody hears of the commands: whoever calls this says what has happened.
    pub(in crate::machine) fn make(&mut self, key: &[u8], parts: &[Part]) -> Result<(), Refused> {
        self.afford_bytes(parts.iter().map(|part| part.bytes(key)).sum())?;
        let (span, events) = (self.begin(), self.noted.len());
        self.space.remove(key);
        let mut commands = parts.iter().flat_map(|part| part.commands(key));
        let made = commands.try_for_each(|words| self.run_words(words.iter().map(Vec::as_slice)));
        if made.is_ok() {
            self.noted.truncate(events);
            self.keep(&span);
        } else {
            self.undo(&span);
        }
        made
    }

    /// Carries out commands in Redis' protocol.
    pub(in crate::machine) fn run_all(&mut self, commands: &[u8]) -> Result<(), Refused> {
        let (mut buffer, mut parser) = (commands.to_vec(), Parser::new(Limits::NONE));
        parser.parse(&mut buffer).map_err(|error| Refused::new(error.to_string()))?;
        (0..parser.len()).try_for_each(|index| self.run_words(parser.command(index, &buffer).from(0)))
    }

    fn run_words<'a>(&mut self, mut words: impl Iterator<Item = &'a [u8]> + Clone) -> Result<(), Refused> {
        let operation = words.next().and_then(named).ok_or(Malformed)?;
        let command = codec::encoded(0, operation.code, words);
        let (code, operands) = codec::decode(&command)?;
        self.run(known(code).ok_or(Malformed)?, operands, &mut BytesMut::with_capacity(REPLY_BYTES))
    }
}
