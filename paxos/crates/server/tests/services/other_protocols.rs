//! A service that listens for a protocol other than HTTP.

use std::{
    io::{self, BufRead as _, BufReader, Write as _},
    net::TcpStream,
};

use paxos_testkit::{HOST, free_ports};

use crate::processes::{Cluster, eventually};

fn draw(port: u16) -> String {
    let exchange = || {
        let mut socket = TcpStream::connect(format!("{HOST}:{port}"))?;
        let mut reply = String::new();
        socket.write_all(b"invoice\n")?;
        BufReader::new(socket).read_line(&mut reply)?;
        io::Result::Ok(reply)
    };
    exchange().unwrap_or_else(|error| error.to_string())
}

#[test]
#[ignore = "slow"]
fn a_line_protocol_is_served_through_a_kill_and_a_restore() {
    let mut cluster = Cluster::new("tickets");
    let ports = free_ports(3);
    let bootstrap = |cluster: &mut Cluster, flags: &str| {
        (1..=3).for_each(|node| cluster.destroy(node));
        for (node, port) in (1..).zip(&ports) {
            cluster.start(node, &format!("{} --lines {HOST}:{port} {flags}", cluster.members()));
        }
        cluster.wait_until_healthy();
    };
    bootstrap(&mut cluster, "");
    assert_eq!(ports.iter().map(|port| draw(*port)).collect::<String>(), "1\n2\n3\n");
    let taken = format!("--cluster 4={} --lines {HOST}:{}", cluster.peer(4), ports[0]);
    cluster.expect(&cluster.serve(4, &taken), 1, "--lines");

    cluster.admin("backup save saved");
    cluster.kill(1);
    eventually("2 of 3 voters are up", || cluster.run(&cluster.remote("status")).1);
    assert_eq!(draw(ports[1]), "4\n");

    bootstrap(&mut cluster, "--restore saved");
    assert_eq!(draw(ports[2]), "4\n");
}
