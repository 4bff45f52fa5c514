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

/// A service that holds what it is told, for a state of any kind.
macro_rules! holds {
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

/// Saves the state and reads it into another machine.
fn there_and_back<M: TypedStateMachine>(state: M, other: M) -> Result<M, String> {
    let mut bytes = Vec::new();
    let source = Typed::new(state).snapshot().unwrap();
    source.write_to(&mut bytes).map_err(|error| error.to_string())?;
    bytes.extend(b"what follows");
    let (mut machine, mut from) = (Typed::new(other), &bytes[..]);
    machine.restore(Slot(1), &mut from).map_err(|error| error.to_string())?;
    assert_eq!(from, b"what follows", "nothing behind the state is read");
    Ok(machine.state)
}

#[test]
fn a_typed_machine_conforms() {
    let commands: Vec<_> = (0..50_i64).map(|add| encode_command(&add).unwrap()).collect();
    check(|| Typed::new(Sum::default()), &commands, &[encode_query(&()).unwrap()]).unwrap();
}

#[test]
fn garbage_changes_nothing_and_says_so() {
    let mut machine = Typed::new(Sum(5));
    let replies =
        run(&mut machine, &[Bytes::from_static(b"\xff\xff"), encode_command(&1_i64).unwrap()]).unwrap();
    let told = decode_reply::<i64>(&replies[0]);
    assert!(matches!(told, Err(TypedError::Malformed(_))), "{told:?}");
    assert_eq!(decode_reply::<i64>(&replies[1]), Ok(6));
}

#[test]
fn a_command_of_another_version_halts_unless_all_nodes_pass_it_over() {
    let commands = [encode_command(&1_i64).unwrap(), encode_command(&String::from("multiply by 3")).unwrap()];
    let halted = run(&mut Typed::new(Sum(0)), &commands).unwrap_err().to_string();
    assert!(
        halted.contains("slot 2 holds a command that this version of the service cannot read"),
        "{halted}"
    );
    assert!(halted.contains("pass_over([Slot(2)])"), "{halted}");

    let mut machine = Typed::new(Sum(0)).pass_over([Slot(2)]);
    let replies = run(&mut machine, &commands).unwrap();
    assert!(matches!(decode_reply::<i64>(&replies[1]), Err(TypedError::Malformed(_))));
    assert_eq!(machine.state.0, 1);
}

#[test]
fn what_would_not_come_back_is_refused_before_it_is_proposed() {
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
        let told = result.unwrap_err().to_string();
        assert!(told.contains("cannot be replicated") && told.contains(why), "{told}");
    };
    assert!(encode_command(&Ambiguous::PayIn { amount: 1 }).is_ok());
    refused(encode_command(&Ambiguous::PayOut { amount: 1 }), "comes back as another one");
    refused(encode_command(&Some(None::<u8>)), "comes back as another one");
    refused(encode_command(&Some(())), "comes back as another one");
    refused(encode_command(&Holes { name: String::new() }), "missing field `name`");
    refused(encode_command(&deep), "deeper than 256 levels");
    let map: std::collections::HashMap<u32, bool> = (0..100).map(|key| (key, true)).collect();
    assert!(encode_command(&map).is_ok(), "its order does not count");
}

#[test]
fn a_reply_that_does_not_come_back_is_lost_and_the_command_counts() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Reply {
        #[serde(skip_serializing_if = "is_zero")]
        sum: i64,
    }
    #[allow(clippy::trivially_copy_pass_by_ref, reason = "as serde wants it")]
    fn is_zero(sum: &i64) -> bool {
        *sum == 0
    }
    assert_eq!(decode_reply(&Said::Ok(Reply { sum: 1 }).encode()), Ok(Reply { sum: 1 }));
    let lost = decode_reply::<Reply>(&Said::Ok(Reply { sum: 0 }).encode());
    assert!(matches!(&lost, Err(TypedError::Propose(error)) if !error.is_definite()), "{lost:?}");
    let lost = decode_reply::<()>(&Said::Ok(Some(Some(None::<u8>))).encode());
    assert!(lost.unwrap_err().to_string().contains("has happened, but its reply is lost"));
    assert_eq!(decode_reply(&Said::Ok(Some(())).encode()), Ok(Some(())));
    let foreign = decode_reply::<i64>(b"+OK\r\n");
    assert!(matches!(foreign, Err(TypedError::Malformed(_))), "{foreign:?}");
}

#[test]
fn a_state_that_is_nested_deep_is_saved_and_restored() {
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
    holds!(Tree);
    let leaf = || Tree { below: Vec::new(), name: "x".repeat(5_000) };
    let tree = |levels| (1..levels).fold(leaf(), |below, _| Tree { below: vec![below], name: String::new() });
    // A tree of so many levels is twice as deep: each holds an array.
    assert!(there_and_back(tree(2_000), leaf()).unwrap() == tree(2_000));
    let refused = there_and_back(tree(2_100), leaf()).err().unwrap();
    assert!(refused.contains("deeper than 4096 levels"), "{refused}");
}

#[test]
fn a_state_that_does_not_come_back_is_never_saved() {
    #[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
    struct Skips {
        #[serde(skip)]
        seen: u32,
    }
    holds!(Skips);
    assert!(there_and_back(Skips { seen: 0 }, Skips::default()).is_ok());
    let refused = there_and_back(Skips { seen: 1 }, Skips::default()).err().unwrap();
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
    let refused = there_and_back(Leaves { out: Some(1) }, Leaves { out: None }).err().unwrap();
    assert!(refused.contains("skip_serializing_if"), "{refused}");

    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    #[allow(clippy::option_option, reason = "what this is about")]
    struct Nested(Option<Option<u8>>, Option<Option<Option<u8>>>);
    holds!(Nested);
    assert!(there_and_back(Nested(Some(None), None), Nested(None, None)).unwrap().0 == Some(None));
    let refused = there_and_back(Nested(None, Some(Some(None))), Nested(None, None)).err().unwrap();
    assert!(refused.contains("Some(Some(None))"), "{refused}");
}

#[test]
fn replicas_can_be_compared_by_their_digests() {
    let (mut one, mut other) = (Typed::new(Sum(0)), Typed::new(Sum(0)));
    let add = |number: i64| [encode_command(&number).unwrap()];
    run(&mut one, &add(6)).unwrap();
    run(&mut other, &add(5)).unwrap();
    assert_ne!(StateMachine::digest(&one), StateMachine::digest(&other));
    run(&mut one, &add(0)).unwrap();
    run(&mut other, &add(1)).unwrap();
    assert_eq!(StateMachine::digest(&one), StateMachine::digest(&other));
}
