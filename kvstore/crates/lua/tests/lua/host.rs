//! A minimal in-memory store that executes the commands of test scripts.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
};

use bytes::BytesMut;
use kvstore_lua::{Exhausted, Host, Interpreter, Invocation, Limits, Script, Version};
use kvstore_resp::{number, write};

use crate::show::show;

#[derive(Debug)]
enum Stored {
    Text(Vec<u8>),
    List(VecDeque<Vec<u8>>),
    Hash(BTreeMap<Vec<u8>, Vec<u8>>),
    Scores(BTreeMap<Vec<u8>, f64>),
}

/// The keyspace, the messages that scripts have logged, and the settings of the collector.
#[derive(Debug, Default)]
pub(crate) struct Store {
    keys: BTreeMap<Vec<u8>, Stored>,
    pub(crate) logged: Vec<String>,
    pub(crate) memory_limit: Option<u64>,
    pub(crate) collects_eagerly: bool,
}

const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

/// Returns the value of a key, creating it if absent. Replies with `WRONGTYPE` if it is not of the given
/// kind.
macro_rules! open {
    ($store:expr, $key:expr, $kind:ident, $reply:expr) => {
        match $store.keys.entry($key.to_vec()).or_insert_with(|| Stored::$kind(Default::default())) {
            Stored::$kind(value) => value,
            _ => return write::error($reply, WRONG_TYPE),
        }
    };
}

impl Store {
    pub(crate) fn collecting(memory_limit: Option<u64>, collects_eagerly: bool) -> Self {
        Self { memory_limit, collects_eagerly, ..Self::default() }
    }

    fn execute(&mut self, arguments: &[&[u8]], version: Version, reply: &mut BytesMut) {
        let name = arguments[0].to_ascii_lowercase();
        match (&*name, &arguments[1..]) {
            (b"ping", []) => write::simple(reply, "PONG"),
            (b"set", [key, value, ..]) => {
                self.keys.insert(key.to_vec(), Stored::Text(value.to_vec()));
                write::simple(reply, "OK");
            }
            (b"get", [key]) => match self.keys.get(*key) {
                Some(Stored::Text(value)) => write::bulk(reply, value),
                Some(_) => write::error(reply, WRONG_TYPE),
                None => write::null(reply),
            },
            (b"del", keys) => {
                write::count(reply, keys.iter().filter_map(|key| self.keys.remove(*key)).count() as u64);
            }
            (b"exists", [key]) => write::integer(reply, i64::from(self.keys.contains_key(*key))),
            (b"expire" | b"pexpire", [key, _]) => {
                write::integer(reply, i64::from(self.keys.contains_key(*key)));
            }
            (b"incr", [key]) => self.add(key, 1, reply),
            (b"incrby", [key, by]) => self.add(key, number::integer(by).expect("a number"), reply),
            (b"lpush" | b"rpush", [key, values @ ..]) => {
                let list = open!(self, key, List, reply);
                for value in values {
                    if name[0] == b'l' {
                        list.push_front(value.to_vec());
                    } else {
                        list.push_back(value.to_vec());
                    }
                }
                write::count(reply, list.len() as u64);
            }
            (b"lpop" | b"rpop", [key]) => {
                let list = open!(self, key, List, reply);
                let value = if name[0] == b'l' { list.pop_front() } else { list.pop_back() };
                match value {
                    Some(value) => write::bulk(reply, &value),
                    None => write::null(reply),
                }
            }
            (b"llen", [key]) => write::count(reply, open!(self, key, List, reply).len() as u64),
            (b"lrange", [key, _, _]) => {
                let list = open!(self, key, List, reply);
                write::array(reply, list.len());
                for value in list {
                    write::bulk(reply, value);
                }
            }
            (b"hset" | b"hmset", [key, fields @ ..]) => {
                let hash = open!(self, key, Hash, reply);
                let before = hash.len();
                hash.extend(fields.chunks(2).map(|pair| (pair[0].to_vec(), pair[1].to_vec())));
                write::count(reply, (hash.len() - before) as u64);
            }
            (b"hget", [key, field]) => match open!(self, key, Hash, reply).get(*field) {
                Some(value) => write::bulk(reply, value),
                None => write::null(reply),
            },
            (b"hgetall", [key]) => {
                let hash = open!(self, key, Hash, reply);
                write::map(reply, hash.len());
                hash.iter()
                    .flat_map(|(field, value)| [field, value])
                    .for_each(|text| write::bulk(reply, text));
            }
            (b"zadd", [key, score, member]) => {
                let score = std::str::from_utf8(score).expect("digits").parse().expect("a score");
                let is_new = open!(self, key, Scores, reply).insert(member.to_vec(), score).is_none();
                write::integer(reply, i64::from(is_new));
            }
            (b"zcard", [key]) => write::count(reply, open!(self, key, Scores, reply).len() as u64),
            (b"zscore", [key, member]) => match open!(self, key, Scores, reply).get(*member) {
                Some(score) => reply.extend_from_slice(format!(",{score}\r\n").as_bytes()),
                None => write::null(reply),
            },
            (b"zremrangebyscore", [key, _, most]) => {
                let most: f64 = std::str::from_utf8(most).expect("digits").parse().expect("a score");
                let scores = open!(self, key, Scores, reply);
                let before = scores.len();
                scores.retain(|_, score| *score > most);
                write::count(reply, (before - scores.len()) as u64);
            }
            (b"zpopmin", [key]) => {
                let scores = open!(self, key, Scores, reply);
                let least = scores.iter().min_by(|one, other| one.1.total_cmp(other.1));
                let Some((member, score)) = least.map(|(member, score)| (member.clone(), *score)) else {
                    return write::array(reply, 0);
                };
                scores.remove(&member);
                write::array(reply, 2);
                write::bulk(reply, &member);
                reply.extend_from_slice(format!(",{score}\r\n").as_bytes());
            }
            (b"time", []) => {
                write::array(reply, 2);
                write::bulk(reply, b"1700000000");
                write::bulk(reply, b"250000");
            }
            (b"version", []) => write::integer(reply, if version == Version::Three { 3 } else { 2 }),
            _ => write::error(reply, "ERR Unknown Redis command called from script"),
        }
    }

    fn add(&mut self, key: &[u8], by: i64, reply: &mut BytesMut) {
        let text = open!(self, key, Text, reply);
        let Some(value) = number::integer(if text.is_empty() { b"0" } else { text }) else {
            return write::error(reply, "ERR value is not an integer or out of range");
        };
        *text = (value + by).to_string().into_bytes();
        write::integer(reply, value + by);
    }
}

impl Host for Store {
    fn call(&mut self, arguments: &[&[u8]], version: Version, reply: &mut BytesMut) -> u64 {
        self.execute(arguments, version, reply);
        5
    }

    fn memory_limit(&self) -> Option<u64> {
        self.memory_limit
    }

    fn collects_eagerly(&self) -> bool {
        self.collects_eagerly
    }

    fn log(&mut self, level: u8, message: &[u8]) {
        self.logged.push(format!("{level} {}", String::from_utf8_lossy(message)));
    }
}

thread_local! {
    /// Shared by all scripts of a test, as it is in a server.
    static INTERPRETER: RefCell<Interpreter> = RefCell::default();
}

/// Runs a script and returns its raw reply.
pub(crate) fn reply(
    store: &mut Store,
    source: &[u8],
    keys: &[&[u8]],
    arguments: &[&[u8]],
    limits: Limits,
) -> Result<Vec<u8>, Exhausted> {
    let mut reply = BytesMut::new();
    match Script::compile(source) {
        Ok(script) => {
            let invocation = Invocation { keys, arguments, seed: 1, limits };
            INTERPRETER
                .with_borrow_mut(|interpreter| interpreter.run(&script, &invocation, store, &mut reply))?;
        }
        Err(error) => write::error(&mut reply, &error.to_string()),
    }
    Ok(reply.to_vec())
}

/// The steps that this thread's last script left unused.
pub(crate) fn steps_left() -> u64 {
    INTERPRETER.with_borrow(Interpreter::steps_left)
}

/// Runs a script with the default limits and formats its reply as text.
pub(crate) fn run(store: &mut Store, source: &str, keys: &[&str], arguments: &[&str]) -> String {
    let keys: Vec<_> = keys.iter().map(|key| key.as_bytes()).collect();
    let arguments: Vec<_> = arguments.iter().map(|argument| argument.as_bytes()).collect();
    match reply(store, source.as_bytes(), &keys, &arguments, Limits::default()) {
        Ok(reply) => show(&reply),
        Err(exhausted) => format!("exhausted {exhausted:?}"),
    }
}
