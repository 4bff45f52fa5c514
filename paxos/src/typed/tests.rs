use std::{string::ToString, vec};

use super::*;
use crate::{
    state_machine::ApplyCommand,
    testing::state_machine::check,
    types::{Ballot, ProposalId},
};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Sum(i64);

impl TypedStateMachine for Sum {
    type Command = i64;
    type Reply = i64;
    type Query = ();
    type Answer = i64;

    fn apply(&mut self, add: i64) -> i64 {
        self.0 = self.0.wrapping_add(add);
        self.0
    }

    fn query(&self, (): ()) -> i64 {
        self.0
    }
}

/// Turns any state type into a service that has no commands.
macro_rules! state_only {
    ($state:ident) => {
        impl TypedStateMachine for $state {
            type Command = ();
            type Reply = ();
            type Query = ();
            type Answer = ();

            fn apply(&mut self, (): ()) {}

            fn query(&self, (): ()) {}

            fn is_same(&self, read_back: &Self) -> bool {
                self == read_back
            }
        }
    };
}

fn run<M: TypedStateMachine>(machine: &mut Typed<M>, payloads: &[Bytes]) -> Result<Vec<Bytes>, MachineError> {
    let first = machine.applied().next();
    let command = |(payload, slot): (&Bytes, u64)| ApplyCommand {
        slot: Slot(slot),
        ballot: Ballot::ZERO,
        id: ProposalId::default(),
        payload: payload.clone(),
    };
    let commands: Vec<_> = payloads.iter().zip(first.0..).map(command).collect();
    let mut replies = Vec::new();
    let upto = Slot(first.0 + commands.len() as u64 - 1);
    machine.apply(Chosen { upto, commands: &commands }, &mut replies).map(|()| replies)
}

/// Takes a snapshot of `state` and restores it over `other`.
fn round_trip<M: TypedStateMachine>(state: M, other: M) -> Result<M, String> {
    let mut bytes = Vec::new();
    let source = Typed::new(state).snapshot().unwrap();
    source.write_to(&mut bytes).map_err(|error| error.to_string())?;
    bytes.extend(b"what follows");
    let mut machine = Typed::new(other);
    let mut from = &bytes[..];
    machine.restore(Slot(1), &mut from).map_err(|error| error.to_string())?;
    assert_eq!(from, b"what follows", "nothing beyond the state is read");
    Ok(machine.state)
}

#[test]
fn a_typed_machine_conforms() {
    let commands: Vec<_> = (0..50_i64).map(|add| encode_command(&add).unwrap()).collect();
    check(|| Typed::new(Sum::default()), &commands, &[encode_query(&()).unwrap()]).unwrap();
}

#[test]
fn a_command_that_is_not_cbor_is_rejected_and_changes_nothing() {
    let mut machine = Typed::new(Sum(5));
    let replies =
        run(&mut machine, &[Bytes::from_static(b"\xff\xff"), encode_command(&1_i64).unwrap()]).unwrap();
    let error = decode_reply::<i64>(&replies[0]);
    assert!(matches!(error, Err(TypedError::Malformed(_))), "{error:?}");
    assert_eq!(decode_reply::<i64>(&replies[1]), Ok(6));
}

#[test]
fn a_command_of_another_version_halts_unless_it_is_skipped() {
    let commands = [encode_command(&1_i64).unwrap(), encode_command(&String::from("multiply by 3")).unwrap()];
    let halted = run(&mut Typed::new(Sum(0)), &commands).unwrap_err().to_string();
    assert!(
        halted.contains("slot 2 holds a command that this version of the service cannot read"),
        "{halted}"
    );
    assert!(halted.contains("Group::skip"), "{halted}");

    let mut machine = Typed::new(Sum(0)).skip_slots([Slot(2)]);
    let replies = run(&mut machine, &commands).unwrap();
    assert!(matches!(decode_reply::<i64>(&replies[1]), Err(TypedError::Malformed(_))));
    assert_eq!(machine.state.0, 1);
}

#[test]
fn a_command_that_does_not_round_trip_is_rejected_before_it_is_proposed() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Ambiguous {
        PayIn { amount: u64 },
        PayOut { amount: u64 },
    }
    #[derive(Serialize, Deserialize)]
    struct Holes {
        #[serde(skip_serializing_if = "String::is_empty")]
        name: String,
    }
    #[derive(Serialize, Deserialize)]
    struct List(Vec<Self>);
    let deep = (0..300).fold(List(Vec::new()), |list, _| List(vec![list]));
    let refused = |result: Result<Bytes, TypedError>, why: &str| {
        let error = result.unwrap_err().to_string();
        assert!(error.contains("cannot be replicated") && error.contains(why), "{error}");
    };
    assert!(encode_command(&Ambiguous::PayIn { amount: 1 }).is_ok());
    refused(encode_command(&Ambiguous::PayOut { amount: 1 }), "changes in a round trip");
    refused(encode_command(&Some(None::<u8>)), "changes in a round trip");
    refused(encode_command(&Some(())), "changes in a round trip");
    refused(encode_command(&Holes { name: String::new() }), "missing field `name`");
    refused(encode_command(&deep), "deeper than 256 levels");
    let map: std::collections::HashMap<u32, bool> = (0..100).map(|key| (key, true)).collect();
    assert!(encode_command(&map).is_ok(), "its order is ignored");
}

#[test]
fn a_reply_that_does_not_round_trip_is_reported_as_lost() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Reply {
        #[serde(skip_serializing_if = "is_zero")]
        sum: i64,
    }
    #[allow(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
    fn is_zero(sum: &i64) -> bool {
        *sum == 0
    }
    assert_eq!(decode_reply(&Outcome::Ok(Reply { sum: 1 }).encode()), Ok(Reply { sum: 1 }));
    let lost = decode_reply::<Reply>(&Outcome::Ok(Reply { sum: 0 }).encode());
    assert!(matches!(&lost, Err(TypedError::Propose(error)) if !error.is_definite()), "{lost:?}");
    let lost = decode_reply::<()>(&Outcome::Ok(Some(Some(None::<u8>))).encode());
    assert!(lost.unwrap_err().to_string().contains("was executed, but its reply is lost"));
    assert_eq!(decode_reply(&Outcome::Ok(Some(())).encode()), Ok(Some(())));
    let foreign = decode_reply::<i64>(b"+OK\r\n");
    assert!(matches!(foreign, Err(TypedError::Malformed(_))), "{foreign:?}");
}

#[test]
fn a_deeply_nested_state_is_saved_and_restored() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Tree {
        below: Vec<Self>,
        name: String,
    }
    impl PartialEq for Tree {
        fn eq(&self, other: &Self) -> bool {
            self.name == other.name && self.below == other.below
        }
    }
    state_only!(Tree);
    let leaf = || Tree { below: Vec::new(), name: "x".repeat(5_000) };
    let tree = |levels| (1..levels).fold(leaf(), |below, _| Tree { below: vec![below], name: String::new() });
    // Each tree level is two CBOR levels: a map and an array.
    assert!(round_trip(tree(2_000), leaf()).unwrap() == tree(2_000));
    let refused = round_trip(tree(2_100), leaf()).err().unwrap();
    assert!(refused.contains("deeper than 4096 levels"), "{refused}");
}

#[test]
fn a_state_that_does_not_round_trip_is_never_saved() {
    #[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
    struct Skips {
        #[serde(skip)]
        seen: u32,
    }
    state_only!(Skips);
    assert!(round_trip(Skips { seen: 0 }, Skips::default()).is_ok());
    let refused = round_trip(Skips { seen: 1 }, Skips::default()).err().unwrap();
    assert!(refused.contains("cannot be read back") && refused.contains("is_same"), "{refused}");

    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    struct Leaves {
        #[serde(skip_serializing_if = "Option::is_some", default)]
        out: Option<u8>,
    }
    impl TypedStateMachine for Leaves {
        type Command = ();
        type Reply = ();
        type Query = ();
        type Answer = ();
        fn apply(&mut self, (): ()) {}
        fn query(&self, (): ()) {}
    }
    let refused = round_trip(Leaves { out: Some(1) }, Leaves { out: None }).err().unwrap();
    assert!(refused.contains("skip_serializing_if"), "{refused}");

    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    #[allow(clippy::option_option, reason = "the subject of the test")]
    struct Nested(Option<Option<u8>>, Option<Option<Option<u8>>>);
    state_only!(Nested);
    assert!(round_trip(Nested(Some(None), None), Nested(None, None)).unwrap().0 == Some(None));
    let refused = round_trip(Nested(None, Some(Some(None))), Nested(None, None)).err().unwrap();
    assert!(refused.contains("Some(Some(None))"), "{refused}");
}

#[test]
fn replicas_can_be_compared_by_their_digests() {
    let mut one = Typed::new(Sum(0));
    let mut other = Typed::new(Sum(0));
    let add = |number: i64| [encode_command(&number).unwrap()];
    run(&mut one, &add(6)).unwrap();
    run(&mut other, &add(5)).unwrap();
    assert_ne!(StateMachine::digest(&one), StateMachine::digest(&other));
    run(&mut one, &add(0)).unwrap();
    run(&mut other, &add(1)).unwrap();
    assert_eq!(StateMachine::digest(&one), StateMachine::digest(&other));
}

#[test]
fn commands_logged_by_release_0_2_0_are_still_decoded() {
    // Release 0.2.0 encoded 1.5 in 32 bits, where ciborium uses 16.
    let logged = b"\x82\xfa\x3f\xc0\x00\x00\x61a";
    assert_eq!(decode_command(logged), Ok((1.5_f32, 'a')));
    assert_eq!(encode_command(&(1.5_f32, 'a')).unwrap(), b"\x82\xf9\x3e\x00\x61a"[..]);
}

#[test]
fn a_snapshot_holds_one_copy_at_a_time_and_a_digest_is_computed_from_one() {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    static LIVE: AtomicUsize = AtomicUsize::new(0);
    static SERIALIZED: AtomicUsize = AtomicUsize::new(0);

    #[derive(serde::Deserialize)]
    #[serde(from = "u8")]
    struct Counted;

    impl From<u8> for Counted {
        fn from(_: u8) -> Self {
            assert!(LIVE.fetch_add(1, SeqCst) < 4, "a third copy, in addition to two of the initial state");
            Self
        }
    }

    impl Clone for Counted {
        fn clone(&self) -> Self {
            0.into()
        }
    }

    impl Drop for Counted {
        fn drop(&mut self) {
            LIVE.fetch_sub(1, SeqCst);
        }
    }

    impl Serialize for Counted {
        fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            SERIALIZED.fetch_add(1, SeqCst);
            to.serialize_u8(0)
        }
    }

    impl TypedStateMachine for Counted {
        type Command = ();
        type Reply = ();
        type Query = ();
        type Answer = ();

        fn apply(&mut self, (): ()) {}

        fn query(&self, (): ()) {}
    }

    let machine = Typed::new(Counted::from(0)).profiled();
    SERIALIZED.store(0, SeqCst);
    let frozen = machine.freeze_digest().unwrap();
    assert_eq!(SERIALIZED.load(SeqCst), 0);
    assert_eq!(frozen.compute(&|| false).ok(), digest(&0_u8));
    machine.snapshot().unwrap().write_to(&mut Vec::new()).unwrap();
    assert_eq!((SERIALIZED.load(SeqCst), LIVE.load(SeqCst)), (3, 2));
}

#[test]
fn is_same_counts_although_it_asks_a_part_that_keeps_the_default() {
    #[derive(Clone, Serialize, serde::Deserialize)]
    struct Whole<const IS_PART: bool> {
        #[serde(skip)]
        forgotten: bool,
    }

    impl TypedStateMachine for Whole<true> {
        type Command = ();
        type Reply = ();
        type Query = ();
        type Answer = ();

        fn apply(&mut self, (): ()) {}

        fn query(&self, (): ()) {}
    }

    impl TypedStateMachine for Whole<false> {
        type Command = ();
        type Reply = ();
        type Query = ();
        type Answer = ();

        fn apply(&mut self, (): ()) {}

        fn query(&self, (): ()) {}

        fn is_same(&self, read_back: &Self) -> bool {
            let part = Whole::<true> { forgotten: false };
            part.is_same(&part) && self.forgotten == read_back.forgotten
        }
    }

    for (initial, later) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut machine = Typed::new(Whole::<false> { forgotten: initial }).profiled();
        machine.state.forgotten = later;
        assert_eq!(machine.snapshot().unwrap().write_to(&mut Vec::new()).is_err(), later);
    }
}

#[test]
fn replies_of_any_size_have_the_encoding_of_their_outcome() {
    for length in 0..300 {
        let outcome = Outcome::Ok(std::vec!["x".repeat(length); 2]);
        assert_eq!(outcome.encode(), codec::encode(&outcome).unwrap());
    }
}
