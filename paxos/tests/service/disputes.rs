//! The episodes in which the evidence does not show which state is right. `right_state` checks that it survives them.

use paxos::{Group, NodeId, alarm::AlarmKind};
use tokio::time::sleep;

use crate::{
    MINUTE, SECOND,
    cluster::eventually,
    divergence::{Shard, start_one_release},
    faults::{elect, faults, restart},
    journal::{FAULTY, Query, TRIGGERS_BUG},
    on_disk::{Damage, NEEDS_SCANS},
};

impl Shard<'_> {
    fn has_alarm(&self, node: u64, kinds: &[AlarmKind]) -> bool {
        self.group(node)
            .is_some_and(|group| group.alarms().list().iter().any(|alarm| kinds.contains(&alarm.kind)))
    }

    async fn until_disputed(&self, nodes: &[u64]) {
        self.write().await;
        let is_disputed =
            async || nodes.iter().all(|it| self.has_alarm(*it, &[AlarmKind::StateDisputed])).then_some(());
        eventually("the dispute is noticed", is_disputed).await;
    }

    async fn save_snapshots(&self) {
        for group in self.cluster.groups(self.id) {
            let _ = group.save_snapshot().await;
        }
    }

    /// With the settings for a short log, a replica that has missed this needs a snapshot.
    async fn write_much(&self) {
        let remote = self.cluster.remote(self.id).await;
        for _ in 0..150 {
            let _ = remote.clone().append(0).await;
        }
        self.save_snapshots().await;
    }

    async fn keep_writing(&self, seconds: u32) {
        for _ in 0..seconds / 5 {
            self.write().await;
            sleep(5 * SECOND).await;
        }
    }

    /// Does what `member adopt --force` does, for a voter that has the right state if there is one.
    pub(crate) async fn resolve(&self) {
        self.cluster.end_faults().await;
        self.keep_writing(30).await;
        self.right.attend();
        let choose = async || {
            let groups = self.cluster.replicas(self.id);
            let voters: Vec<_> = groups.first()?.membership().borrow().voters().collect();
            // The comparison omits a replica that waits for a snapshot.
            let applied = |group: &Group| group.metrics().applied_index.get();
            let newest = groups.iter().map(applied).max()?;
            let candidates = groups.iter().filter(|it| voters.contains(&it.node()) && applied(it) == newest);
            let donor = candidates.max_by_key(|group| self.right.is_at(group.node().0))?;
            donor.keep_state().await.ok()?;
            let found = donor.differences().await.ok().filter(|found| found.missing.is_empty())?;
            for node in found.sets.iter().filter(|set| !set.contains(&donor.node())).flatten() {
                self.group(node.0)?.adopt_state(donor.node()).await.ok()?;
            }
            (found.sets.len() == 1).then_some(())
        };
        eventually("an operator has chosen a state", choose).await;
        // A replica that has been moved away is kept until then.
        for group in self.cluster.replicas(self.id) {
            let _ = group.dismiss_replaced_state().await;
        }
    }

    pub(crate) async fn two_wrong(&self) {
        self.rotate(self.nodes[0], 1).await.unwrap();
        self.rotate(self.nodes[1], 2).await.unwrap();
        self.save_snapshots().await;
        self.until_disputed(&self.nodes).await;
        faults(self.cluster, self.id).await;
        start_one_release(self.cluster).await;
        self.resolve().await;
    }

    /// Two replicas differ while the third is away. It returns, perhaps with an empty disk, and copies the wrong one
    /// unless the difference is known by then.
    pub(crate) async fn copy_votes(&self) {
        let [wrong, right, third] = self.nodes[..] else { return };
        self.cluster.shut_down(third).await;
        elect(self.cluster, self.id, wrong).await;
        self.write_much().await;
        self.rotate(wrong, 1).await.unwrap();
        self.write().await;
        self.save_snapshots().await;
        if fastrand::u8(..4) == 0 {
            self.until_disputed(&[wrong, right]).await;
        }
        if self.cluster.placement().is_none() && fastrand::bool() {
            self.cluster.lose_disk(third).await;
        }
        self.cluster.network.cut_one_way(NodeId(right), NodeId(third));
        self.cluster.start_node(third).await;
        sleep(10 * SECOND).await;
        self.resolve().await;
    }

    /// The only right replica misses so much that it needs a snapshot.
    pub(crate) async fn right_falls_behind(&self) {
        let right = *self.nodes.last().unwrap();
        for (by, node) in (1..).zip(self.nodes.iter().filter(|node| **node != right)) {
            self.rotate(*node, by).await.unwrap();
        }
        self.until_disputed(&self.nodes).await;
        self.cluster.shut_down(right).await;
        // The log grows only if some state serves.
        self.group(self.nodes[0]).unwrap().keep_state().await.unwrap();
        self.write_much().await;
        self.resolve().await;
    }

    async fn deploy(&self, nodes: &[u64], release: u32) {
        for node in nodes {
            restart(self.cluster, *node, release).await;
            self.keep_writing(10).await;
        }
    }

    /// All replicas but one run a faulty release when a command triggers its bug.
    pub(crate) async fn faulty_release(&self) {
        let all = self.cluster.nodes();
        let right = self.nodes[0];
        let others: Vec<_> = all.iter().copied().filter(|node| *node != right).collect();
        let had_reached_all = fastrand::bool();
        let harmless = async {
            self.deploy(&all, 2).await;
            self.deploy(&others, FAULTY).await;
            if had_reached_all {
                // The rollback has begun before the bug strikes.
                self.deploy(&[right], FAULTY).await;
                self.deploy(&[right], 2).await;
            }
        };
        self.never_stopping(&all, harmless).await;
        assert!(
            !self.has_alarm(right, &[AlarmKind::StateDiffers, AlarmKind::StateDisputed]),
            "a false alarm"
        );
        self.append(TRIGGERS_BUG).await;
        sleep(MINUTE).await;
        let kinds = [AlarmKind::StateDiffers, AlarmKind::StateDisputed, AlarmKind::Withheld];
        assert!(self.nodes.iter().all(|node| self.has_alarm(*node, &kinds)), "the difference is not shown");
        self.save_snapshots().await;
        if fastrand::bool() {
            // Nobody stops the rollout. To give a node the release on which all had agreed is to choose its results.
            if had_reached_all {
                self.right.attend();
            }
            self.deploy(&[right], FAULTY).await;
            self.deploy(&[right], 2).await;
        }
        self.deploy(&others, 2).await;
        self.resolve().await;
    }

    /// The database of the replica that takes over has a difference that its digest omits.
    pub(crate) async fn wrong_before_upgrade(&self) {
        let version = fastrand::u32(..1 << 30);
        for node in self.cluster.nodes() {
            self.cluster.shut_down(node).await;
            *self.cluster.hardware[&node].interpreter.lock().unwrap() = version;
        }
        let first = self.nodes.iter().min().unwrap();
        self.cluster.hardware[first].databases.lock().unwrap()[&self.id].lock().unwrap().rotate_ring();
        self.resolve().await;
    }

    /// An operator adopts a state that no replay gives, and then rebuilds each node as soon as all are in sync.
    pub(crate) async fn rebuilds_after_adoption(&self) {
        NEEDS_SCANS.set(true);
        start_one_release(self.cluster).await;
        self.cluster.recover().await;
        self.right.attend();
        let chosen = self.rotate(self.nodes[0], 1).await.unwrap();
        self.rotate(self.nodes[1], 2).await.unwrap();
        self.group(self.nodes[0]).unwrap().differences().await.unwrap();
        self.until_disputed(&self.nodes).await;
        for node in &self.nodes[1..] {
            self.group(*node).unwrap().adopt_state(NodeId(self.nodes[0])).await.unwrap();
        }
        let are_in_sync = async || {
            for node in &self.nodes {
                self.group(*node)?.in_sync(0).await.in_sync.then_some(())?;
                assert_eq!(self.rotate(*node, 0).await?, chosen, "node {node} is in sync with another state");
            }
            Some(())
        };
        eventually("the adoption is confirmed", are_in_sync).await;
        // Only the chosen replica still has the whole log, so the others replay it while that one leads.
        for node in self.nodes.iter().rev() {
            elect(self.cluster, self.id, self.nodes[0]).await;
            self.cluster.lose_disk(*node).await;
            self.cluster.start_node(*node).await;
            eventually("the node is rebuilt", are_in_sync).await;
        }
    }

    /// Nothing but a repair makes `agreed` return.
    pub(crate) async fn unreadable(&self) {
        self.query(self.nodes[0], Query::Corrupt).await.unwrap();
    }

    /// The only other voter with data is rebuilt, and the snapshot for it finds damage.
    pub(crate) async fn damaged_during_rebuild(&self) {
        let [only, rebuilt] = self.nodes[..] else { return };
        self.write_much().await;
        self.cluster.lose_disk(rebuilt).await;
        // After a restart, it has no snapshot left from an earlier transfer.
        self.cluster.shut_down(only).await;
        self.damage(only, Some(Damage::BySnapshot));
        self.cluster.start_node(only).await;
        self.write_much().await;
        self.cluster.start_node(rebuilt).await;
        sleep(2 * MINUTE).await;
        self.write().await;
        self.damage(only, None);
    }
}
