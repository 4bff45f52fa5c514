//! What a simulated cluster replicates: your state machine, or the built-in one.

use std::{boxed::Box, format, io, string::String, vec::Vec};

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::Random;
use crate::{
    sessions::Answer,
    state_machine::{ApplyCommand, Chosen, MachineError, SnapshotSource, StateMachine},
    testing::{database::Database, storage::Place},
    typed::is_error,
    types::Slot,
};

/// A service for the simulator to run: its state machine, and the requests of its clients.
pub trait Workload: Sync {
    /// The state machine. Each replica has its own, and gets a new one when it restarts.
    type Machine: StateMachine;

    /// Creates an empty machine.
    fn machine(&self) -> Self::Machine;

    /// Empty files for a [`Persistent`](crate::Persistent) machine, for example an
    /// [`InDirectory`](crate::testing::database::InDirectory). Replicas then open their machines there, and
    /// [`machine`](Self::machine) is used only to explain failures. By default machines are in memory.
    fn database(&self) -> Option<Box<dyn Database<Self::Machine>>> {
        None
    }

    /// Generates a command. Include `unique` in it if you can: ordering is checked more strictly for commands
    /// that occur only once.
    fn command(&self, random: &mut Random, unique: u64) -> Bytes;

    /// Generates a query.
    fn query(&self, random: &mut Random) -> Bytes;

    /// Commands that each group applies in this order before any other, such as migrations. Each may be applied more
    /// than once. By default there are none.
    fn setup(&self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Whether `reply` says that its command has failed. A run in which all commands fail has tested nothing, and
    /// fails too. The default recognizes an `Err` from a typed or a SQLite service, and malformed commands.
    fn is_failure(&self, reply: &Bytes) -> bool {
        match Answer::decode(reply) {
            Some(Answer::Malformed) => true,
            Some(Answer::Reply(inner)) if is_error(&inner) => true,
            _ => is_error(reply),
        }
    }

    /// A stateful client, whose commands depend on earlier replies. Called once for each client and group of
    /// a run. By default there is none, and commands come from [`command`](Self::command). Bursts and
    /// liveness probes always use `command`.
    fn script(&self) -> Option<Box<dyn Script>> {
        None
    }

    /// A checker for the service's own invariants. Called once for each group of a run. By default there is
    /// none.
    fn auditor(&self) -> Option<Box<dyn Auditor>> {
        None
    }

    /// An empty location for a node's storage. Called once for each node of a run. By default the simulator
    /// uses its own disks. See [`OnStorage`].
    fn place(&self) -> Option<Box<dyn Place>> {
        None
    }

    /// Formats a payload for failure reports. The default shows text as text and anything else in
    /// hexadecimal; [`OfTyped`](super::OfTyped) uses `Debug`.
    fn show(&self, kind: PayloadKind, bytes: &Bytes) -> String {
        let _ = kind;
        readable(bytes)
    }

    /// Makes the simulator run the machine inside a [`Machine`](crate::service::Machine), at this version.
    /// [`OfTyped`](super::OfTyped) does that, and a workload that wraps it must pass this on.
    fn as_service(&self) -> Option<(u32, IntoService<Self::Machine>)> {
        None
    }
}

pub(super) type IntoService<M> = fn(M) -> Box<dyn StateMachine>;

/// The kind of payload that [`Workload::show`] is asked to format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadKind {
    /// A replicated command.
    Command,
    /// The reply to a command.
    Reply,
    /// A read-only query.
    Query,
    /// The answer to a query.
    Answer,
}

const SHOWN_BYTES: usize = 200;

/// Formats bytes as text if they are printable, otherwise in hexadecimal. Long payloads are truncated.
pub(super) fn readable(bytes: &[u8]) -> String {
    let shown = bytes.get(..SHOWN_BYTES).unwrap_or(bytes);
    let is_text =
        |text: &&str| !text.chars().any(|character| character.is_control() && !character.is_whitespace());
    let text = str::from_utf8(shown).ok().filter(is_text);
    let text = text.map_or_else(
        || shown.iter().fold(String::from("0x"), |text, byte| text + &format!("{byte:02x}")),
        |text| format!("{text:?}"),
    );
    if shown.len() == bytes.len() { text } else { format!("{text}... ({} bytes)", bytes.len()) }
}

/// A stateful client. It has one command in flight at a time, and usually sends each to a different node.
pub trait Script {
    /// Generates the next command, like [`Workload::command`].
    fn command(&mut self, random: &mut Random, unique: u64) -> Bytes;

    /// Reports the outcome of the last command. Without a reply, the command may have taken effect or may
    /// still do so.
    fn ended(&mut self, random: &mut Random, reply: Option<&Bytes>);
}

/// Checks a service's invariants by following a group's log.
pub trait Auditor {
    /// A short name, reported as the violated oracle.
    fn name(&self) -> &'static str;

    /// Called once for each applied command, in log order. An error fails the run. The calls end early if a
    /// crash loses the replies to commands that a database already holds.
    fn applied(&mut self, command: &Bytes, reply: &Bytes) -> Result<(), String>;

    /// What the simulator calls. Override it if the check needs the command's slot or id.
    fn applied_entry(&mut self, entry: &ApplyCommand, reply: &Bytes) -> Result<(), String> {
        self.applied(&entry.payload, reply)
    }
}

/// Runs the [default workload](Checking) on your storage. The function returns a new, empty [`Place`], as for
/// the conformance suite.
#[derive(Clone, Copy, Debug)]
pub struct OnStorage<F>(pub F);

impl<P: Place + 'static, F: Fn() -> P + Sync> Workload for OnStorage<F> {
    type Machine = Ledger;

    fn machine(&self) -> Ledger {
        Checking.machine()
    }

    fn command(&self, random: &mut Random, unique: u64) -> Bytes {
        Checking.command(random, unique)
    }

    fn query(&self, random: &mut Random) -> Bytes {
        Checking.query(random)
    }

    fn place(&self) -> Option<Box<dyn Place>> {
        Some(Box::new((self.0)()))
    }
}

/// The default workload: clients set registers and add to counters in a [`Ledger`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Checking;

impl Workload for Checking {
    type Machine = Ledger;

    fn machine(&self) -> Ledger {
        Ledger::default()
    }

    fn command(&self, random: &mut Random, unique: u64) -> Bytes {
        let mut command = BytesMut::new();
        command.put_u8(random.below(2) as u8);
        command.put_u8(random.below(KEYS as u64) as u8);
        command.put_u64_le(unique);
        if random.chance(100) {
            command.put_bytes(0xee, random.index(600));
        }
        command.freeze()
    }

    fn query(&self, random: &mut Random) -> Bytes {
        Bytes::copy_from_slice(&[random.below(KEYS as u64) as u8])
    }
}

const KEYS: usize = 8;

/// Registers and counters, plus a running hash of all applied commands. Two replicas with equal digests have
/// therefore applied the same commands in the same order.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    applied: Slot,
    count: u64,
    hash: u64,
    registers: [u64; KEYS],
    counters: [u64; KEYS],
}

impl Ledger {
    fn one(&mut self, payload: &Bytes) -> Bytes {
        self.count += 1;
        for byte in payload {
            self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        self.hash = self.hash.rotate_left(17) ^ self.count;
        let mut reply = BytesMut::new();
        reply.put_u64_le(self.count);
        if payload.len() >= 10 {
            let value = (&payload[2..10]).get_u64_le();
            let key = usize::from(payload[1]) % KEYS;
            let cell = match payload[0] {
                0 => &mut self.registers[key],
                _ => &mut self.counters[key],
            };
            reply.put_u64_le(*cell);
            *cell = match payload[0] {
                0 => value,
                _ => cell.wrapping_add(value),
            };
        }
        reply.freeze()
    }

    fn encode(&self) -> Bytes {
        let mut state = BytesMut::new();
        for word in [self.count, self.hash].iter().chain(&self.registers).chain(&self.counters) {
            state.put_u64_le(*word);
        }
        state.freeze()
    }
}

struct Frozen(Bytes);

impl SnapshotSource for Frozen {
    fn write_to(self: Box<Self>, to: &mut dyn io::Write) -> io::Result<()> {
        to.write_all(&self.0)
    }
}

impl StateMachine for Ledger {
    fn applied(&self) -> Slot {
        self.applied
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        for command in chosen.commands {
            replies.push(self.one(&command.payload));
        }
        self.applied = chosen.upto;
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        let key = query.first().map_or(0, |key| usize::from(*key) % KEYS);
        let mut reply = BytesMut::new();
        reply.put_u64_le(self.count);
        reply.put_u64_le(self.registers[key]);
        reply.put_u64_le(self.counters[key]);
        reply.freeze()
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(Frozen(self.encode())))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let mut state = Vec::new();
        from.read_to_end(&mut state)
            .map_err(|error| MachineError::new(std::format!("cannot read the snapshot: {error}")))?;
        if state.len() != 8 * (2 + 2 * KEYS) {
            return Err(MachineError::new("the snapshot has the wrong length"));
        }
        let mut rest = &state[..];
        self.applied = upto;
        self.count = rest.get_u64_le();
        self.hash = rest.get_u64_le();
        for cell in self.registers.iter_mut().chain(&mut self.counters) {
            *cell = rest.get_u64_le();
        }
        Ok(())
    }

    fn digest(&self) -> Option<u64> {
        let words = self.registers.iter().chain(&self.counters);
        Some(words.fold(self.hash, |hash, word| hash.rotate_left(5) ^ word))
    }
}
