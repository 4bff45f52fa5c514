//! The protocol at work: short runs, written down line by line, to be read beside the code. Each text file here begins
//! with what it shows.
//!
//! A line is a time in milliseconds, a node, and what it hears (`<-`) or what comes of that, indented: a message (`->`), a
//! write (`persist`), a command for the state machine (`apply`). A ballot is `round.node`.
//!
//! A change of the protocol shows here as a difference that a person can read. `PAXOS_BLESS=1` writes the files anew.

use std::{fs, path::Path, time::Duration};

use paxos::{
    Change, NodeId, Slot,
    core::{Config, Input, Lease, Message, Phase, Standing},
    testing::sim::{Ending, Letter, Rig},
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
    assert_eq!(transcript.lines().count(), expected.lines().count(), "{name} has another length");
}

/// A run, shown from some moment on: as a rule from when a leader has been elected.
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

    /// Three replicas that have just started: everything is shown.
    fn from_the_start() -> Self {
        Self { rig: Rig::new(3), begins_at: 0 }
    }

    /// What has happened so far is not shown.
    fn begin(&mut self) {
        self.rig.pass(1);
        self.begins_at = self.rig.transcript().len();
    }

    fn show(&self, name: &str, about: &str) {
        let about: Vec<String> = about.lines().map(|line| format!("# {}\n", line.trim())).collect();
        compare(name, &(about.concat() + &self.rig.transcript()[self.begins_at..]));
    }
}

fn is_accept(letter: &Letter) -> bool {
    matches!(letter.message, Message::Accept { .. })
}

/// Snapshots when they are asked for, with nothing of the log kept behind them.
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
        "n1 is elected. Its user proposes a command, which is chosen as soon as two of the three have accepted it. A command of
        n2's user goes to the leader first. A user of n3 reads. Then nothing is left but heartbeats.",
    );
}

#[test]
fn a_leader_crashes_and_its_successor_adopts_what_it_left() {
    let mut scene = Scene::from_the_start();
    let rig = &mut scene.rig;
    rig.elect(1);
    rig.propose(1, b"left behind");
    rig.settle_where(|letter| letter.to == 2);
    rig.crash(1);
    rig.take(|_| true);
    rig.elect(3);
    assert_eq!(rig.applied(3), ["left behind"]);
    scene.show(
        "successor.txt",
        "n1 crashes when n2 has accepted its command and nobody knows whether it was chosen. n3 is elected: n2 reports the
        command with its promise, and n3 proposes it again.",
    );
}

mod writing {
    use super::*;

    #[test]
    fn commands_that_wait_share_an_entry() {
        let mut scene = Scene::new(Config { max_window_entries: 1, ..Config::default() });
        for command in ["a", "b", "c", "d"] {
            scene.rig.propose(1, command.as_bytes());
        }
        scene.rig.settle();
        assert_eq!(scene.rig.applied(1), ["a", "b", "c", "d"]);
        scene.show(
            "batch.txt",
            "Four commands at once, and a window of one slot above the watermark: whatever waits shares the next entry.",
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
            "An entry leaves at once to as many voters as make a quorum with the leader. The third one gets its copy with
            the next heartbeat, together with whatever else was written meanwhile.",
        );
    }

    #[test]
    fn what_is_lost_is_sent_again() {
        let mut scene = Scene::new(Config::default());
        scene.rig.propose(1, b"a");
        scene.rig.take(|letter| letter.to == 3 && is_accept(letter));
        scene.rig.settle();
        scene.rig.pass(50);
        assert_eq!(scene.rig.applied(3), ["a"]);
        scene.show(
            "lost.txt",
            "n3 does not get an entry. The next heartbeat tells that more is chosen than it has: n3 asks for it, and the leader,
            which hears what n3 has received, sends it again.",
        );
    }
}

mod electing {
    use super::*;

    #[test]
    fn rivals_ask_at_the_same_time() {
        let mut scene = Scene::from_the_start();
        for _ in 0..600 {
            scene.rig.pass_for_where(&[2, 3], 1, |_| false);
        }
        scene.rig.pass(500);
        assert!(scene.rig.leader().is_some());
        scene.show(
            "rivals.txt",
            "n2 and n3 miss a leader while no message arrives. When their questions do, everybody says yes to both; the
            higher ballot wins, and whoever stood with the lower one follows.",
        );
    }

    #[test]
    fn a_node_that_was_cut_off_disturbs_nobody() {
        let mut scene = Scene::new(Config::default());
        scene.rig.cut(1, 3);
        scene.rig.pass(1_100);
        assert_eq!(scene.rig.leader(), Some(1));
        scene.show(
            "pre_vote.txt",
            "n3 does not hear the leader, but n2 does. n3 asks whether it would be elected before it raises its ballot; n2
            says no, and the leader goes on.",
        );
    }

    #[test]
    fn a_leader_without_a_quorum_steps_down() {
        let mut scene = Scene::new(Config::default());
        scene.rig.isolate(1);
        scene.rig.pass_for(&[1], 600);
        assert_eq!(scene.rig.status(1).phase, Phase::Follower);
        scene.show("cut_off.txt", "A leader that hears no quorum for an election timeout leads no longer.");
    }

    #[test]
    fn a_hole_is_filled() {
        let mut scene = Scene::new(Config::default());
        scene.rig.propose(1, b"lost");
        scene.rig.take(is_accept);
        scene.rig.propose(3, b"kept");
        let is_forward = |letter: &Letter| matches!(letter.message, Message::Forward { .. });
        scene.rig.settle_where(|letter| is_forward(letter) || (letter.to == 2 && is_accept(letter)));
        scene.rig.crash(1);
        scene.rig.take(|_| true);
        scene.begin();
        scene.rig.elect(2);
        assert_eq!(scene.rig.applied(2), ["kept"]);
        scene.show(
            "hole.txt",
            "The old leader is gone. n2 has what it proposed for slot 2, and nobody has slot 1: that may never have been
            chosen, so the new leader fills it with a no-op before anything new.",
        );
    }

    #[test]
    fn leadership_is_handed_over() {
        let mut scene = Scene::new(Config::default());
        scene.rig.pass(200);
        scene.begin();
        let transfer = scene.rig.transfer(1, Some(2));
        scene.rig.settle();
        assert_eq!(scene.rig.ending(transfer), Some(Ending::Transferred(Ok(NodeId(2)))));
        scene.show(
            "handover.txt",
            "A user wants n2 to lead. It has the whole log, so it is told to stand at once: no timer, no pre-vote.",
        );
    }
}

mod reading {
    use super::*;

    #[test]
    fn a_follower_reads_what_the_leader_has_chosen() {
        let mut scene = Scene::new(Config::default());
        scene.rig.propose(1, b"a");
        scene.rig.settle_where(|letter| letter.to != 3);
        let read = scene.rig.read(3);
        scene.rig.settle();
        assert_eq!(scene.rig.ending(read), Some(Ending::Read(Slot(1))));
        scene.show(
            "read.txt",
            "n3 has not heard of slot 1 when its user wants to read. The leader names the slot to wait for, once a quorum has
            shown that it still leads.",
        );
    }

    #[test]
    fn a_leader_with_a_lease_asks_nobody() {
        let lease = Lease { duration: Duration::from_millis(400), max_drift_permille: 10 };
        let mut scene = Scene::new(Config { lease: Some(lease), ..Config::default() });
        scene.rig.pass(100);
        let read = scene.rig.read_by_lease(1);
        assert!(scene.rig.was_by_lease(read));
        scene.show(
            "lease.txt",
            "Every heartbeat asks for a lease. With the grants of a quorum the leader answers a read without a word to anybody.",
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
            "n4 is added as a learner, catches up, and becomes a voter. After each change the leader collects the promises of
            a quorum of the new voters before it proposes anything.",
        );
    }

    #[test]
    fn a_leader_takes_itself_out() {
        let mut scene = Scene::new(Config::default());
        scene.rig.pass(100);
        scene.begin();
        scene.rig.change(1, &[Change::Remove { node: NodeId(1) }], false);
        scene.rig.pass(50);
        assert_eq!(scene.rig.status(1).standing, Standing::Removed);
        assert_ne!(scene.rig.leader(), Some(1));
        scene.show(
            "leave.txt",
            "The leader is asked to take itself out. It leads until the new members know that they are, and has told one of
            them to take over.",
        );
    }

    #[test]
    fn a_node_leaves_when_its_users_are_done() {
        let mut scene = Scene::new(Config::default());
        scene.rig.pass(100);
        scene.begin();
        scene.rig.propose(3, b"under way");
        scene.rig.change(1, &[Change::Remove { node: NodeId(3) }], false);
        scene.rig.settle();
        assert_eq!(scene.rig.status(3).standing, Standing::Removed);
        scene.show(
            "drain.txt",
            "n3 is taken out while a command of its user is under way. It is told to drain, takes no more commands, and says
            when the last one has ended; then the change is proposed.",
        );
    }

    #[test]
    fn a_lost_disk_is_admitted_anew() {
        let mut scene = Scene::of(Rig::with_storage_pinning(3, Config::default()));
        scene.rig.propose(1, b"a");
        scene.rig.pass(700);
        scene.begin();
        scene.rig.lose_disk(3);
        scene.rig.restart(3);
        scene.rig.pass(150);
        assert_eq!(scene.rig.status(3).standing, Standing::Voter);
        scene.show(
            "lost_disk.txt",
            "n3 comes back with an empty disk. It has forgotten what it promised, so it has no vote until the leader has brought
            it up to date and admitted its new disk.",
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
            "n3 restarts and finds its record of slot 1 damaged. It asks a peer for the entry before it applies anything.",
        );
    }

    #[test]
    fn a_laggard_gets_a_snapshot() {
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
            "n3 was away while the others trimmed their logs. Whoever it asks for entries offers a snapshot, which it fetches
            piece by piece.",
        );
    }

    #[test]
    fn a_disk_that_was_altered_is_found_out() {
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
            "A byte on the disk of n3 was changed, with a checksum to match. Heartbeats compare hashes of what was applied: n3
            is told that a quorum has another one, and takes part in nothing any more.",
        );
    }
}

#[test]
fn a_group_comes_to_rest_and_wakes() {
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
        "A group without anything to do falls silent: the leader asks the others to rest, and rests when all do. Nothing is
        said for seconds. A command wakes it.",
    );
}
