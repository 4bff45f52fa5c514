//! A service that listens for a protocol other than HTTP.

use std::{
    io::{self, BufRead as _, BufReader, Write as _},
    net::TcpStream,
    process::Command,
    time::Duration,
};

use paxos_server::{Certificates, Config, PeerTls, Server, axum::Router, net::Acceptor};
use paxos_testkit::{HOST, free_ports, has_tool};
use tokio::{io::AsyncWriteExt as _, task::spawn_blocking};

use crate::{
    last_release::released,
    processes::{Cluster, eventually},
    totals::Total,
};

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

#[test]
#[ignore = "needs tools"]
fn the_pipelines_of_either_release_work_throughout_an_upgrade_and_a_rollback() {
    let Some((mut cluster, steps)) = released("tickets") else { return };
    let ports = free_ports(3);
    let flags = |node: usize| format!("--lines {HOST}:{}", ports[node - 1]);
    for node in 1..=3 {
        cluster.start(node, &format!("{} {}", cluster.members(), flags(node)));
    }
    cluster.wait_until_healthy();
    let mut last = 0;
    let mut draw_at_each_node = || {
        for port in &ports {
            last += 1;
            assert_eq!(draw(*port), format!("{last}\n"));
        }
    };
    draw_at_each_node();
    for (node, program) in steps {
        cluster.stop(node);
        cluster.program = program;
        cluster.start(node, &flags(node));
        cluster.wait_until_healthy();
        draw_at_each_node();
    }
}

/// Each client of its own listener receives the protocol that it has negotiated.
fn greeter(address: String) -> Server<paxos::service::Replica<Total>> {
    Server::in_memory("greeter", Total::default()).routes(|_| Router::new()).listen(move |ports| {
        let acceptor = ports.certificates().map(|it| Acceptor::new(it, false, "").with_alpn(&["two", "one"]));
        let port = ports.bind_with_tls(("--greet", None), ("--tls-greet", Some(&address)), acceptor)?;
        ports.serve("greetings", Duration::ZERO, async move |_| {
            while let Ok((client, _)) = port.listeners.accept().await {
                let Ok(mut client) = client.establish().await else { continue };
                let greeting = format!("speaking {:?}", client.alpn_protocol());
                client.write_all(greeting.as_bytes()).await.unwrap();
            }
        });
        Ok(())
    })
}

#[tokio::test]
#[ignore = "needs tools"]
async fn a_listener_has_the_nodes_certificates_and_its_own_alpn_and_the_members_know_its_address() {
    if !has_tool("openssl") {
        return;
    }
    let files = Cluster::new("tickets");
    files.ok(&format!("certs tls --nodes {HOST},{HOST}"));
    let addresses: Vec<_> = free_ports(8).iter().map(|port| format!("{HOST}:{port}")).collect();
    let start = async |id: u64, own: &[String]| {
        let mut config = Config::new(id, files.path(&id.to_string()));
        let pair = (files.path("tls/node-1.crt"), files.path("tls/node-1.key"));
        config.certificates =
            Some(Certificates::from_files(Some(pair), Some(files.path("tls/ca.crt"))).unwrap());
        config.tls_peers = Some(PeerTls::Off);
        config.node.cluster = Some([(1, addresses[0].clone()), (2, addresses[4].clone())].into());
        config.http = Some(own[1].clone());
        config.listen = None;
        config.tls_listen = Some(own[2].clone());
        greeter(own[3].clone()).start(config).await.unwrap()
    };
    let (first, second) = tokio::join!(start(1, &addresses[..4]), start(2, &addresses[4..]));
    first.ready().await.unwrap();
    assert_eq!(first.replica().group().cluster(), second.replica().group().cluster());
    let members = first.members().clone();
    let check = move || {
        eventually(&format!("Some(\"https://{}\")", addresses[6]), || {
            format!("{:?}", members.list()[1].url())
        });
        let listed = members.list();
        assert_eq!(
            listed.iter().map(|it| it.address("--tls-greet").unwrap()).collect::<Vec<_>>(),
            [&addresses[3], &addresses[7]]
        );
        for (port, offered, expected) in [
            (7, "one,two", "speaking Some(\"two\")"),
            (7, "three", "no application protocol"),
            (6, "http/1.1,h2", "ALPN protocol: h2"),
            (6, "http/1.1", "ALPN protocol: http/1.1"),
        ] {
            let mut client = Command::new("openssl");
            client
                .args(["s_client", "-connect", &addresses[port], "-alpn", offered])
                .args((port == 7).then_some("-ign_eof"));
            let output = client.output().unwrap();
            let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            assert!(printed.contains(expected), "{printed}");
        }
    };
    spawn_blocking(check).await.unwrap();
}
