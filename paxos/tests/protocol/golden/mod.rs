//! Golden traces: short protocol runs, recorded line by line, to be read alongside the code. Each text file
//! in this directory starts with a description of what it shows.
//!
//! A line has a time in milliseconds, a node, and either an input (`<-`) or, indented, a resulting output: a
//! message (`->`), a write (`persist`), or a command for the state machine (`apply`). A ballot is written
//! `round.node`.
//!
//! A protocol change shows up here as a readable diff. `PAXOS_BLESS=1` regenerates the files.

use std::{fs, path::Path, time::Duration};

use paxos::{
    Change, NodeId, Slot,
    core::{Config, Input, Lease, Message, Phase, Standing},
    testing::sim::{Ending, Packet, Rig},
};

fn compare(name: &str, transcript: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/protocol/golden").join(name);
    if std::env::var_os("PAXOS_BLESS").is_some() {
        fs::write(&path, transcript).expect("the golden file can be written");
    }
    let expected = fs::read_to_string(&path).expect("the golden file exists; PAXOS_BLESS=1 writes it");
    for (line, (want, have)) in (1..).zip(expected.lines().zip(transcript.lines())) {
        assert_eq!(have, want, "{name}, line {line}; PAXOS_BLESS=1 accepts the new trace");
    }
    assert_eq!(transcript.lines().count(), expected.lines().count(), "{name} has a different length");
}

/// A run that is recorded from some point on, usually after the first election.
struct Scene {
    rig: Rig,
    begins_at: usize,
}

impl Scene {
    /// Three replicas, led by n1.
    fn new(config: Config) -> Self {
        Self::of(Rig::with(3, config))
    }

    fn of(mut rig: Rig) -> Self {
        rig.elect(1);
        let mut scene = Self { rig, begins_at: 0 };
        scene.begin();
        scene
    }

    /// Three replicas that have just started. The whole run is recorded.
    fn from_the_start() -> Self {
        Self { rig: Rig::new(3), begins_at: 0 }
    }

    /// Excludes everything so far from the trace.
    fn begin(&mut self) {
        self.rig.pass(1);
        self.begins_at = self.rig.transcript().len();
    }

    fn show(&self, name: &str, about: &str) {
        let about: Vec<String> = about.lines().map(|line| format!("# {}\n", line.trim())).collect();
        compare(name, &(about.concat() + &self.rig.transcript()[self.begins_at..]));
    }
}

fn is_accept(packet: &Packet) -> bool {
    matches!(packet.message, Message::Accept { .. })
}

/// Snapshots only on request, with no log tail retained.
fn with_snapshots() -> Config {
    Config {
        snapshots: true,
        snapshot_entries: 0,
        snapshot_bytes: 0,
        keep_entries: 0,
        keep_bytes: 0,
        max_cache_bytes: 0,
        max_laggard_entries: 0,
        ..Config::default()
    }
}

#[test]
fn an_election_two_proposals_a_read_and_a_heartbeat() {
    let mut scene = Scene::from_the_start();
    let rig = &mut scene.rig;
    rig.elect(1);
    let own = rig.propose(1, b"own");
    rig.settle();
    let forwarded = rig.propose(2, b"forwarded");
    rig.settle();
    let read = rig.read(3);
    rig.settle();
    rig.pass(150);
    let ends = [own, forwarded, read].map(|token| rig.ending(token).is_some());
    assert_eq!(ends, [true; 3], "{:?}", rig.ending(read));
    assert!(matches!(rig.ending(read), Some(Ending::Read(_))));
    scene.show(
        "normal.txt",
        "n1 is elected. Its client proposes a command, which is chosen as soon as two of the three
         nodes have accepted it. A command proposed on n2 is forwarded to the leader. A client of n3
         reads. After that, only heartbeats are sent.",
    );
}

#[test]
fn a_leader_crashes_and_its_successor_adopts_its_entry() {
    let mut scene = Scene::from_the_start();
    let rig = &mut scene.rig;
    rig.elect(1);
    rig.propose(1, b"left behind");
    rig.settle_where(|packet| packet.to == 2);
    rig.crash(1);
    rig.take(|_| true);
    rig.elect(3);
    assert_eq!(rig.applied(3), ["left behind"]);
    scene.show(
        "successor.txt",
        "n1 crashes after n2 has accepted its command, before any node knows whether it was chosen. n3
         is elected: n2 reports the command in its promise, and n3 proposes it again.",
    );
}

mod writing {
    use super::*;

    #[test]
    fn queued_commands_share_an_entry() {
        let mut scene = Scene::new(Config { max_window_entries: 1, ..Config::default() });
        for command in ["a", "b", "c", "d"] {
            scene.rig.propose(1, command.as_bytes());
        }
        scene.rig.settle();
        assert_eq!(scene.rig.applied(1), ["a", "b", "c", "d"]);
        scene.show(
            "batch.txt",
            "Four commands arrive at once, with a window of one slot above the commit index. The queued
             commands share the next entry.",
        );
    }

    #[test]
    fn an_entry_goes_to_a_quorum_first() {
        let mut rig =
            Rig::with_delayed_copies(3, Config { pin_storages: false, readmit: false, ..Config::default() });
        rig.elect(1);
        rig.pass(300);
        let mut scene = Scene { rig, begins_at: 0 };
        scene.begin();
        scene.rig.propose(1, b"a");
        scene.rig.settle();
        assert_eq!(scene.rig.applied(1), ["a"]);
        scene.rig.pass(100);
        assert_eq!(scene.rig.applied(3), ["a"]);
        scene.show(
            "thrifty.txt",
            "An entry is sent immediately to just enough voters to form a quorum with the leader. The third
             node gets its copy with the next heartbeat, along with anything else written meanwhile.",
        );
    }

    #[test]
    fn a_lost_entry_is_retransmitted() {
        let mut scene = Scene::new(Config::default());
        scene.rig.propose(1, b"a");
        scene.rig.take(|packet| packet.to == 3 && is_accept(packet));
        scene.rig.settle();
        scene.rig.pass(50);
        assert_eq!(scene.rig.applied(3), ["a"]);
        scene.show(
            "lost.txt",
            "An entry to n3 is lost. The next heartbeat has a commit index beyond n3's log, so n3 requests
             the entry. The leader also sees from n3's reply what is missing, and retransmits it.",
        );
    }
}

mod electing {
    use super::*;

    #[test]
    fn two_candidates_start_a_pre_vote_at_the_same_time() {
        let mut scene = Scene::from_the_start();
        for _ in 0..600 {
            scene.rig.pass_for_where(&[2, 3], 1, |_| false);
        }
        scene.rig.pass(500);
        assert!(scene.rig.leader().is_some());
        scene.show(
            "rivals.txt",
            "n2 and n3 both time out while no messages are delivered. When their pre-votes arrive, every
             node grants both. The higher ballot wins, and the other candidate becomes a follower.",
        );
    }

    #[test]
    fn a_partitioned_node_does_not_disrupt_the_leader() {
        let mut scene = Scene::new(Config::default());
        scene.rig.cut(1, 3);
        scene.rig.pass(1_100);
        assert_eq!(scene.rig.leader(), Some(1));
        scene.show(
            "pre_vote.txt",
            "n3 cannot reach the leader, but n2 can. n3 runs a pre-vote before it raises its ballot. n2
             rejects it, and the leader is not disrupted.",
        );
    }

    #[test]
    fn a_leader_without_a_quorum_steps_down() {
        let mut scene = Scene::new(Config::default());
        scene.rig.isolate(1);
        scene.rig.pass_for(&[1], 600);
        assert_eq!(scene.rig.status(1).phase, Phase::Follower);
        scene.show("cut_off.txt", "A leader that hears from no quorum for an election timeout steps down.");
    }

    #[test]
    fn a_hole_is_filled() {
        let mut scene = Scene::new(Config::default());
        scene.rig.propose(1, b"lost");
        scene.rig.take(is_accept);
        scene.rig.propose(3, b"kept");
        let is_forward = |packet: &Packet| matches!(packet.message, Message::Forward { .. });
        scene.rig.settle_where(|packet| is_forward(packet) || (packet.to == 2 && is_accept(packet)));
        scene.rig.crash(1);
        scene.rig.take(|_| true);
        scene.begin();
        scene.rig.elect(2);
        assert_eq!(scene.rig.applied(2), ["kept"]);
        scene.show(
            "hole.txt",
            "The old leader is down. n2 has its entry for slot 2, and no node has slot 1. That slot cannot
             have been chosen, so the new leader fills it with a no-op before it proposes anything new.",
        );
    }

    #[test]
    fn leadership_is_transferred() {
        let mut scene = Scene::new(Config::default());
        scene.rig.pass(200);
        scene.begin();
        let transfer = scene.rig.transfer(1, Some(2));
        scene.rig.settle();
        assert_eq!(scene.rig.ending(transfer), Some(Ending::Transferred(Ok(NodeId(2)))));
        scene.show(
            "handover.txt",
            "A client transfers leadership to n2. Because n2 has the whole log, it starts its election
             immediately, without a timer or a pre-vote.",
        );
    }
}

mod reading {
    use super::*;

    #[test]
    fn a_follower_reads_what_the_leader_has_chosen() {
        let mut scene = Scene::new(Config::default());
        scene.rig.propose(1, b"a");
        scene.rig.settle_where(|packet| packet.to != 3);
        let read = scene.rig.read(3);
        scene.rig.settle();
        assert_eq!(scene.rig.ending(read), Some(Ending::Read(Slot(1))));
        scene.show(
            "read.txt",
            "A client reads on n3 before n3 has received slot 1. The leader and n3, which endorses its ballot,
             are a quorum, so the leader immediately returns the slot that n3 must wait for.",
        );
    }

    #[test]
    fn a_leader_with_a_lease_reads_locally() {
        let lease = Lease { duration: Duration::from_millis(400), max_drift_permille: 10 };
        let mut scene = Scene::new(Config { lease: Some(lease), ..Config::default() });
        scene.rig.pass(100);
        let read = scene.rig.read_by_lease(1);
        assert!(scene.rig.was_by_lease(read));
        scene.show(
            "lease.txt",
            "Every heartbeat requests a lease. With grants from a quorum, the leader serves a read without
             sending any message.",
        );
    }
}

mod changing_members {
    use super::*;

    #[test]
    fn a_node_joins_and_votes() {
        let mut scene = Scene::new(Config::default());
        scene.rig.propose(1, b"a");
        scene.rig.settle();
        scene.rig.pass(100);
        scene.begin();
        scene.rig.join(4);
        scene.rig.change(1, &[Change::AddLearner { node: NodeId(4), address: "n4".into() }], false);
        scene.rig.pass(200);
        scene.rig.change(1, &[Change::Promote { node: NodeId(4) }], false);
        scene.rig.pass(100);
        assert_eq!(scene.rig.applied(4), ["a"]);
        assert_eq!(scene.rig.status(4).standing, Standing::Voter);
        scene.show(
            "join.txt",
            "n4 is added as a learner, catches up, and is promoted to voter. After each change, the leader
             collects promises from a quorum of the new voters before it proposes anything.",
        );
    }

    #[test]
    fn a_leader_removes_itself() {
        let mut scene = Scene::new(Config::default());
        scene.rig.pass(100);
        scene.begin();
        scene.rig.change(1, &[Change::Remove { node: NodeId(1) }], false);
        scene.rig.pass(50);
        assert_eq!(scene.rig.status(1).standing, Standing::Removed);
        assert_ne!(scene.rig.leader(), Some(1));
        scene.show(
            "leave.txt",
            "The leader is asked to remove itself. It keeps leading until the new members know the new
             membership, and then asks one of them to take over.",
        );
    }

    #[test]
    fn a_node_is_drained_before_it_is_removed() {
        let mut scene = Scene::new(Config::default());
        scene.rig.pass(100);
        scene.begin();
        scene.rig.propose(3, b"under way");
        scene.rig.change(1, &[Change::Remove { node: NodeId(3) }], false);
        scene.rig.settle();
        assert_eq!(scene.rig.status(3).standing, Standing::Removed);
        scene.show(
            "drain.txt",
            "n3 is removed while one of its commands is in flight. The leader asks it to drain: it accepts
             no new commands and reports when the last one has completed. Then the change is proposed.",
        );
    }

    #[test]
    fn a_node_that_lost_its_disk_is_readmitted() {
        let mut scene = Scene::of(Rig::with_storage_pinning(3, Config::default()));
        scene.rig.propose(1, b"a");
        scene.rig.pass(700);
        scene.begin();
        scene.rig.lose_disk(3);
        scene.rig.restart(3);
        scene.rig.pass(250);
        assert_eq!(scene.rig.status(3).standing, Standing::Voter);
        scene.show(
            "lost_disk.txt",
            "n3 restarts with an empty disk. It has lost its promises, so it has no vote until the leader
             has caught it up and admitted its new disk.",
        );
    }
}

mod recovering {
    use super::*;

    #[test]
    fn a_damaged_entry_is_learned_again() {
        let mut scene = Scene::new(Config { max_cache_bytes: 0, ..Config::default() });
        for command in ["a", "b"] {
            scene.rig.propose(1, command.as_bytes());
            scene.rig.settle();
        }
        scene.rig.pass(200);
        scene.rig.flush(3);
        scene.rig.crash(3);
        scene.rig.take(|_| true);
        scene.begin();
        scene.rig.damage(3, 1);
        scene.rig.restart(3);
        scene.rig.settle();
        assert_eq!(scene.rig.applied(3), ["a", "b"]);
        scene.show(
            "repair.txt",
            "n3 restarts and finds that its record of slot 1 is damaged. It fetches the entry from a peer
             before it applies anything.",
        );
    }

    #[test]
    fn a_lagging_node_gets_a_snapshot() {
        let mut scene = Scene::new(with_snapshots());
        scene.rig.isolate(3);
        for command in ["a", "b", "c"] {
            scene.rig.propose(1, command.as_bytes());
            scene.rig.settle();
        }
        scene.rig.pass(200);
        for node in [1, 2] {
            scene.rig.step(node, Input::TakeSnapshot);
            scene.rig.settle();
        }
        scene.rig.take(|_| true);
        scene.begin();
        scene.rig.heal();
        scene.rig.pass(50);
        assert_eq!(scene.rig.applied(3), ["a", "b", "c"]);
        scene.show(
            "snapshot.txt",
            "The other nodes trimmed their logs while n3 was isolated. The peer that n3 asks for entries
             offers a snapshot instead, which n3 fetches in chunks.",
        );
    }

    #[test]
    fn an_altered_disk_is_detected() {
        let mut scene = Scene::new(Config::default());
        scene.rig.propose(1, b"a");
        scene.rig.settle();
        scene.rig.pass(200);
        scene.rig.flush(3);
        scene.rig.crash(3);
        scene.rig.alter(3, Slot(1));
        scene.rig.take(|_| true);
        scene.begin();
        scene.rig.restart(3);
        scene.rig.pass(50);
        assert!(scene.rig.status(3).quarantine.is_some());
        scene.show(
            "quarantine.txt",
            "A byte on n3's disk was altered, with a matching checksum. Heartbeats compare hashes of the
             applied entries. n3 learns that a quorum has a different hash, and stops participating.",
        );
    }
}

#[test]
fn a_group_quiesces_and_wakes() {
    let mut scene = Scene::new(Config { rest_after_heartbeats: 1, ..Config::default() });
    for (node, peer) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        scene.rig.step(node, Input::PeerAlive(NodeId(peer)));
    }
    scene.rig.pass(100);
    scene.begin();
    scene.rig.pass(5_000);
    assert!((1..=3).all(|node| scene.rig.status(node).resting));
    scene.rig.propose(2, b"a");
    scene.rig.settle();
    scene.show(
        "rest.txt",
        "An idle group quiesces: the leader asks its followers to quiesce, and does so itself once they
         all have. No messages are sent for seconds, until a command wakes the group.",
    );
}
