//! The episodes in which a replica's state is wrong.

use std::{collections::BTreeSet, sync::Arc};

use paxos::{Group, GroupId, NodeId, Read, alarm::AlarmKind, internal::GroupExt as _, node::Condition};
use paxos_transports::in_process::Faults;
use tokio::time::sleep;

use crate::{
    MILLISECOND, MINUTE, SECOND,
    cluster::{Cluster, eventually},
    faults::{faults, restart},
    journal::Query,
    on_disk::{DEPENDS_ON_VERSION, Damage, NEEDS_SCANS},
    oracle,
    right_state::RightState,
};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Divergence {
    /// One replica differs while other faults occur.
    Outvoted,
    Recurring,
    WithoutMajority,
    Damaged,
    FullDisk,
    /// Nodes get another interpreter, one or all at a time. Each result that was served must stay.
    NewInterpreter,
    /// The same while other faults occur.
    MixedInterpreters,
    TwoWrong,
    CopyVotes,
    RightFallsBehind,
    FaultyRelease,
    WrongBeforeUpgrade,
    Unreadable,
    /// Needs a witness.
    DamagedDuringRebuild,
    /// Needs a database, and a log that is never trimmed.
    RebuildsAfterAdoption,
    /// Needs a database.
    WrongDuringUpgrade {
        needs_scans: bool,
    },
}

impl Divergence {
    pub(crate) const ALL: [Self; 13] = [
        Self::Outvoted,
        Self::Recurring,
        Self::WithoutMajority,
        Self::Damaged,
        Self::FullDisk,
        Self::NewInterpreter,
        Self::MixedInterpreters,
        Self::TwoWrong,
        Self::CopyVotes,
        Self::RightFallsBehind,
        Self::FaultyRelease,
        Self::WrongBeforeUpgrade,
        Self::Unreadable,
    ];

    pub(crate) async fn run(self, cluster: &Arc<Cluster>, shard: GroupId) {
        restart_with_one_release(cluster).await;
        let mut nodes: Vec<_> = cluster.locals(shard).into_keys().collect();
        fastrand::shuffle(&mut nodes);
        oracle::note(format_args!("the roles go to the nodes {nodes:?}"));
        let shard = Shard { cluster, id: shard, nodes, right: RightState::of(cluster, shard).await };
        tokio::select! {
            () = shard.right.watch() => {}
            () = Box::pin(self.inflict(&shard)) => {}
        }
        dismiss_reports(cluster).await;
        restart_with_one_release(cluster).await;
    }

    async fn inflict(self, shard: &Shard<'_>) {
        match self {
            Self::Outvoted => shard.outvoted().await,
            Self::Recurring => shard.never_stopping(&shard.nodes[1..], shard.recurring()).await,
            Self::WithoutMajority => shard.without_majority().await,
            Self::FullDisk => shard.never_stopping(&shard.nodes[1..], shard.full_disk()).await,
            Self::RebuildsAfterAdoption => shard.rebuilds_after_adoption().await,
            Self::WrongDuringUpgrade { needs_scans } => shard.wrong_during_upgrade(needs_scans).await,
            Self::NewInterpreter
            | Self::MixedInterpreters
            | Self::WrongBeforeUpgrade
            | Self::DamagedDuringRebuild
                if !shard.cluster.is_on_disk => {}
            Self::NewInterpreter => shard.new_interpreter().await,
            Self::MixedInterpreters => shard.mixed_interpreters().await,
            Self::Damaged => shard.damaged().await,
            Self::TwoWrong => shard.two_wrong().await,
            Self::CopyVotes => shard.copy_votes().await,
            Self::RightFallsBehind => shard.right_falls_behind().await,
            Self::FaultyRelease => shard.faulty_release().await,
            Self::WrongBeforeUpgrade => shard.wrong_before_upgrade().await,
            Self::Unreadable => shard.unreadable().await,
            Self::DamagedDuringRebuild => shard.damaged_during_rebuild().await,
        }
        shard.agreed().await;
    }
}

/// Holds after every episode, since those above end with a restart.
pub(crate) fn check_no_false_alarm(cluster: &Cluster) {
    // A new replica may replay the commands of an earlier interpreter at any later time, and must then be replaced.
    let was_upgraded = cluster.hardware.values().any(|it| *it.interpreter.lock().unwrap() != 0);
    let is_false = |why: &String| !(was_upgraded && why.contains("interpreter"));
    for group in [GroupId(0)].iter().chain(&cluster.shards).flat_map(|shard| cluster.groups(*shard)) {
        assert_eq!(
            (
                group.metrics().digest_mismatches.get(),
                withheld(&group).filter(is_false),
                group.last_repair().map(|(_, why)| why).filter(is_false)
            ),
            (0, None, None),
            "{group:?}"
        );
    }
}

/// A replica that has been moved away is kept until then.
async fn dismiss_reports(cluster: &Cluster) {
    for group in cluster.shards.iter().flat_map(|shard| cluster.replicas(*shard)) {
        let _ = group.dismiss_replaced_state().await;
    }
}

async fn restart_with_one_release(cluster: &Cluster) {
    start_one_release(cluster).await;
    cluster.recover().await;
}

pub(crate) async fn start_one_release(cluster: &Cluster) {
    let release = cluster.releases.lock().unwrap()[&1];
    for node in cluster.nodes() {
        restart(cluster, node, release).await;
    }
}

pub(crate) struct Shard<'a> {
    pub(crate) cluster: &'a Arc<Cluster>,
    pub(crate) id: GroupId,
    pub(crate) nodes: Vec<u64>,
    pub(crate) right: RightState<'a>,
}

impl Shard<'_> {
    pub(crate) fn group(&self, node: u64) -> Option<Group> {
        self.cluster.groups(self.id).into_iter().find(|group| group.node().0 == node)
    }

    pub(crate) async fn query(&self, node: u64, query: Query) -> Option<u64> {
        let read = Read::Stale { at_least: paxos::Slot::ZERO };
        self.cluster.locals(self.id).get(&node)?.handle.query_with(read, &query).await.ok()
    }

    pub(crate) async fn rotate(&self, node: u64, by: usize) -> Option<u64> {
        self.query(node, Query::Rotate(by)).await
    }

    pub(crate) async fn write(&self) {
        self.append(0).await;
    }

    pub(crate) async fn append(&self, bytes: usize) {
        let remote = self.cluster.remote(self.id).await;
        let is_over = async || {
            (remote.clone().append(bytes).await.is_ok() || self.cluster.is_disputed(self.id)).then_some(())
        };
        eventually("a call succeeds", is_over).await;
    }

    /// Fails the run if one of `nodes` withholds its state during `part`, however briefly.
    pub(crate) async fn never_stopping(&self, nodes: &[u64], part: impl Future<Output = ()>) {
        // The report of the wrong replica may arrive well before that of a right one.
        let delay = MILLISECOND..40 * MILLISECOND;
        self.cluster.network.set_faults(Faults { delay, ..Faults::default() });
        let watch = async {
            loop {
                for group in nodes.iter().filter_map(|node| self.group(*node)) {
                    assert_eq!(withheld(&group), None, "a right replica has stopped: {group:?}");
                }
                sleep(2 * MILLISECOND).await;
            }
        };
        tokio::select! {
            () = watch => {}
            () = Box::pin(part) => {}
        }
    }

    /// Waits until all replicas serve the same ring.
    async fn agreed(&self) -> u64 {
        self.write().await;
        let common = async || {
            let mut answers = BTreeSet::new();
            for node in self.cluster.locals(self.id).into_keys() {
                answers.insert(self.rotate(node, 0).await?);
            }
            answers.pop_first().filter(|_| answers.is_empty())
        };
        eventually("the replicas agree", common).await
    }

    pub(crate) fn damage(&self, node: u64, damage: Option<Damage>) -> Option<Damage> {
        let database = self.cluster.hardware[&node].databases.lock().unwrap().get(&self.id)?.clone();
        std::mem::replace(&mut database.lock().unwrap().damage, damage)
    }

    async fn outvoted(&self) {
        self.rotate(self.nodes[0], 1).await.unwrap();
        self.group(self.nodes[0]).unwrap().save_snapshot().await.unwrap();
        faults(self.cluster, self.id).await;
        if self.cluster.releases.lock().unwrap().values().collect::<BTreeSet<_>>().len() > 1 {
            start_one_release(self.cluster).await;
        }
        // A restart or a snapshot of a peer may have spoiled the evidence.
        self.resolve().await;
    }

    async fn recurring(&self) {
        let odd = self.nodes[0];
        let right = self.agreed().await;
        for _ in 0..3 {
            self.rotate(odd, 1).await.unwrap();
            assert_eq!(self.agreed().await, right);
        }
        self.rotate(odd, 1).await.unwrap();
        self.write().await;
        sleep(MINUTE).await;
        assert!(self.group(odd).unwrap().alarms().text(AlarmKind::Withheld).unwrap().contains("3 times"));
        assert_eq!(self.rotate(odd, 0).await, None);
        assert_ne!(self.cluster.leader(self.id), Some(odd));

        // Only its vote makes a majority now.
        self.cluster.kill(self.nodes[1]).await;
        self.write().await;
        self.cluster.start_node(self.nodes[1]).await;
        self.cluster.kill(odd).await;
        self.cluster.start_node(odd).await;
        assert!(
            eventually("the replica is open", async || self.group(odd)).await.condition().withholds_state()
        );
        self.cluster.recover().await;
        assert_eq!(self.agreed().await, right);
    }

    async fn without_majority(&self) {
        let chosen = self.rotate(self.nodes[0], 1).await.unwrap();
        self.rotate(self.nodes[1], 2).await.unwrap();
        self.write().await;
        sleep(30 * SECOND).await;
        for group in self.nodes.iter().map(|node| self.group(*node).unwrap()) {
            assert_eq!(group.condition(), Condition::Disputed);
            assert_eq!(self.rotate(group.node().0, 0).await, None);
        }
        let second = self.group(self.nodes[1]).unwrap();
        assert_eq!(second.differences().await.unwrap().sets.len(), 3);
        self.right.attend();
        for node in &self.nodes[1..] {
            self.group(*node).unwrap().adopt_state(NodeId(self.nodes[0])).await.unwrap();
        }
        assert_eq!(self.agreed().await, chosen);
    }

    async fn upgrade(&self, nodes: &[u64], version: u32) {
        for node in nodes {
            self.cluster.shut_down(*node).await;
            *self.cluster.hardware[node].interpreter.lock().unwrap() = version;
        }
        for node in nodes {
            sleep(fastrand::u32(..4) * SECOND).await;
            self.cluster.start_node(*node).await;
        }
    }

    /// Waits until each replica serves or awaits an upgrade. Returns the answer of the former, and their number.
    async fn served(&self) -> (u64, usize) {
        let settled = async || {
            let mut answers = Vec::new();
            for node in &self.nodes {
                if self.group(*node)?.condition() != (Condition::Standby { awaits_upgrade: true }) {
                    answers.push(
                        self.cluster.locals(self.id).get(node)?.handle.query(&Query::Rotate(0)).await.ok()?,
                    );
                }
            }
            assert!(answers.windows(2).all(|pair| pair[0] == pair[1]), "{answers:?}");
            Some((*answers.first()?, answers.len()))
        };
        sleep(3 * SECOND).await;
        eventually("the replicas settle", settled).await
    }

    async fn new_interpreter(&self) {
        let all = self.cluster.nodes();
        for (bytes, at_once) in [(0, 1), (DEPENDS_ON_VERSION, 1), (DEPENDS_ON_VERSION, all.len())] {
            let version = fastrand::u32(..1 << 30);
            for nodes in all.chunks(at_once) {
                self.append(bytes).await;
                let (before, _) = self.served().await;
                self.upgrade(nodes, version).await;
                let (after, serving) = self.served().await;
                assert!(after == before && (serving >= 2 || bytes > 0), "{before} {after} {serving}");
            }
            self.agreed().await;
        }
        // The results keep differing, so the last node serves alone until it is upgraded.
        let version = fastrand::u32(..1 << 30);
        let last = *self.nodes.iter().max().unwrap();
        let load = async {
            loop {
                self.append(DEPENDS_ON_VERSION).await;
                sleep(SECOND / 10).await;
            }
        };
        let rollout = async {
            for node in all.iter().filter(|node| **node != last) {
                self.upgrade(&[*node], version).await;
                sleep(20 * SECOND).await;
            }
        };
        tokio::select! {
            () = load => {}
            () = rollout => {}
        }
        let (before, _) = self.served().await;
        self.upgrade(&[last], version).await;
        assert_eq!(self.agreed().await, before);
    }

    async fn mixed_interpreters(&self) {
        let version = fastrand::u32(..1 << 30);
        for node in self.cluster.nodes() {
            self.append(DEPENDS_ON_VERSION).await;
            self.upgrade(&[node], version).await;
            faults(self.cluster, self.id).await;
        }
        dismiss_reports(self.cluster).await;
        restart_with_one_release(self.cluster).await;
    }

    /// One of the two replicas that serve goes wrong while the third is on standby.
    async fn wrong_during_upgrade(&self, needs_scans: bool) {
        let [wrong, right, standby] = self.nodes[..] else { panic!("the episode needs three replicas") };
        NEEDS_SCANS.set(needs_scans);
        restart_with_one_release(self.cluster).await;
        self.upgrade(&[standby], 1).await;
        let (before, serving) = self.served().await;
        assert_eq!(serving, 2);
        let fault = async {
            self.rotate(wrong, 1).await.unwrap();
            self.group(right).unwrap().differences().await.unwrap();
            sleep(MINUTE).await;
            assert_eq!(self.group(wrong).unwrap().condition(), Condition::Withheld);
            self.right.attend();
            self.group(wrong).unwrap().adopt_state(NodeId(right)).await.unwrap();
            assert_eq!(self.served().await, (before, 2));
        };
        self.never_stopping(&[right], fault).await;
        self.upgrade(&[wrong, right], 1).await;
    }

    async fn full_disk(&self) {
        let odd = self.nodes[0];
        let Some(database) = self.cluster.hardware[&odd].databases.lock().unwrap().get(&self.id).cloned()
        else {
            return;
        };
        database.lock().unwrap().is_full = true;
        self.rotate(odd, 1).await.unwrap();
        self.write().await;
        sleep(MINUTE).await;
        assert!(
            self.group(odd)
                .unwrap()
                .alarms()
                .text(AlarmKind::Withheld)
                .unwrap()
                .contains("cannot be set aside")
        );
        database.lock().unwrap().is_full = false;
    }

    async fn damaged(&self) {
        for how in [Damage::ByScrub, Damage::ByCommand] {
            self.damage(self.nodes[0], Some(how));
            self.write().await;
            self.cluster.recover().await;
            assert_eq!(self.damage(self.nodes[0], None), None, "{how:?}");
        }
        for damage in [Some(Damage::ByScrub), None] {
            self.nodes.iter().for_each(|node| _ = self.damage(*node, damage));
            self.write().await;
            self.cluster.recover().await;
        }
    }
}

/// Why the replica withholds its state, if it does.
fn withheld(group: &Group) -> Option<String> {
    let kinds = [AlarmKind::Withheld, AlarmKind::StateDisputed, AlarmKind::Unverified];
    kinds
        .into_iter()
        .find_map(|kind| group.alarms().text(kind))
        .filter(|_| group.condition().withholds_state())
}
