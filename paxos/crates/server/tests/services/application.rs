//! An `Application` that is written with only the public API.

#[path = "../../examples/application.rs"]
#[allow(dead_code, reason = "its `main`")]
mod example;

use std::{
    io::{self, Read, Write},
    path::Path,
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use paxos::{
    ClusterId, Group, GroupId,
    service::{Error, Handle, Machine, Origin, Replica},
};
use paxos_server::{
    Failure, Program, Server,
    admin::{LocalNode, View},
    backup::{BackupFormat, Directory, OpenMachine, Summary},
    node::{Application, Layout, Opening, Running, Starting},
};
use paxos_transports::client::{self, ClientConfig};

use self::example::{Counter, server};
use crate::embedding::{address, alone, start};

async fn connect(peer: &str, group: u32) -> Handle<Counter> {
    let config = ClientConfig::new(ClusterId::from_name("application"), GroupId(group), [peer]);
    client::connect(config.with_password("secret")).await.unwrap()
}

#[tokio::test]
async fn remote_handles_reach_each_group_before_and_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let peer = address();
    for expected in 1..=2 {
        let node = start(server(), alone(directory.path(), &peer)).await;
        for group in 0..2 {
            let counter = connect(&peer, group).await;
            let mut watch = counter.watch(&());
            assert_eq!(watch.next().await, Ok(expected - 1));
            assert_eq!(counter.call(&()).await, Ok(expected));
            assert_eq!(watch.next().await, Ok(expected));
        }
        node.shutdown().await;
    }
}

#[tokio::test]
async fn an_application_without_a_backup_format_refuses_to_restore() {
    let directory = tempfile::tempdir().unwrap();
    let backup = tempfile::NamedTempFile::new().unwrap();
    let mut config = alone(directory.path(), &address());
    config.node.restore = Some(backup.path().into());
    let error = server().start(config).await.err().unwrap().to_string();
    assert!(error.contains("does not support backups"), "{error}");
}

/// Restores a counter at zero from any file, and does not wait for the restore.
#[derive(Debug)]
struct Impatient;

#[async_trait]
impl Application for Impatient {
    type Replica = Replica<Counter>;

    fn layout(&self) -> Layout {
        let mut layout = Layout::default();
        layout.groups = Some(1);
        layout
    }

    fn backups(&self) -> Arc<dyn BackupFormat> {
        Arc::new(Self)
    }

    fn open(&mut self, opening: &mut Opening<'_>) -> Result<(), Failure> {
        opening.restore(|_| Ok(())).map(drop)
    }

    async fn start(
        self: Box<Self>,
        starting: &Starting,
    ) -> Result<(Self::Replica, Arc<dyn Running>), Failure> {
        let origin =
            if let import @ Origin::Import { .. } = starting.origin() { import } else { Origin::Join };
        let replica = Replica::start(&starting.node, GroupId(0), origin, Machine::new(Counter::default()))
            .await
            .unwrap();
        Ok((replica.clone(), Arc::new(Serving(replica))))
    }
}

#[async_trait(?Send)]
impl BackupFormat for Impatient {
    fn describe(&self, _: &mut dyn Read) -> Result<Summary, Failure> {
        let mut summary = Summary::default();
        summary.id = "any".into();
        summary.groups = 1;
        Ok(summary)
    }

    fn verify(&self, from: &mut dyn Read) -> Result<Summary, Failure> {
        self.describe(from)
    }

    async fn download(
        &self,
        _: &[String],
        _: Duration,
        _: Box<dyn Write + Send>,
    ) -> Result<Summary, Failure> {
        unreachable!()
    }

    async fn salvage(&self, _: &[Directory], _: &Path, _: Box<dyn Write + Send>) -> Result<Summary, Failure> {
        unreachable!()
    }

    fn machines(&self, _: &Path) -> io::Result<OpenMachine> {
        unreachable!()
    }
}

struct Serving(Replica<Counter>);

impl View for Serving {
    fn groups(&self) -> Vec<Group> {
        vec![self.0.group().clone()]
    }
}

#[async_trait]
impl Running for Serving {
    async fn prepare(&self, _: &LocalNode) -> Result<(), Failure> {
        Ok(())
    }
}

#[tokio::test]
async fn the_local_handle_of_an_application_serves_nothing_during_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    std::fs::write(&backup, [0; 100]).unwrap();
    let peers = [address(), address(), address()];
    let restore = async |id: u64| {
        let mut config = alone(&directory.path().join(id.to_string()), "");
        config.node.id = id;
        config.node.cluster = Some((1..).zip(peers.clone()).collect());
        config.node.restore = Some(backup.clone());
        Server::application(Program::new("application"), Impatient).start(config).await.unwrap()
    };
    let first = restore(1).await;
    first.replica().group().read_barrier().await.unwrap();
    assert!(matches!(first.replica().handle().query(&()).await, Err(Error::Unavailable(_))));
    let _others = [restore(2).await, restore(3).await];
    first.ready().await.unwrap();
    assert_eq!(first.replica().handle().call(&()).await, Ok(1));
}
