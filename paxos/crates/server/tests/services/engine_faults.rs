//! A key-value service whose engine fails on one node.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use paxos::{NodeId, internal::GroupExt as _};
use paxos_server::{
    kv::{self, Engine, EnginePlugin, EngineView, KvMachine},
    testing::Cluster,
};
use tokio::time::sleep;

use crate::totals::{Command::Add, InEngine};

/// The commits in these directories fail.
static FAULTS: Mutex<BTreeMap<PathBuf, ErrorKind>> = Mutex::new(BTreeMap::new());
static FAULTY: EnginePlugin =
    EnginePlugin::new("faulty", |path| Ok(Box::new(Faulty((kv::LEVELDB.open)(path)?, path.into()))));

struct Faulty(Box<dyn Engine>, PathBuf);

impl Engine for Faulty {
    fn view(&self) -> io::Result<Box<dyn EngineView>> {
        self.0.view()
    }

    fn commit(&self, batch: &[(&[u8], Option<&[u8]>)]) -> io::Result<()> {
        let fault = FAULTS.lock().unwrap().get(&self.1).copied();
        fault.map_or_else(|| self.0.commit(batch), |kind| Err(kind.into()))
    }
}

/// Makes the commits in one directory of node 2 fail, until the returned function is called.
async fn with_fault(name: &str, kind: ErrorKind) -> (Cluster<KvMachine<InEngine>>, impl FnOnce()) {
    let last = Arc::new(Mutex::new(PathBuf::new()));
    let opened = last.clone();
    let open = move |directory: &Path| {
        *opened.lock().unwrap() = directory.into();
        kv::open(directory, &FAULTY)
    };
    let mut cluster = Cluster::start_with(open).await;
    cluster.restart(2).await;
    cluster.replica(2).handle().call(&Add(1)).await.unwrap().unwrap();
    let path = last.lock().unwrap().join(name);
    FAULTS.lock().unwrap().insert(path.clone(), kind);
    (cluster, move || _ = FAULTS.lock().unwrap().remove(&path))
}

async fn until_it_serves(cluster: &Cluster<KvMachine<InEngine>>) {
    let second = cluster.replica(2);
    while second.group().condition().withholds_state() || second.handle().query(&()).await != Ok(1) {
        assert_eq!(second.group().status().await.halted, None);
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_restore_is_repeated_after_a_full_disk() {
    let (cluster, free) = with_fault("incoming", ErrorKind::StorageFull).await;
    let group = cluster.replica(2).group().clone();
    let operator = async {
        while !group.status().await.snapshots_off.is_some_and(|why| why.contains("keeps trying")) {
            sleep(Duration::from_millis(20)).await;
        }
        free();
        Ok(())
    };
    tokio::try_join!(group.adopt_state(NodeId(1)), operator).unwrap();
    until_it_serves(&cluster).await;
}

#[tokio::test]
async fn damage_that_the_first_commit_of_a_start_finds_is_repaired() {
    let (mut cluster, _) = with_fault("1.faulty", ErrorKind::InvalidData).await;
    cluster.restart(2).await;
    until_it_serves(&cluster).await;
    assert!(cluster.replica(2).group().last_repair().is_some());
}
