//! A private, unreplicated dataset on which `kvstore import` replays an append-only file.

use bytes::BytesMut;

use super::{Kind, Refused, State, codec, operations};
use crate::{
    rdb::{Key, Value},
    resp::is,
    shards::Shards,
};

/// Executes commands as Redis does while it loads an append-only file: nothing expires, because the file has
/// a `DEL` wherever a key expired, and a later command may extend a TTL that has passed by now.
#[derive(Debug)]
pub(crate) struct Replay {
    /// Its clock stays at 0.
    state: State,
    /// The time that relative TTLs count from, in Unix milliseconds.
    now: u64,
    reply: BytesMut,
}

impl Replay {
    pub(crate) fn new(now: u64) -> Self {
        let mut state = State::beginning(Shards::default(), 0, 0);
        state.is_timed = true;
        Self { state, now, reply: BytesMut::new() }
    }

    /// Stores a key of a snapshot.
    pub(crate) fn load(&mut self, database: u8, key: &Key) -> Result<(), Refused> {
        self.start(self.now);
        self.state.in_database(database, |state| {
            match &key.value {
                Value::String(value) => state.space.set_until(&key.name, value, key.deadline),
                Value::Parts(parts) => {
                    state.make(&key.name, parts)?;
                    state.set_deadline(&key.name, key.deadline);
                }
                Value::Other(what) => return Err(Refused(format!("unsupported type: {what}"))),
            }
            Ok(())
        })
    }

    /// Executes a command and returns its reply.
    pub(crate) fn execute(&mut self, database: u8, name: &[u8], args: &[&[u8]]) -> Result<&[u8], Refused> {
        let unsupported = || Refused::new("unsupported command");
        let operation = operations::named(name).ok_or_else(unsupported)?;
        if !operation.command.takes(1 + args.len()) {
            return Err(Refused::new("wrong number of arguments"));
        }
        let command = codec::encoded(0, operation.code, args.iter().copied());
        let (code, operands) = codec::decode(&command)?;
        let operation = operations::known(code).ok_or_else(unsupported)?;
        self.start(if has_absolute_expiry(name, args) { 0 } else { self.now });
        self.state.in_database(database, |state| state.run(operation, operands, &mut self.reply))?;
        // A script's error is a reply.
        match self.reply.strip_prefix(b"-") {
            Some(error) => Err(Refused::new(String::from_utf8_lossy(error.trim_ascii_end()))),
            None => Ok(&self.reply),
        }
    }

    /// All keys, including those whose expiry time has passed.
    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> {
        self.state.records().map(|(database, record)| Key {
            database: database.into(),
            name: record.key().to_vec(),
            deadline: record.deadline(),
            value: match record.kind() {
                Kind::String => Value::String(record.value().to_vec()),
                _ => Value::Parts(record.parts().collect()),
            },
        })
    }

    fn start(&mut self, now: u64) {
        self.reply.clear();
        self.state.space.revision += 1;
        self.state.start(Some(now));
        self.state.lift_cost_limit();
    }
}

/// Whether the command would delete a key or field at once if its expiry time has passed. It runs at time 0.
fn has_absolute_expiry(name: &[u8], args: &[&[u8]]) -> bool {
    name.to_ascii_uppercase().ends_with(b"EXPIREAT")
        || is(name, "RESTORE") && args.iter().skip(3).any(|option| is(option, "ABSTTL"))
}
