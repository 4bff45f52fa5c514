//! A group is bootstrapped, or could be, while its first history still exists. The two must never mix.

use std::{format, sync::Arc, vec, vec::Vec};

use super::recovery::{becomes_healthy, dispensable_node, wipe};
use crate::{
    cluster::identity::{FirstElection, Screen, Verdict},
    core::{Config, Input, Output, Replica, Start, Token},
    testing::sim::{
        cluster::{Cluster, Node, Startup, group_id, index_of},
        coverage::MachineEvent,
        faults::MS,
        oracle::{Check, Violation, ensure},
        simulation::Simulation,
    },
    types::{
        Change, ChosenMembership, GroupId, GroupIdentity, HardState, Identity, Incarnation, Member,
        Membership, NodeId, Slot, StorageId, Time,
    },
    wire::{Envelope, Frames, Outgoing},
};

/// A member's script bootstraps the group again on a new disk, takes writes, and adds the other members. Or it stays
/// alone, and must then halt when its former peers reach it.
pub(super) fn bootstrap_again(sim: &mut Simulation<'_>) -> Check {
    let cluster = &mut sim.cluster;
    let group = cluster.any_group();
    let Some(victim) = dispensable_node(cluster, group).filter(|_| all_know_the_identity(cluster, group))
    else {
        return Ok(());
    };
    cluster.world.trace(|| format!("-- n{} bootstraps its group again", victim + 1));
    cluster.crash(victim)?;
    // Both bootstraps may use the same ballot, so replies to the old process must not reach the new one.
    sim.run_for_elections(2)?;
    let cluster = &mut sim.cluster;
    cluster.network.lose_packets_to(victim);
    let mut second = Second::bootstrap(cluster, victim, group);
    // Its log may be shorter or longer than the first.
    for _ in 0..cluster.world.random.below(2 * cluster.groups[group].oracle.chosen().0.min(500) + 2) {
        let command = cluster.command();
        second.step(cluster, Input::Propose { token: Token(0), command })?;
    }
    let stays_alone = cluster.world.random.chance(300);
    let others = cluster.membership(group).members.iter().filter(|member| index_of(member.node) != victim);
    let changes =
        others.map(|member| Change::AddLearner { node: member.node, address: member.address.clone() });
    let changes = changes.collect();
    let expected = second.replica.chosen_membership().membership.version;
    if !stays_alone {
        second.step(cluster, Input::ChangeMembership { token: Token(0), expected, changes, force: false })?;
    }
    let own = second.replica.status(second.now);

    cluster.diverted = Some((victim, Vec::new()));
    for step in 0..100 {
        if step % 10 == 0 {
            let node = sim.cluster.any_node();
            if sim.cluster.is_member(node, group) {
                sim.cluster.propose(node, group);
            }
        }
        sim.run_for(20 * MS)?;
        second.run(&mut sim.cluster, 20 * MS)?;
    }
    let cluster = &mut sim.cluster;
    cluster.diverted = None;
    let now = second.replica.status(second.now);
    ensure!(
        (now.known, now.last, now.quarantine) == (own.known, own.last, None),
        "identity",
        "the second bootstrap has reacted to the first: {now:?}"
    );
    ensure!(
        second.has_halted == stays_alone,
        "identity",
        "a second bootstrap must halt beside its former peers exactly if it is alone, which is {stays_alone}"
    );
    for node in cluster.members(group).into_iter().filter(|node| *node != victim && !stays_alone) {
        ensure!(
            cluster.nodes[node].reports_a_stranger(&cluster.world),
            "identity",
            "n{} is silent",
            node + 1
        );
    }
    cluster.world.coverage.record_machine(MachineEvent::BootstrappedAgain);
    wipe(cluster, victim)?;
    becomes_healthy(sim)
}

/// All nodes restart, and a majority finds an empty volume. They must wait until their disks are back, even if the others
/// are down.
pub(super) fn start_majority_empty(sim: &mut Simulation<'_>) -> Check {
    let cluster = &mut sim.cluster;
    let initial = cluster.world.plan.nodes;
    let is_unchanged = |group| {
        let members = &cluster.membership(group).members;
        let is_initial = |member: &Member| index_of(member.node) < initial && member.first_round == 0;
        members.len() == initial && members.iter().all(is_initial) && all_know_the_identity(cluster, group)
    };
    let is_plain = |node: &Node| node.hardware.store.is_none() && !node.hardware.has_databases();
    if initial < 3 || !(0..cluster.groups.len()).all(is_unchanged) || !cluster.nodes.iter().all(is_plain) {
        return Ok(());
    }
    cluster.world.trace(|| "-- a majority starts without its disks".into());
    (0..initial).try_for_each(|node| cluster.crash(node))?;
    let first = cluster.world.random.index(initial);
    let count = initial / 2 + 1;
    let empty: Vec<usize> = (first..first + count).map(|node| node % initial).collect();
    let mut volumes = Vec::new();
    for &node in &empty {
        let hardware = &mut cluster.nodes[node].hardware;
        volumes.push((hardware.storage, hardware.disk.durable.clone(), hardware.files.clone()));
        hardware.replace_disk();
        hardware.startup.fill(Startup::Add);
        cluster.world.altered.insert(hardware.id);
    }
    if cluster.world.random.chance(500) {
        // This node can hear of the group only from the other empty ones.
        (0..initial).filter(|node| !empty.contains(node)).for_each(|node| cluster.network.cut(node, first));
    }
    let stay_down: Vec<usize> =
        (0..initial).filter(|node| !empty.contains(node) && cluster.world.random.chance(500)).collect();
    (0..initial).filter(|node| !stay_down.contains(node)).try_for_each(|node| cluster.start(node))?;
    for _ in 0..8 {
        sim.run_for_elections(1)?;
        let leader = empty.iter().find(|node| sim.cluster.nodes[**node].leads_any());
        ensure!(leader.is_none(), "identity", "an empty node leads, although a member has data");
    }
    let cluster = &mut sim.cluster;
    cluster.network.heal_all();
    stay_down.into_iter().try_for_each(|node| cluster.start(node))?;
    for (&node, (storage, contents, files)) in empty.iter().zip(volumes) {
        cluster.crash(node)?;
        let hardware = &mut cluster.nodes[node].hardware;
        hardware.disk.roll_back(&contents);
        hardware.storage = storage;
        hardware.files = files;
        cluster.world.altered.remove(&hardware.id);
        cluster.start(node)?;
    }
    cluster.world.coverage.record_machine(MachineEvent::MajorityStartedEmpty);
    becomes_healthy(sim)
}

/// Whether every member is running and has stored the latest membership, with the identity and all disks.
fn all_know_the_identity(cluster: &Cluster<'_>, group: usize) -> bool {
    let Some((at, membership)) = cluster.groups[group].oracle.memberships().last() else { return false };
    let knows = |member: &Member| {
        let node = &cluster.nodes[index_of(member.node)];
        node.instance(group).is_some()
            && node.durable(group).hard.membership == at
            && member.storage == Some(node.hardware.storage)
    };
    membership.identity().is_some() && membership.members.iter().all(knows)
}

/// The only voter of the second bootstrap, outside the oracles. Its writes are durable at once.
struct Second {
    identity: Identity,
    group: GroupId,
    replica: Replica,
    screen: Screen,
    has_halted: bool,
    now: Time,
}

impl Second {
    fn bootstrap(cluster: &mut Cluster<'_>, victim: usize, group: usize) -> Self {
        let hardware = &cluster.nodes[victim].hardware;
        let seed = cluster.world.random.bits();
        let identity = Identity { storage: StorageId(seed), ..hardware.identity() };
        let group = group_id(group);
        let incarnation = Incarnation(1);
        let config = Config::default();
        let membership = Membership::new([Member::voter(identity.node, hardware.address.clone())]);
        let now = Time::default();
        let first_election =
            FirstElection::new(identity, &membership, false, config.election_timeout, Arc::default(), now);
        let start = Start {
            group,
            identity,
            incarnation,
            seed,
            membership: ChosenMembership::first(membership),
            hard_state: HardState::default(),
            trimmed: Slot::ZERO,
            tail: vec![],
            damaged: vec![],
            snapshot: None,
        };
        let screen = Screen::new(first_election);
        let mut replica = Replica::new(config, start, now);
        replica.propose_identity(GroupIdentity::new(seed, identity.storage, incarnation));
        let mut second = Self { identity, group, replica, screen, has_halted: false, now };
        while second.replica.chosen_membership().at == Slot::ZERO {
            second.run(cluster, 100 * MS).expect("a sole member sends nothing");
        }
        second
    }

    /// Advances its clock, and handles the frames that were sent to its address.
    fn run(&mut self, cluster: &mut Cluster<'_>, micros: u64) -> Check {
        self.now = self.now.plus(core::time::Duration::from_micros(micros));
        let received = cluster.diverted.as_mut().map(|(_, frames)| core::mem::take(frames));
        for frames in received.into_iter().flatten().flat_map(Frames::verify) {
            for frame in frames.iter().filter(|frame| frame.prefix().group == self.group) {
                let from = frame.prefix().from;
                let storage = frame.prefix().storage;
                let Ok(message) = frame.message() else { continue };
                match self.screen.check(&self.replica, self.now, (from, storage), &message) {
                    Verdict::Deliver | Verdict::Answer => {
                        self.replica.step(self.now, Input::Message { from, storage, message });
                    }
                    Verdict::Halt(_) => self.has_halted = true,
                    Verdict::Drop | Verdict::Report(_) => {}
                }
            }
        }
        self.step(cluster, Input::Tick)
    }

    fn step(&mut self, cluster: &mut Cluster<'_>, input: Input) -> Check {
        self.replica.step(self.now, input);
        while let Some(output) = self.replica.poll() {
            match output {
                Output::Persist { id, .. } => self.replica.step(self.now, Input::Persisted(id)),
                Output::Send { to, message } => {
                    let Identity { cluster: name, node: from, storage } = self.identity;
                    let frame = Outgoing::encode(&Envelope {
                        cluster: name,
                        from,
                        storage,
                        group: self.group,
                        message,
                    });
                    let frame = frame.map_err(|error| Violation::new("wire", format!("{error}")))?;
                    to.iter().for_each(|to: &NodeId| cluster.inject(from, *to, frame.to_bytes()));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
