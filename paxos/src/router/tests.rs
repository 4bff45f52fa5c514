use std::{
    boxed::Box,
    format,
    io::{self, Read, Write},
    string::{String, ToString},
    vec,
    vec::Vec,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{snapshot::CHUNK_BYTES, *};
use crate::{
    state_machine::{ApplyCommand, Chosen, MachineError, SnapshotSource, StateMachine},
    testing::state_machine::{check, check_wrapper},
    types::{Ballot, ProposalId, Slot},
    varint,
};

/// Concatenates its commands. It is not `Persistent`, even if it starts on disk.
#[derive(Clone, Debug, Default)]
struct Text {
    applied: Slot,
    contents: String,
    runs: usize,
}

impl Text {
    fn on_disk(applied: u64, text: &str) -> Self {
        Self { applied: Slot(applied), contents: text.into(), runs: 0 }
    }
}

impl StateMachine for Text {
    fn applied(&self) -> Slot {
        self.applied
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        self.runs += usize::from(!chosen.commands.is_empty());
        for command in chosen.commands {
            if &command.payload[..] == b"fail" {
                return Err(MachineError::new("asked to"));
            }
            self.contents.push_str(&String::from_utf8_lossy(&command.payload));
            replies.push(self.contents.clone().into());
        }
        self.applied = chosen.upto;
        Ok(())
    }

    fn query(&self, _: Bytes) -> Bytes {
        format!("{} in {} runs", self.contents, self.runs).into()
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn Read) -> Result<(), MachineError> {
        self.contents.clear();
        // Strip the newline that `write_to` appends.
        let mut text = String::new();
        from.read_to_string(&mut text).map_err(|error| MachineError::new(error.to_string()))?;
        self.contents = text.trim_end().into();
        self.applied = upto;
        Ok(())
    }
}

impl SnapshotSource for Text {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        writeln!(to, "{}", self.contents)
    }
}

const A: MachineId = MachineId(1);
const B: MachineId = MachineId(300);
const GONE: MachineId = MachineId(7);

fn router() -> Router {
    Router::new().machine(A, Text::default()).machine(B, Text::default())
}

fn command(machine: MachineId, payload: &str) -> Bytes {
    let mut command = Vec::new();
    varint::put(&mut command, machine.0.into());
    command.extend_from_slice(payload.as_bytes());
    command.into()
}

/// Applies the commands as one run, each in its own slot.
fn run(router: &mut Router, commands: &[(MachineId, &str)]) -> Result<Vec<Bytes>, MachineError> {
    let first = router.applied().next();
    let commands: Vec<ApplyCommand> = (first.0..)
        .zip(commands)
        .map(|(slot, (machine, payload))| ApplyCommand {
            slot: Slot(slot),
            ballot: Ballot::ZERO,
            id: ProposalId::default(),
            payload: command(*machine, payload),
        })
        .collect();
    let mut replies = vec![Bytes::new()];
    let chosen = Chosen { upto: commands.last().map_or(first, |last| last.slot), commands: &commands };
    router.apply(chosen, &mut replies)?;
    replies.remove(0);
    Ok(replies)
}

fn ask(router: &Router, machine: MachineId) -> String {
    let routes = router.routes();
    let answer = routes.reply(&router.query(command(machine, ""))).unwrap();
    String::from_utf8_lossy(&answer).into()
}

fn snapshot(router: &Router) -> Vec<u8> {
    let mut bytes = Vec::new();
    router.snapshot().unwrap().write_to(&mut bytes).unwrap();
    bytes
}

#[test]
fn each_machine_gets_its_commands_as_one_run_and_each_command_its_reply() {
    let mut router = router();
    let routes = router.routes();
    let replies = run(&mut router, &[(A, "a"), (B, "x"), (A, "b"), (B, "y")]).unwrap();
    let replies: Vec<_> = replies.iter().map(|reply| routes.reply(reply).unwrap()).collect();
    assert_eq!(replies, ["a", "x", "ab", "xy"]);
    assert_eq!(ask(&router, A), "ab in 1 runs");
    assert_eq!(ask(&router, B), "xy in 1 runs");
}

#[test]
fn a_command_for_an_unknown_machine_is_skipped_with_an_answer_and_an_alarm() {
    let mut router = router();
    let routes = router.routes();
    assert!(matches!(
        routes.command(GONE, b"a"),
        Err(RouterError::UnknownMachine(GONE, known)) if known == "1, 300"
    ));
    let replies = run(&mut router, &[(A, "a"), (GONE, "b"), (A, "c")]).unwrap();
    assert_eq!(routes.reply(&replies[2]).unwrap(), "ac");
    assert!(matches!(routes.reply(&replies[1]), Err(RouterError::UnknownMachine(GONE, _))));
    assert_eq!(routes.skipped(), 1);
    let answer = router.query(command(GONE, ""));
    assert!(matches!(routes.reply(&answer), Err(RouterError::UnknownMachine(GONE, _))));
}

#[test]
fn an_error_in_one_machine_fails_the_router_and_names_the_machine() {
    let error = run(&mut router(), &[(A, "a"), (B, "fail")]).unwrap_err();
    assert_eq!(error.text(), "machine 300: asked to");
}

#[test]
fn a_router_conforms() {
    // The typed machine gets only small CBOR integers, since other well-formed values would halt it.
    let commands: Vec<Bytes> = (0..60_u8)
        .map(|number| match number % 3 {
            0 => command(A, &number.to_string()),
            1 => command(B, &number.to_string()),
            _ => command(GONE, &char::from(number % 24).to_string()),
        })
        .collect();
    // Run boundaries vary, so the query goes to the machine whose answer does not count runs.
    let new = || {
        let typed = crate::typed::Typed::new(Sum::default());
        router().machine(GONE, typed)
    };
    let queries = [command(GONE, "\u{0}")];
    check(new, &commands, &queries).unwrap();
    check(Router::new, &commands, &queries).unwrap();
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Sum(u64);

impl crate::typed::TypedStateMachine for Sum {
    type Command = u8;
    type Reply = u64;
    type Query = u8;
    type Answer = u64;

    fn apply(&mut self, add: u8) -> u64 {
        self.0 += u64::from(add);
        self.0
    }

    fn query(&self, _: u8) -> u64 {
        self.0
    }
}

#[test]
fn a_snapshot_of_other_machines_is_refused_unless_they_were_added_or_retired() {
    let mut origin = router();
    run(&mut origin, &[(A, "a"), (B, "x")]).unwrap();
    let bytes = snapshot(&origin);
    let a = || Router::new().machine(A, Text::default());

    let refused =
        |mut router: Router, bytes: &[u8]| router.restore(Slot(2), &mut &bytes[..]).unwrap_err().why;
    assert!(refused(a(), &bytes).contains("holds machine 300"));
    assert!(refused(router().machine(GONE, Text::default()), &bytes).contains("lacks machine 7"));
    assert!(refused(router(), b"another snapshot").contains("not written by a router"));
    for cut in 0..bytes.len() {
        refused(router(), &bytes[..cut]);
    }

    let mut upgraded = router().added_machine(GONE, Text::default());
    run(&mut upgraded, &[(GONE, "skipped elsewhere")]).unwrap();
    upgraded.restore(Slot(2), &mut &bytes[..]).unwrap();
    assert_eq!(ask(&upgraded, B), "x in 0 runs");
    assert_eq!(ask(&upgraded, GONE), " in 1 runs", "the added machine is reset to empty");
    assert_eq!(run(&mut upgraded, &[(GONE, "new")]).unwrap()[0], "\0new");

    let mut without = a().retired(B);
    without.restore(Slot(2), &mut &bytes[..]).unwrap();
    assert_eq!(run(&mut without, &[(A, "b")]).unwrap()[0], "\0ab");
}

#[test]
fn parts_larger_than_a_chunk_round_trip() {
    let mut origin = router();
    let long = "long ".repeat(CHUNK_BYTES);
    run(&mut origin, &[(A, &long), (B, "x")]).unwrap();
    let mut copy = router();
    copy.restore(Slot(2), &mut &snapshot(&origin)[..]).unwrap();
    assert_eq!(ask(&copy, A), format!("{} in 0 runs", long.trim_end()));
    assert_eq!(ask(&copy, B), "x in 0 runs");
}

#[test]
fn a_machine_on_disk_is_not_given_commands_that_it_has_already_applied() {
    let mut router = Router::new().machine(A, Text::on_disk(2, "ab")).machine(B, Text::default());
    assert_eq!(router.applied(), Slot::ZERO);
    run(&mut router, &[(A, "a"), (A, "b"), (A, "c"), (B, "x")]).unwrap();
    assert_eq!(ask(&router, A), "abc in 1 runs");
    assert_eq!(ask(&router, B), "x in 1 runs");
}

#[test]
fn there_is_no_snapshot_while_a_machine_on_disk_is_ahead_of_the_others() {
    let mut router = Router::new().machine(A, Text::on_disk(3, "abc")).machine(B, Text::default());
    run(&mut router, &[(A, "a"), (B, "x")]).unwrap();
    assert_eq!((router.applied(), router.reaches()), (Slot(2), Slot(3)));
    let refused = router.snapshot().map(drop).unwrap_err().why;
    assert!(refused.contains("is at slot 3"), "{refused}");

    run(&mut router, &[(A, "c")]).unwrap();
    assert_eq!(router.reaches(), router.applied());
    let mut copy = Router::new().machine(A, Text::on_disk(0, "")).machine(B, Text::default());
    copy.restore(Slot(3), &mut &snapshot(&router)[..]).unwrap();
    assert_eq!(run(&mut copy, &[(A, "d")]).unwrap()[0], "\0abcd");
}

#[test]
#[should_panic(expected = "two machines have the id 1")]
fn an_id_belongs_to_one_machine() {
    let _ = router().machine(A, Text::default());
}

#[test]
fn a_router_keeps_every_capability_of_its_machines() {
    let id = MachineId(7);
    let request = Router::new().machine(id, Text::default()).routes().command(id, b"request").unwrap();
    assert_eq!(check_wrapper(|machine| Router::new().machine(id, machine), &request, &request), Ok(()));
}
