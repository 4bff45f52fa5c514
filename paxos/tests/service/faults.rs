//! Random faults under load, which several episodes use.

use std::{sync::Arc, time::Duration};

use paxos::{GroupId, NodeId};
use paxos_transports::in_process::Faults;
use tokio::{sync::watch, task::JoinSet, time::sleep};

use crate::{
    MILLISECOND, SECOND,
    clients::Caller,
    cluster::{Cluster, eventually},
    hardware::Speed,
    oracle,
};

/// A watch and a feed for each of some handles.
pub(crate) struct Observers {
    _tasks: JoinSet<()>,
    pub(crate) shown: Vec<watch::Receiver<Option<u64>>>,
}

impl Observers {
    pub(crate) fn new(callers: impl IntoIterator<Item = Caller>) -> Self {
        let mut tasks = JoinSet::new();
        let mut shown = Vec::new();
        for caller in callers {
            let (watched, answer) = watch::channel(None);
            let (followed, position) = watch::channel(None);
            tasks.spawn(caller.clone().watch(watched));
            tasks.spawn(caller.follow(followed));
            shown.extend([answer, position]);
        }
        Self { _tasks: tasks, shown }
    }

    pub(crate) async fn see_a_call_of(&self, caller: &Caller) {
        let index = eventually("a call succeeds", async || caller.clone().append(0).await.ok()).await;
        let have_seen = async || self.shown.iter().all(|shown| *shown.borrow() > Some(index)).then_some(());
        eventually("all watches and feeds have the last command", have_seen).await;
    }
}

/// Overlapping faults of all kinds. The oracle checks the order and the outcomes of the calls.
pub(crate) async fn faults(cluster: &Arc<Cluster>, shard: GroupId) {
    let remote = cluster.remote(shard).await;
    let observers = Observers::new([remote.clone()]);
    let _local_observers = Observers::new(fastrand::choice(cluster.locals(shard).into_values()));
    let work = async {
        loop {
            remote.burst();
            fastrand::choice(cluster.locals(shard).values()).inspect(|local| local.burst());
            sleep((1 << fastrand::u32(..10)) * MILLISECOND).await;
        }
    };
    let disturb = async {
        for _ in 0..12 {
            sleep(fastrand::u32(..2_500) * MILLISECOND).await;
            inject(cluster, shard).await;
        }
        cluster.end_faults().await;
        sleep(2 * SECOND).await;
    };
    tokio::select! {
        () = work => {}
        () = disturb => {}
    }
    tokio::select! {
        () = observers.see_a_call_of(&remote) => {}
        () = eventually("a call succeeds", async || cluster.is_disputed(shard).then_some(())) => {}
    }
}

async fn inject(cluster: &Cluster, shard: GroupId) {
    let any = fastrand::choice(cluster.nodes()).unwrap();
    let node = cluster.leader(shard).filter(|_| fastrand::bool()).unwrap_or(any);
    let hardware = &cluster.hardware[&node];
    let fault = fastrand::u8(..17);
    oracle::note(format_args!("fault {fault} at node {node}"));
    match fault {
        0 => cluster.kill(node).await,
        1 => cluster.shut_down(node).await,
        2 => cluster.network.isolate(NodeId(node)),
        3 => cluster.network.cut_one_way(NodeId(node), NodeId(any)),
        4 => {
            let delay = Duration::ZERO..fastrand::u32(1..200) * MILLISECOND;
            cluster.network.set_faults(Faults { drop_rate: 0.05, duplicate_rate: 0.05, delay });
        }
        5 => _ = hardware.speed.send_replace(Speed::Hung),
        6 => cluster.set_disks(Speed::PerSync((1 << fastrand::u32(4..12)) * MILLISECOND)),
        7 | 8 => _ = hardware.stalls[fastrand::usize(..2)].send_replace(true),
        9 => cluster.break_connections(node),
        10 => elect(cluster, shard, any).await,
        11 => {
            if let Some(placement) = cluster.placement() {
                tokio::spawn(async move { placement.pin(shard, [NodeId(any)].into()).await });
            }
        }
        // Node 1 keeps the old release, so the others can be rolled back.
        12 if node > 1 && cluster.releases.lock().unwrap()[&1] == 1 => {
            restart(cluster, node, fastrand::u32(1..3)).await;
        }
        13 => _ = hardware.clock_error.send_replace(fastrand::i64(-1_000..1_000) << fastrand::u32(..28)),
        _ => cluster.end_faults().await,
    }
}

pub(crate) async fn restart(cluster: &Cluster, node: u64, release: u32) {
    cluster.shut_down(node).await;
    cluster.releases.lock().unwrap().insert(node, release);
    cluster.start_node(node).await;
}

pub(crate) async fn elect(cluster: &Cluster, shard: GroupId, node: u64) {
    if let Some(group) = cluster.groups(shard).first() {
        let _ = group.transfer_leadership(NodeId(node)).await;
    }
}
