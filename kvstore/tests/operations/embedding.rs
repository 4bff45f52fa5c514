//! A node embedded in another program.

use std::path::Path;

use kvstore::{
    net::{Client, PeerTls},
    node::{Config, Node},
    resp::Value,
};
use kvstore_testkit::{HOST, TIMEOUT, free_ports};

fn config(data_dir: &Path) -> Config {
    let mut config = Config::new(1, data_dir);
    config.cluster = Some([(1, format!("{HOST}:{}", free_ports(1)[0]))].into());
    config.resp = Some("127.0.0.1:0".into());
    config.http = Some("127.0.0.1:0".into());
    // Another test installs a CA for the whole process.
    config.tls.peers = Some(PeerTls::Off);
    config
}

async fn start(config: &Config) -> (Node, Client) {
    let node = Node::start(config.clone()).await.expect("the node starts");
    let ready = async {
        while !node.is_ready().await {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, ready).await.expect("the node becomes ready");
    let client = Client::connect(&node.addresses().resp, TIMEOUT).await.expect("a connection");
    (node, client)
}

#[cfg(feature = "wal")]
#[tokio::test]
async fn shutdown_releases_the_ports_and_the_data_directory_and_keeps_the_data() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = config(directory.path());
    let (node, mut client) = start(&config).await;
    assert_eq!(client.call(&[b"INCR", b"counter"]).await.unwrap(), Value::Integer(1));
    let addresses = node.addresses().clone();
    node.shutdown().await;
    assert!(client.call(&[b"PING"]).await.is_err());

    (config.resp, config.http) = (Some(addresses.resp.clone()), Some(addresses.http.clone()));
    let (node, mut client) = start(&config).await;
    assert_eq!(*node.addresses(), addresses);
    assert_eq!(client.call(&[b"INCR", b"counter"]).await.unwrap(), Value::Integer(2));
    node.shutdown().await;
}

#[tokio::test]
async fn the_shutdown_command_is_passed_to_the_embedding_program() {
    let directory = tempfile::tempdir().unwrap();
    let (node, mut client) = start(&config(directory.path())).await;
    client.exchange(b"SHUTDOWN\r\n", 0, drop).await.unwrap();
    tokio::time::timeout(TIMEOUT, node.stop_requested()).await.expect("a request").expect("no failure");
    node.shutdown().await;
}

#[tokio::test]
async fn dropping_a_node_disconnects_its_clients() {
    let directory = tempfile::tempdir().unwrap();
    let (node, mut client) = start(&config(directory.path())).await;
    drop(node);
    let error = client.exchange(b"", 1, drop).await.unwrap_err();
    assert!(!error.to_string().contains("timed out"), "{error}");
}

#[tokio::test]
async fn an_invalid_configuration_is_rejected_before_anything_is_created() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = config(&directory.path().join("data"));
    config.groups = Some(0);
    let error = Node::start(config).await.unwrap_err();
    assert!(error.is_invalid_config() && error.to_string().contains("--groups"), "{error}");
    assert!(!directory.path().join("data").exists());
}
