//! One service, in each kind of state.

use std::{
    collections::BTreeSet,
    convert::Infallible,
    fs,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use paxos::{
    ApplyCommand, Chosen, MachineError, Persistent, Provenance, QueryError, Slot, SnapshotSource,
    StateMachine,
    service::{self, Context, Machine},
    sessions::{Limits, Sessions},
    typed::{self, Dispatcher, Service, TypedStateMachine},
};
use paxos_backends::{
    kv::{self, KvService},
    sql::{self, SqlService, sqlx},
};
use serde::{Deserialize, Serialize};

pub(super) struct Kind {
    pub(super) name: &'static str,
    pub(super) is_persistent: bool,
    pub(super) open: fn(&Path) -> Box<dyn StateMachine>,
}

pub(super) const KINDS: &[Kind] = &[
    Kind {
        name: "memory",
        is_persistent: false,
        open: |_| Box::new(Machine::new(InMemory::<FEED_BYTES>::default())),
    },
    Kind {
        name: "memory-without-feed",
        is_persistent: false,
        open: |_| Box::new(Machine::new(InMemory::<0>::default())),
    },
    Kind {
        name: "kv-memory",
        is_persistent: false,
        open: |directory| Box::new(kv::open::<InTable>(directory, &kv::MEMORY).unwrap()),
    },
    Kind {
        name: "kv-redb",
        is_persistent: true,
        open: |directory| Box::new(kv::open::<InTable>(directory, &kv::REDB).unwrap()),
    },
    Kind { name: "sqlite", is_persistent: true, open: open_sqlite },
    Kind {
        name: "handwritten",
        is_persistent: false,
        open: |_| Box::new(Machine::from(Sessions::new(Handwritten::open(None)))),
    },
    Kind {
        name: "handwritten-in-file",
        is_persistent: true,
        open: |directory| Box::new(Machine::from(limited_in_file(directory))),
    },
    Kind {
        name: "sessions-only",
        is_persistent: true,
        open: |directory| Box::new(limited_in_file(directory)),
    },
];

const VERSION: u32 = 3;
const FEED_BYTES: usize = 24 << 10;
/// The log exceeds each of these.
const SMALL_LIMITS: Limits = Limits {
    max_sessions: 5,
    max_window: 200,
    max_ttl_ms: 600_000,
    max_session_reply_bytes: 6_000,
    max_reply_bytes: 9_000,
};
/// Has a command that no version can decode. Only some kinds can be told to skip that.
const UNDECODABLE_SLOT: Slot = Slot(900);

fn open_sqlite(directory: &Path) -> Box<dyn StateMachine> {
    let mut options = sql::Options::default();
    options.sessions.max_sessions = SMALL_LIMITS.max_sessions;
    options.skip_slots = vec![UNDECODABLE_SLOT];
    #[allow(clippy::useless_conversion, reason = "this is what the programs of release 0.2.6 do")]
    Box::new(Machine::from(sql::open::<InSqlite>(directory.join("db"), options).unwrap().0))
}

fn limited_in_file(directory: &Path) -> Sessions<Handwritten> {
    Sessions::with_limits(Handwritten::open(Some(directory.join("state"))), SMALL_LIMITS)
}

#[derive(Serialize, Deserialize)]
pub(super) enum Command {
    /// Replies with the state and the context.
    Describe,
    /// Replies with this many letters, which depend on the state.
    Letters(usize),
    /// Always has the same reply. Decoding sorts its set.
    Constant(BTreeSet<u8>),
    Reject,
    /// SQLite rolls back the whole transaction, with the earlier commands of the run.
    Abort,
    /// Encoding the reply fails halfway.
    Unencodable,
    /// Sets the timer, in milliseconds from now.
    Arm(u64),
    Ring,
}

type Reply = (String, Option<SystemTime>);
type Timer = Option<(SystemTime, Command)>;

const fn version_of(command: &Command) -> u32 {
    if matches!(command, Command::Ring) { 2 } else { 0 }
}

fn millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Tally {
    executed: u64,
    /// Covers the context of each command, also if its reply does not.
    hash: u64,
    timer_ms: Option<u64>,
}

impl Tally {
    /// Changes the state even if it rejects the command, so that a database has something to roll back.
    fn execute(&mut self, command: Command) -> Result<Reply, String> {
        let context = Context::current().map(|it| {
            let since_ms = millis(it.available_since);
            (millis(it.time), it.seed, it.fencing_token, since_ms, it.downtime.as_millis(), it.version)
        });
        self.executed += 1;
        self.hash = xxhash_rust::xxh64::xxh64(format!("{context:?}").as_bytes(), self.hash);
        let description = format!("{} {context:?}", self.executed);
        let text = match command {
            Command::Describe => description,
            Command::Letters(count) => {
                ('a'..='z').cycle().skip(self.hash as usize % 26).take(count).collect()
            }
            Command::Constant(_) => String::new(),
            Command::Reject | Command::Abort => return Err(description),
            Command::Unencodable => return Ok((description, Some(UNIX_EPOCH - Duration::from_secs(1)))),
            Command::Arm(delay_ms) => {
                self.timer_ms = Some(millis(service::now()) + delay_ms);
                description
            }
            Command::Ring => {
                self.timer_ms = None;
                description
            }
        };
        Ok((text, None))
    }

    fn answer(&self) -> String {
        let times = [service::now(), service::available_since()].map(millis);
        format!("{self:?} {times:?} {} {}", service::downtime().as_millis(), service::version())
    }

    fn timer(&self) -> Timer {
        Some((UNIX_EPOCH + Duration::from_millis(self.timer_ms?), Command::Ring))
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct InMemory<const FEED: usize>(Tally);

impl<const FEED: usize> TypedStateMachine for InMemory<FEED> {
    type Command = Command;
    type Reply = Result<Reply, String>;
    type Query = ();
    type Answer = String;

    const VERSION: u32 = VERSION;
    const FEED_BYTES: usize = FEED;

    fn version_of(command: &Command) -> u32 {
        version_of(command)
    }

    fn timer(&self) -> Timer {
        self.0.timer()
    }

    fn apply(&mut self, command: Command) -> Result<Reply, String> {
        self.0.execute(command)
    }

    fn query(&self, (): ()) -> String {
        self.0.answer()
    }
}

struct InTable;

const TALLY: kv::Table<(), Tally> = kv::Table::new("tally");

impl KvService for InTable {
    type Command = Command;
    type Reply = Reply;
    type Rejection = String;
    type Query = ();
    type Answer = String;

    const VERSION: u32 = VERSION;
    const FEED_BYTES: usize = FEED_BYTES;

    fn version_of(command: &Command) -> u32 {
        version_of(command)
    }

    fn timer(view: &kv::View) -> Result<Timer, kv::Fault> {
        Ok(view.get(TALLY, &())?.unwrap_or_default().timer())
    }

    fn apply(transaction: &mut kv::Transaction, command: Command) -> kv::Outcome<Self> {
        let mut tally = transaction.get(TALLY, &())?.unwrap_or_default();
        let outcome = tally.execute(command);
        transaction.put(TALLY, &(), &tally)?;
        outcome.map_err(kv::Error::Rejected)
    }

    fn query(view: &kv::View, (): ()) -> Result<String, kv::Fault> {
        Ok(view.get(TALLY, &())?.unwrap_or_default().answer())
    }
}

/// The log's first migration creates `tally (id PRIMARY KEY, executed, hash, timer_ms)`, with one row.
struct InSqlite;

async fn select(database: impl sqlx::SqliteExecutor<'_>) -> sqlx::Result<Tally> {
    let select = sqlx::query_as::<_, (u64, i64, Option<u64>)>("SELECT executed, hash, timer_ms FROM tally");
    let (executed, hash, timer_ms) = select.fetch_one(database).await?;
    Ok(Tally { executed, hash: hash.cast_unsigned(), timer_ms })
}

impl SqlService for InSqlite {
    type Command = Command;
    type Reply = Reply;
    type Rejection = String;
    type Query = ();
    type Answer = Option<String>;

    const VERSION: u32 = VERSION;
    const FEED_BYTES: usize = FEED_BYTES;

    fn version_of(command: &Command) -> u32 {
        version_of(command)
    }

    async fn timer<'c>(database: impl sqlx::SqliteExecutor<'c>) -> sqlx::Result<Timer> {
        Ok(select(database).await.ok().and_then(|tally| tally.timer()))
    }

    async fn apply(transaction: &mut sql::Transaction, command: Command) -> sql::Outcome<Self> {
        if matches!(command, Command::Abort) {
            sqlx::query("INSERT OR ROLLBACK INTO tally SELECT * FROM tally")
                .execute(&mut *transaction)
                .await?;
        }
        let reads_clock = matches!(command, Command::Describe) && Context::current().is_some();
        let mut tally = select(&mut *transaction).await?;
        let outcome = tally.execute(command);
        let update = sqlx::query("UPDATE tally SET executed = ?, hash = ?, timer_ms = ?")
            .bind(tally.executed.cast_signed())
            .bind(tally.hash.cast_signed())
            .bind(tally.timer_ms.map(u64::cast_signed));
        update.execute(&mut *transaction).await?;
        let mut reply = outcome.map_err(sql::Error::Rejected)?;
        if reads_clock {
            let clock = sqlx::query_scalar::<_, String>("SELECT ' ' || unixepoch()");
            reply.0 += &clock.fetch_one(transaction).await?;
        }
        Ok(reply)
    }

    async fn query(connection: &mut sqlx::SqliteConnection, (): ()) -> sqlx::Result<Option<String>> {
        Ok(select(connection).await.ok().map(|tally| tally.answer()))
    }
}

struct Handwritten {
    applied: Slot,
    tally: Tally,
    /// Makes the machine persistent.
    file: Option<PathBuf>,
    dispatcher: Dispatcher<Self>,
}

impl Handwritten {
    fn open(file: Option<PathBuf>) -> Self {
        let stored = file.as_ref().and_then(|file| fs::read(file).ok());
        let (applied, tally) = stored.map_or_default(|it| ciborium::from_reader(&it[..]).unwrap());
        let mut dispatcher = Dispatcher::new();
        // A dispatcher cannot decode the timer commands of release 0.2.4.
        dispatcher.skip_slots((1..=UNDECODABLE_SLOT.0).map(Slot));
        Self { applied, tally, file, dispatcher }
    }

    fn execute(&self, tally: &mut Tally, command: &ApplyCommand) -> Result<Bytes, MachineError> {
        match command.payload.first() {
            // An executor's own command, or a stamp that no `Machine` has removed.
            Some(0xff | 0x84) => Ok(command.payload.slice(1..)),
            _ => self.dispatcher.apply(command, |command| Ok(tally.execute(command))),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        ciborium::into_writer(&(self.applied, &self.tally), &mut bytes).unwrap();
        bytes
    }
}

impl Service for Handwritten {
    type Command = Command;
    type Reply = Result<Reply, String>;
    type Query = ();
    type Answer = String;

    const VERSION: u32 = VERSION;
    const FEED_BYTES: usize = FEED_BYTES;

    fn next_timer(&self) -> Result<Timer, QueryError> {
        Ok(self.tally.timer())
    }
}

impl StateMachine for Handwritten {
    fn applied(&self) -> Slot {
        self.applied
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        // A machine may roll back and start the run again. Each command must still get its own context.
        for command in chosen.commands.iter().take(3) {
            self.execute(&mut self.tally.clone(), command)?;
        }
        let mut tally = self.tally.clone();
        for command in chosen.commands {
            replies.push(self.execute(&mut tally, command)?);
        }
        self.tally = tally;
        self.applied = chosen.upto;
        self.file.iter().for_each(|file| fs::write(file, self.encode()).unwrap());
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        Dispatcher::<Self>::query(&query, |()| Ok::<_, Infallible>(format!("{:?}", self.tally))).unwrap()
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(Frozen(self.encode())))
    }

    fn restore(&mut self, _: Slot, from: &mut dyn Read) -> Result<(), MachineError> {
        (self.applied, self.tally) = ciborium::from_reader(from).unwrap();
        Ok(())
    }

    fn digest(&self) -> Option<u64> {
        typed::digest(&self.tally)
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        self.file.is_some().then_some(self)
    }
}

impl Persistent for Handwritten {
    fn provenance(&mut self) -> Option<Provenance> {
        None
    }

    fn set_provenance(&mut self, _: Provenance) -> Result<(), MachineError> {
        Ok(())
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(Frozen(Vec::new())))
    }
}

struct Frozen(Vec<u8>);

impl SnapshotSource for Frozen {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&self.0)
    }
}
