//! Connections without a login take nothing that users need.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use kvstore_testkit::{Cluster, HOST, TIMEOUT, wire::Client};

fn stranger(cluster: &Cluster, sent: &str) -> TcpStream {
    let mut stream = TcpStream::connect((HOST.ip(), cluster.resp[0])).expect("a connection");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    stream.write_all(sent.as_bytes()).expect("the bytes are sent");
    stream
}

#[test]
fn strangers_get_no_large_buffer_and_lose_their_connections_to_users() {
    let cluster = Cluster::start(1, &["--max-clients", "10"]);
    let mut first = Client::of_node(cluster.resp[0]);
    assert_eq!(first.say("ACL SETUSER default resetpass >secret"), "+OK");

    let header = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$300000\r\n";
    let mut replies = String::new();
    stranger(&cluster, header).read_to_string(&mut replies).expect("the connection is closed");
    assert!(replies.starts_with("-NOAUTH"), "{replies}");

    let _idle: Vec<_> =
        ["", "PING\r\n", "*2\r\n$4\r\nAU"].repeat(10).iter().map(|sent| stranger(&cluster, sent)).collect();
    let pipeline = format!("AUTH secret\r\n{header}{}\r\n", "x".repeat(300_000));
    let _users: Vec<_> = (1..10)
        .map(|_| {
            let mut user = stranger(&cluster, &pipeline);
            let mut replies = [0; 10];
            user.read_exact(&mut replies).expect("two replies");
            assert_eq!(&replies, b"+OK\r\n+OK\r\n");
            user
        })
        .collect();
    assert_eq!(first.say("STRLEN k"), ":300000");
    assert!(Client::of_node(cluster.resp[0]).reply().is_error(), "users do not replace each other");
}
