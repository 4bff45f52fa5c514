use std::{
    boxed::Box,
    time::{Duration, SystemTime, UNIX_EPOCH},
    vec,
    vec::Vec,
};

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::{
    Machine,
    format::{self, Uptime, stamp},
    idempotency::IdempotencyKey,
    pack::{PACKING, Pack},
    pipelines::wire::{Header, Kind},
    set_time_back_to,
};
use crate::{
    recovery::poison::scope,
    service::{Context, now, seed},
    sessions::{Answer, Call, Command, Sessions, answers},
    state_machine::{ApplyCommand, Chosen, MachineError, StateMachine},
    testing::state_machine::{check, check_wrapper},
    typed::{Typed, TypedStateMachine, decode_reply, encode_command, encode_query},
    types::{Ballot, Incarnation, NodeId, ProposalId, Slot},
};

/// Records the context of each command.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Diary<const VERSION: u32>(Vec<Option<(u64, u64)>>);

impl<const VERSION: u32> TypedStateMachine for Diary<VERSION> {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = Vec<Option<(u64, u64)>>;

    const VERSION: u32 = VERSION;

    fn apply(&mut self, (): ()) {
        let millis = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
        self.0.push(Context::current().map(|context| (millis(context.time), context.seed)));
    }

    fn query(&self, (): ()) -> Self::Answer {
        self.0.clone()
    }
}

struct HandWritten(Box<dyn StateMachine>);

impl StateMachine for HandWritten {
    crate::forward_state_machine!(self.0);
}

impl crate::typed::Service for HandWritten {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();
}

fn machine<const VERSION: u32>() -> Machine<Diary<VERSION>> {
    Machine::new(Diary::default())
}

/// The machine of a node that runs no `Replica`.
fn sessions() -> Sessions<Typed<Diary<1>>> {
    Sessions::new(Typed::new(Diary::default()))
}

fn bare() -> Bytes {
    Command::Bare(encode_command(&()).unwrap()).encode()
}

fn raise(version: u32) -> Bytes {
    format::raise(version, 5)
}

fn command(slot: Slot, sequence: u64, payload: &Bytes) -> ApplyCommand {
    let id = ProposalId { node: NodeId(1), incarnation: Incarnation(slot.0), sequence };
    ApplyCommand { slot, ballot: Ballot::ZERO, id, payload: payload.clone() }
}

/// Applies the commands as the next slot.
fn apply(machine: &mut impl StateMachine, commands: &[Bytes]) -> Result<Vec<Bytes>, MachineError> {
    let upto = machine.applied().next();
    let mut replies = Vec::new();
    let commands: Vec<_> =
        (0..).zip(commands).map(|(index, payload)| command(upto, index, payload)).collect();
    machine.apply(Chosen { upto, commands: &commands }, &mut replies).map(|()| replies)
}

fn diary(machine: &impl StateMachine) -> Vec<Option<(u64, u64)>> {
    decode_reply(&machine.query(encode_query(&()).unwrap())).unwrap()
}

fn snapshot(machine: &impl StateMachine) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot().unwrap().write_to(&mut bytes).unwrap();
    bytes
}

/// Opens a session, and returns its first call.
fn first_call(machine: &mut impl StateMachine) -> Bytes {
    let opened = apply(machine, &[Command::Open { ttl_ms: 1_000, stamp_ms: 0 }.encode()]).unwrap();
    let Some(Answer::Opened(session)) = Answer::decode(&opened[0]) else { panic!("{opened:?}") };
    Call { session, sequence: 1, acked: 0, stamp_ms: 0 }.encode(&encode_command(&()).unwrap())
}

#[test]
fn it_is_a_state_machine_that_keeps_every_capability_of_the_one_inside() {
    let raised = || {
        let mut machine = machine::<2>();
        machine.untyped.state.version = 1;
        machine
    };
    let commands = (0..40).flat_map(|n| [stamp(n * 37 % 101, n, &bare()), bare(), raise(1 + n as u32 / 30)]);
    check(raised, &commands.collect::<Vec<_>>(), &[encode_query(&()).unwrap()]).unwrap();
    check_wrapper(|inner| Machine::from(Sessions::new(HandWritten(Box::new(inner)))), &bare(), b"query")
        .unwrap();
}

#[test]
fn each_command_gets_its_own_seed_and_a_time_that_never_decreases() {
    let mut machine = machine::<1>();
    let call = first_call(&mut machine);
    let [first, retry] = [stamp(20, 1, &call), stamp(30, 2, &call)];
    apply(&mut machine, &[bare(), raise(1), first, retry, stamp(10, 3, &bare()), bare()]).unwrap();
    let diary = diary(&machine);
    assert_eq!(diary[..3], [None, Some((20, 1)), Some((30, 3))]);
    assert!(
        matches!(diary[3..], [Some((30, 4..))]),
        "a command without a stamp has a context too: {diary:?}"
    );
    assert_eq!(Context::current(), None);
}

#[test]
fn an_absurd_time_is_limited() {
    let mut machine = machine::<1>();
    apply(&mut machine, &[raise(1), stamp(u64::MAX, 0, &bare())]).unwrap();
    assert_eq!(diary(&machine), [Some((253_402_300_799_999, 0))]);
}

#[test]
fn until_the_first_raise_it_is_interchangeable_with_its_sessions() {
    let mut old = sessions();
    let mut new = machine::<1>();
    let commands = [first_call(&mut old), first_call(&mut new), bare()];
    assert_eq!(apply(&mut old, &commands), apply(&mut new, &commands));
    assert_eq!((snapshot(&old), old.digest()), (snapshot(&new), new.digest()));

    apply(&mut new, &[raise(1)]).unwrap();
    assert!(apply(&mut old, &[raise(1)]).unwrap_err().text().contains("start a version that can"));
    assert!(sessions().restore(new.applied(), &mut &snapshot(&new)[..]).is_err());
}

/// A database that is ahead of its checkpoint replays the raise without executing it.
#[test]
fn a_node_that_has_missed_the_raise_halts_at_the_next_command() {
    let mut old = sessions();
    let mut upgraded = machine::<1>();
    let call = stamp(1, 1, &first_call(&mut old));
    upgraded.restore(old.applied(), &mut &snapshot(&old)[..]).unwrap();
    let commands = [call];
    assert!(apply(&mut old, &commands).unwrap_err().text().contains("start a version that can"));
    assert!(apply(&mut upgraded, &commands).unwrap_err().text().contains("rebuild the node"));
}

#[test]
fn an_older_version_halts_at_the_raise_and_rejects_later_snapshots() {
    let mut new = machine::<2>();
    apply(&mut new, &[raise(2)]).unwrap();
    let by_log = apply(&mut machine::<1>(), &[raise(2)]).unwrap_err();
    let by_snapshot = machine::<1>().restore(Slot(1), &mut &snapshot(&new)[..]).unwrap_err();
    assert_eq!(by_log, by_snapshot);
    assert!(by_log.text().contains("version 2 of the service, and this node runs version 1"), "{by_log}");
}

#[test]
fn the_log_of_a_service_without_sessions_is_not_silently_dropped() {
    let mut machine = machine::<1>();
    let foreign = encode_command(&()).unwrap();
    assert!(
        apply(&mut machine, std::slice::from_ref(&foreign)).unwrap_err().text().contains("without a session")
    );
    assert_eq!(apply(&mut machine, &[raise(1), foreign]).unwrap()[1], Answer::Malformed.encode());
}

#[test]
fn the_retry_of_a_skipped_command_is_refused_also_after_a_snapshot() {
    let mut machine = machine::<1>();
    let call = first_call(&mut machine);
    apply(&mut machine, &[raise(1)]).unwrap();
    let skipped = vec![command(Slot(3), 0, &stamp(1, 1, &call))];
    scope::with_skipped(skipped, || apply(&mut machine, &[])).unwrap();
    for _ in 0..2 {
        assert!(Answer::is_skipped(&apply(&mut machine, &[stamp(2, 2, &call)]).unwrap()[0]));
        machine.restore(machine.applied(), &mut &snapshot(&machine)[..]).unwrap();
    }
    assert_eq!(diary(&machine), []);
}

/// Replies with the context of each command, and has a feed.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Contexts;

impl TypedStateMachine for Contexts {
    type Command = u8;
    type Reply = (u8, u64, u64);
    type Query = ();
    type Answer = ();

    const FEED_BYTES: usize = 1 << 20;

    fn apply(&mut self, command: u8) -> Self::Reply {
        (command, seed(), crate::service::fencing_token())
    }

    fn query(&self, (): ()) {}
}

fn pack(first: Call, payloads: &[Bytes]) -> Bytes {
    let mut bytes = BytesMut::new();
    Pack { first, time_ms: 7, seed: 9 }.put(payloads.iter().map(|payload| &**payload), &mut bytes);
    bytes.freeze()
}

#[test]
fn a_pack_has_the_answers_and_the_effect_of_its_calls() {
    let [mut packed, mut unpacked] = [(); 2].map(|()| Machine::new(Contexts));
    let call = first_call(&mut packed);
    first_call(&mut unpacked);
    assert_eq!(apply(&mut packed, &[raise(1)]), apply(&mut unpacked, &[raise(1)]));
    let Some(Command::Call(first, _)) = Command::decode(&call) else { panic!("{call:?}") };
    let keyed = |command| IdempotencyKey::new("key").unwrap().prepend_to(&[command], command.into());
    let piped = |number, kind| Header { pipeline: 1, name: 0, number, kind }.encode(&[4]);
    let payloads = [
        Bytes::from_static(&[1]),
        keyed(2),
        piped(1, Kind::First),
        keyed(2),
        keyed(3),
        piped(3, Kind::Next),
        Bytes::from_static(&[5]),
        Bytes::from_static(&[6]),
    ];
    // The second pack repeats some calls of the first, and the third belongs to no session.
    let unknown = Call { session: crate::sessions::SessionId(0), ..first };
    for (first, count) in [(first, 8), (Call { sequence: 5, ..first }, 8), (unknown, 2)] {
        let upto = packed.applied().next();
        let whole = [command(upto, 3, &pack(first, &payloads[..count]))];
        let calls = PACKING.unpack(whole.clone());
        let [mut of_pack, mut of_calls] = [vec![], vec![]];
        packed.apply(Chosen { upto, commands: &whole }, &mut of_pack).unwrap();
        unpacked.apply(Chosen { upto, commands: &calls }, &mut of_calls).unwrap();
        assert_eq!((of_pack.len(), of_calls.len()), (1, count));
        assert_eq!(answers::split(&of_pack[0]).collect::<Vec<_>>(), of_calls);
        assert_eq!((snapshot(&packed), packed.digest()), (snapshot(&unpacked), unpacked.digest()));
        assert!(calls.is_sorted_by(|one, next| one.id < next.id));
    }
}

#[test]
fn each_call_of_a_pack_has_its_own_seed() {
    let mut machine = machine::<1>();
    let Some(Command::Call(first, unit)) = Command::decode(&first_call(&mut machine)) else { panic!() };
    apply(&mut machine, &[raise(1), pack(first, &[unit.clone(), unit])]).unwrap();
    assert_eq!(diary(&machine), [Some((7, 0xaeaf_52fe_be70_6064)), Some((7, 0xc02d_8a5e_87af_ea62))]);
}

#[test]
fn a_truncated_pack_executes_only_its_complete_calls() {
    let Some(Command::Call(first, unit)) = Command::decode(&first_call(&mut machine::<1>())) else {
        panic!()
    };
    let whole = pack(first, &[unit.clone(), unit]);
    let executed = (0..=whole.len()).filter_map(|length| {
        let mut machine = machine::<1>();
        first_call(&mut machine);
        apply(&mut machine, &[raise(1), whole.slice(..length)]).ok()?;
        Some(diary(&machine).len())
    });
    let mut executed: Vec<_> = executed.collect();
    executed.dedup();
    assert_eq!(executed, [0, 1, 2]);
}

#[test]
fn a_truncated_snapshot_is_an_error() {
    let mut raised = machine::<1>();
    apply(&mut raised, &[raise(1)]).unwrap();
    let bytes = snapshot(&raised);
    for length in 0..bytes.len() {
        assert!(machine::<1>().restore(Slot(1), &mut &bytes[..length]).is_err(), "{length}");
    }
}

#[test]
fn the_stored_forms_are_stable() {
    assert_eq!(stamp(1, 2, &bare())[..], *b"\x03\x84\xf2\x1b\0\0\0\0\0\0\0\x01\x1b\0\0\0\0\0\0\0\x02\xf6");
    assert_eq!(raise(2)[..], *b"\x03\x83\xf1\x1a\0\0\0\x02\x1b\0\0\0\0\0\0\0\x05");
    let first = Call { session: crate::sessions::SessionId(1), sequence: 3, acked: 2, stamp_ms: 4 };
    assert_eq!(
        pack(first, &["a".into(), "bc".into()])[..],
        *b"\x03\x83\xf1\x1a\xff\xff\xff\xff\x1b\0\0\0\0\0\0\0\x07P\0\x02\0\0\0\0\0\0\0\x09\
           \0\x01\0\0\0\0\0\0\0\x03\x01\x04\0\0\0\0\0\0\0\x01a\x02bc\0\0\0\0\0\0\0\0\0\0\0\0"
    );
    let mut machine = machine::<2>();
    apply(&mut machine, &[raise(2)]).unwrap();
    assert_eq!(snapshot(&machine)[..16], *b"PSVF\x02\0\0\0\x05\0\0\0\0\0\0\0");
}

#[test]
fn a_replica_with_a_snapshot_of_0_2_3_has_the_same_tokens_from_the_next_version_on() {
    for clock_ms in [1, 5, 9] {
        let mut replayed = machine::<2>();
        let mut loaded = machine::<2>();
        apply(&mut replayed, &[raise(1), bare(), bare()]).unwrap();
        let new = snapshot(&replayed);
        let sessions = new.windows(4).position(|bytes| bytes == b"PSES").unwrap();
        let old = [b"PSVC\x01\0\0\0\x05\0\0\0\0\0\0\0", &new[sessions..]].concat();
        loaded.restore(replayed.applied(), &mut &old[..]).unwrap();
        assert_eq!(loaded.digest(), replayed.digest());

        let next = [format::raise(2, loaded.untyped.published.state().time_of_raise(clock_ms))];
        assert_eq!(apply(&mut loaded, &next), apply(&mut replayed, &next));
        assert_eq!(snapshot(&loaded), snapshot(&replayed));
    }
}

#[test]
fn an_outage_counts_once_and_from_when_it_began() {
    let mut machine = machine::<1>();
    let record = |uptime, time_ms| format::raise_after(uptime, 1, time_ms);
    for (entry, downtime_ms) in [
        (format::raise(1, 100), 0),
        (record(Uptime::AtLeast(190), 200), 10),
        (record(Uptime::AtLeast(190), 200), 10),
        (stamp(300, 0, &bare()), 10),
        (format::raise(1, 320), 30),
        (stamp(400, 0, &bare()), 30),
        (record(Uptime::Exactly(300), 400), 100),
        (record(Uptime::Exactly(u64::MAX), 500), 100),
    ] {
        apply(&mut machine, &[entry]).unwrap();
        machine.restore(machine.applied(), &mut &snapshot(&machine)[..]).unwrap();
        assert_eq!(machine.untyped.published.state().stamp(0).downtime_ms, downtime_ms);
    }
}

#[test]
fn a_new_version_gives_all_replicas_the_same_downtime() {
    for counted_from in [5, 100] {
        let mut machine = machine::<2>();
        let outage = format::raise_after(Uptime::AtLeast(counted_from), 1, 100);
        apply(&mut machine, &[raise(1), outage, format::raise_after(Uptime::Exactly(150), 2, 200)]).unwrap();
        assert_eq!(machine.untyped.published.state().stamp(0).downtime_ms, 50);
    }
}

#[test]
fn a_time_that_was_set_back_stays_there_while_the_tokens_rise() {
    let mut machine = machine::<2>();
    apply(&mut machine, &[format::raise(1, 9_000_000)]).unwrap();
    let before = machine.untyped.published.state().stamp(0);
    set_time_back_to(&mut machine, 100);
    let next = format::raise(2, machine.untyped.published.state().time_of_raise(200));
    apply(&mut machine, &[next]).unwrap();
    let after = machine.untyped.published.state().stamp(0);
    assert_eq!((after.time_ms, after.token), (200, before.token + 1));
}

/// Holds the command that is due, which is also the version that it needs.
#[derive(Clone, Serialize, Deserialize)]
struct Alarm(Option<u32>);

impl TypedStateMachine for Alarm {
    type Command = u32;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn version_of(command: &u32) -> u32 {
        *command
    }

    fn timer(&self) -> Option<(SystemTime, u32)> {
        Some((UNIX_EPOCH, self.0?))
    }

    fn apply(&mut self, _: u32) {}

    fn query(&self, (): ()) {}
}

#[test]
fn the_timer_entry_of_0_2_4_is_executed_if_it_is_due_and_halts_a_release_that_cannot_know() {
    for (due, is_executed) in
        [(Some(1), Some(true)), (Some(0), Some(false)), (None, Some(false)), (Some(2), None)]
    {
        let replies = apply(&mut Machine::new(Alarm(due)), &[raise(1), stamp(9, 0, b"\x03\x82\xf3\x01")]);
        assert_eq!(
            replies.ok().map(|replies| decode_reply::<()>(&replies[1][1..]).is_ok()),
            is_executed,
            "{due:?}"
        );
    }
}

#[test]
fn a_unit_test_can_supply_the_context() {
    let time = UNIX_EPOCH + Duration::from_secs(7);
    assert_eq!(Context::new(time, 9).scope(|| (now(), seed())), (time, 9));
}
