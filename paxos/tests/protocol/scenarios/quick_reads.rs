//! For a read, a leader confirms its leadership with the fastest voters. These tests drive a single replica,
//! because they need to control time to the millisecond.

use std::time::Duration;

use paxos::{
    Ballot, ChosenMembership, ClusterId, GroupId, HardState, Identity, Incarnation, Member, Membership,
    NodeId, Slot, StorageId, Time,
    core::{
        Config, HeartbeatState, IncarnationState, Input, LogHash, Message, Output, Replica, Reported, Start,
        Token,
    },
};

const BALLOT: Ballot = Ballot { round: 1, node: NodeId(1) };

/// The replica's outputs for `input` at time `millis`. Writes are durable immediately.
fn outputs(replica: &mut Replica, millis: u64, input: Input) -> Vec<Output> {
    let now = Time::at(Duration::from_millis(60_000 + millis));
    replica.step(now, input);
    let mut outputs = Vec::new();
    while let Some(output) = replica.poll() {
        if let Output::Persist { id, .. } = output {
            replica.step(now, Input::Persisted(id));
        }
        outputs.push(output);
    }
    outputs
}

fn hear(replica: &mut Replica, millis: u64, node: u64, message: Message) -> Vec<Output> {
    let from = NodeId(node);
    let storage = StorageId(node);
    outputs(replica, millis, Input::Message { from, storage, message })
}

/// Node 1 of three, just elected with node 2's promise.
fn leader() -> Replica {
    let members = (1..=3).map(|node| Member::voter(NodeId(node), ""));
    let start = Start {
        group: GroupId(1),
        identity: Identity { cluster: ClusterId(1), node: NodeId(1), storage: StorageId(1) },
        incarnation: Incarnation(1),
        seed: 1,
        membership: ChosenMembership::first(Membership::new(members)),
        hard_state: HardState::default(),
        trimmed: Slot::ZERO,
        tail: vec![],
        damaged: vec![],
        snapshot: None,
    };
    let mut replica =
        Replica::new(Config { pin_storages: false, ..Config::default() }, start, Time::default());
    outputs(&mut replica, 0, Input::Tick);
    let yes =
        Message::CanvassReply { ballot: BALLOT, granted: true, highest: Ballot::ZERO, chosen: Slot::ZERO };
    hear(&mut replica, 0, 2, yes);
    let reported = Reported { first: Slot(1), last: Slot::MAX, entries: vec![], damaged: vec![] };
    hear(&mut replica, 0, 2, Message::Promise { ballot: BALLOT, chosen: Slot::ZERO, reported });
    replica
}

/// The round and recipients of the heartbeat in `outputs`.
fn asked(outputs: &[Output]) -> Option<(u64, Vec<NodeId>)> {
    outputs.iter().find_map(|output| match output {
        Output::Send { to, message: Message::Heartbeat { round, .. } } => Some((*round, to.to_vec())),
        _ => None,
    })
}

/// Delivers `node`'s reply to the heartbeat `round`. The node has every entry.
fn answer(replica: &mut Replica, millis: u64, node: u64, round: u64) -> Vec<Output> {
    let pulse = HeartbeatState {
        round,
        received: Slot(1),
        accepted: Slot(1),
        chosen: Slot(1),
        ready: true,
        leased: false,
        checkpoint: LogHash::default(),
        life: IncarnationState::default(),
    };
    hear(replica, millis, node, Message::HeartbeatReply { ballot: BALLOT, pulse })
}

#[test]
fn a_read_asks_the_fastest_voter_and_falls_back_to_the_others() {
    let mut replica = leader();
    answer(&mut replica, 3, 3, 1);
    answer(&mut replica, 7, 2, 1);

    let read = Input::Read { token: Token(1) };
    let (round, quickest) = asked(&outputs(&mut replica, 10, read)).expect("a round for the read");
    assert_eq!(quickest, [NodeId(3)], "node 3 took 3 ms, node 2 took 7 ms");
    assert_eq!(replica.deadline(), Some(Time::at(Duration::from_millis(60_020))));
    let (_, everybody) =
        asked(&outputs(&mut replica, 20, Input::Tick)).expect("a retry, because no reply arrived");
    assert_eq!(everybody, [NodeId(2), NodeId(3)]);
    let answered = answer(&mut replica, 21, 2, round + 1);
    assert!(answered.iter().any(|output| matches!(output, Output::ReadReady { token: Token(1), .. })));

    let read = Input::Read { token: Token(2) };
    let (_, quickest) = asked(&outputs(&mut replica, 22, read)).expect("a round for the read");
    assert_eq!(quickest, [NodeId(2)], "node 3 has not answered for 12 ms");
}

#[test]
fn read_rounds_do_not_replace_the_regular_heartbeats() {
    let mut replica = leader();
    let (round, _) = asked(&outputs(&mut replica, 100, Input::Tick)).expect("a heartbeat was due");
    for node in [2, 3] {
        answer(&mut replica, 101, node, round);
    }
    for millis in 102..200 {
        let read = Input::Read { token: Token(millis) };
        let (round, quickest) = asked(&outputs(&mut replica, millis, read)).expect("a round for the read");
        let [NodeId(node)] = quickest[..] else {
            panic!("one voter and the leader are a quorum, but it asked {quickest:?}")
        };
        answer(&mut replica, millis, node, round);
    }
    let (_, everybody) = asked(&outputs(&mut replica, 200, Input::Tick))
        .expect("a heartbeat 100 ms after the last regular one");
    assert_eq!(everybody, [NodeId(2), NodeId(3)]);
}

fn ready(outputs: &[Output]) -> Vec<u64> {
    let token = |output: &Output| match output {
        Output::ReadReady { token, .. } => Some(token.0),
        _ => None,
    };
    outputs.iter().filter_map(token).collect()
}

/// A leader whose round trips are 80 ms to node 2 and 60 ms to node 3. Its next heartbeat is due at 200 ms.
fn distant_leader() -> Replica {
    let mut replica = leader();
    answer(&mut replica, 60, 3, 1);
    answer(&mut replica, 80, 2, 1);
    outputs(&mut replica, 100, Input::Tick);
    replica
}

#[test]
fn a_read_does_not_wait_for_the_round_in_flight_to_the_nearest_voter() {
    let mut replica = distant_leader();
    let mut read = |millis, token| asked(&outputs(&mut replica, millis, Input::Read { token: Token(token) }));
    assert_eq!(read(101, 1), Some((3, vec![NodeId(3)])));
    assert_eq!(read(110, 2), Some((4, vec![NodeId(3)])));
    assert_eq!([read(110, 3), read(110, 4)], [None, None], "they share the next round");
    assert_eq!(replica.deadline(), Some(Time::at(Duration::from_millis(60_111))));
    assert_eq!(asked(&outputs(&mut replica, 111, Input::Tick)), Some((5, vec![NodeId(3)])));

    assert_eq!(ready(&answer(&mut replica, 160, 3, 2)), [0; 0], "that heartbeat was sent before the reads");
    let answered = answer(&mut replica, 161, 3, 3);
    assert_eq!((ready(&answered), asked(&answered)), (vec![1], None), "node 3 was not late");
    assert_eq!(ready(&answer(&mut replica, 171, 3, 5)), [2, 3, 4], "the reply to round 4 was lost");
}
