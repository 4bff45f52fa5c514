//! Delivers arbitrary extensions to the replicas of a running group: a leader, a follower and a witness. An
//! extension is decoded only by its handler, so the target `frame` does not reach its payload.
#![no_main]

use std::{collections::VecDeque, sync::LazyLock, time::Duration};

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use paxos::{
    Ballot, ChosenMembership, GroupId, HardState, Identity, Incarnation, Member, Membership, NodeId, Slot,
    StorageId, Time,
    core::{Config, Input, Message, Output, Replica, Start, Token},
};

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const START: Time = Time::at(Duration::ZERO);

fn storage(node: NodeId) -> StorageId {
    let storage = StorageId(node.0 + 10);
    if node == NODES[2] { storage.to_witness() } else { storage }
}

#[derive(Clone)]
struct Group {
    replicas: [Replica; 3],
    now: Time,
}

impl Group {
    /// A group that has elected a leader and chosen a command.
    fn running() -> Self {
        let member =
            |node| Member { storage: Some(storage(node)), ..Member::voter(node, format!("n{node}")) };
        let membership = Membership::new(NODES.map(member));
        let replicas = NODES.map(|node| {
            let start = Start {
                group: GroupId(1),
                identity: Identity { node, storage: storage(node), ..Identity::default() },
                incarnation: Incarnation(1),
                seed: node.0,
                membership: ChosenMembership {
                    at: Slot::ZERO,
                    ballot: Ballot::ZERO,
                    membership: membership.clone(),
                },
                hard_state: HardState::default(),
                trimmed: Slot::ZERO,
                tail: Vec::new(),
                damaged: Vec::new(),
                snapshot: None,
            };
            Replica::new(Config::default(), start, START)
        });
        let mut group = Self { replicas, now: START };
        (0..20).for_each(|_| group.tick());
        group.step(NODES[0], Input::Propose { token: Token(1), command: Bytes::from_static(b"command") });
        (0..3).for_each(|_| group.tick());
        assert!(group.replicas.iter().all(|replica| replica.status(group.now).chosen > Slot::ZERO));
        group
    }

    fn tick(&mut self) {
        self.now = self.now.plus(Duration::from_millis(100));
        NODES.into_iter().for_each(|node| self.step(node, Input::Tick));
    }

    /// Steps `input`, and then the messages and writes that follow from it.
    fn step(&mut self, node: NodeId, input: Input) {
        let mut inputs = VecDeque::from([(node, input)]);
        while let Some((node, input)) = inputs.pop_front() {
            let Some(replica) = self.replicas.get_mut(node.0 as usize - 1) else { continue };
            replica.step(self.now, input);
            while let Some(output) = replica.poll() {
                match output {
                    Output::Send { to, message } => {
                        inputs.extend(to.iter().map(|to| (*to, sent_by(node, message.clone()))));
                    }
                    Output::Persist { id, .. } => inputs.push_back((node, Input::Persisted(id))),
                    _ => {}
                }
            }
        }
    }
}

fn sent_by(from: NodeId, message: Message) -> Input {
    Input::Message { from, storage: storage(from), message }
}

static RUNNING: LazyLock<Group> = LazyLock::new(Group::running);

fuzz_target!(|data: &[u8]| {
    let mut group = RUNNING.clone();
    for piece in data.split(|byte| *byte == 0xfe).take(8) {
        let [route, kind, payload @ ..] = piece else { continue };
        // Node 4 is not a member.
        let (from, to) = (NodeId(u64::from(route % 4 + 1)), NODES[usize::from(route / 4 % 3)]);
        let (first, commands) = (u64::from(*kind), vec![Bytes::copy_from_slice(payload)]);
        let message = Message::Forward { ballot: Ballot::ZERO, incarnation: Incarnation(0), first, commands };
        group.step(to, sent_by(from, message));
        group.tick();
    }
});
