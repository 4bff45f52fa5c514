//! An `Application` that is written with only the public API.

#[path = "../../examples/application.rs"]
#[allow(dead_code, reason = "its `main`")]
mod example;

use paxos::{ClusterId, GroupId, service::Handle};
use paxos_transports::client::{self, ClientConfig};

use self::example::{Counter, server};
use crate::embedding::{address, alone, start};

async fn connect(peer: &str, group: u32) -> Handle<Counter> {
    let config = ClientConfig::new(ClusterId::from_name("application"), GroupId(group), [peer]);
    client::connect(config).await.unwrap()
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
