//! A node in a program that has its own flags and its own HTTP server.

use std::{fs, time::Duration};

use axum::{Extension, Router, routing::get};
use clap::{Arg, Command};
use paxos::service::Replica;
use paxos_server::{Admin, Draining, HttpError, Secret, Server};
use paxos_testkit::http;
use tokio::{
    net::TcpListener,
    sync::mpsc,
    task::{JoinHandle, spawn_blocking},
    time::timeout,
};

use crate::embedding::{Counter, address, alone, start};

fn server() -> Server<Replica<Counter>> {
    Server::in_memory("counter", Counter::default())
}

fn parse(line: &str) -> clap::ArgMatches {
    let own = Command::new("own").args(["id", "listen"].map(|name| Arg::new(name).long(name)));
    server().add_flags(own.no_binary_name(true)).try_get_matches_from(line.split(' ')).unwrap()
}

fn fetch(address: &str, path: &'static str) -> JoinHandle<(u16, String)> {
    let port = address.rsplit_once(':').unwrap().1.parse().unwrap();
    spawn_blocking(move || http::get(port, path).map(|it| (it.status, it.body)).unwrap())
}

#[test]
fn the_flags_of_the_node_yield_to_the_programs_own() {
    let matches = parse("--id mine --node-id 2 --join a:1,b:1 --join c:1 --lease-reads");
    let node = server().config(&matches).unwrap().node;
    assert_eq!(matches.get_one::<String>("id").unwrap(), "mine");
    assert_eq!(
        (node.id, node.join.len(), node.lease_reads, node.data_dir),
        (2, 3, true, "counter-data".into())
    );
    let error = server().config(&parse("--node-id 1 --election-timeout soon")).unwrap_err();
    assert!(error.to_string().contains("--election-timeout"), "{error}");
}

#[tokio::test]
async fn the_node_is_administered_on_the_programs_port_and_a_long_poll_is_answered_at_the_end() {
    let directory = tempfile::tempdir().unwrap();
    let own = address();
    let peer = address();
    let root = directory.path().display();
    let (polls, mut polling) = mpsc::unbounded_channel();
    fs::write(directory.path().join("password"), "secret").unwrap();
    let flags = format!(
        "--node-id 1 --cluster 1={peer} --data-dir {root}/data --password-file {root}/password --http off \
         --advertise-http http://{own}"
    );
    let mut listener = TcpListener::bind(&own).await.ok();
    let mut poll = None;
    let client = async {
        poll = Some(fetch(&own, "/"));
        polling.recv().await;
        assert_eq!(fetch(&own, "/status").await.unwrap().0, 401);
        let admin = Admin::new("counter", [&own]).with_password(Secret("secret".into()));
        admin.backup(directory.path().join("backup")).await.unwrap();
    };
    let running = Server::embed(server, server().config(&parse(&flags)).unwrap(), client, async |node| {
        node.ready().await?;
        let counter = node.replica().handle();
        let polls = polls.clone();
        let wait = async move || {
            Ok::<_, HttpError>(counter.wait_for(&(), |_| polls.send(()).is_err()).await?.to_string())
        };
        let routes = Router::new().route("/", get(wait)).fallback_service(node.routes()?);
        Ok(axum::serve(listener.take().unwrap(), routes)
            .with_graceful_shutdown(node.draining().wait())
            .await?)
    });
    timeout(Duration::from_mins(1), Box::pin(running)).await.unwrap().unwrap();
    assert_eq!(
        poll.unwrap().await.unwrap(),
        (503, "the service is unavailable: this node is shutting down\n".into())
    );
}

#[tokio::test]
async fn a_route_learns_when_to_drain_and_routes_without_a_password_are_not_handed_out() {
    let directory = tempfile::tempdir().unwrap();
    let listen = address();
    let (polls, mut polling) = mpsc::unbounded_channel();
    let wait = async move |Extension(draining): Extension<Draining>| {
        polls.send(()).unwrap();
        draining.wait().await;
        "bye"
    };
    let mut config = alone(directory.path(), &address());
    config.listen = Some(listen.clone());
    config.password = None;
    let node = start(server().routes(|_| Router::new().route("/", get(wait))), config).await;
    assert!(node.routes().is_err());
    let poll = fetch(&listen, "/");
    polling.recv().await;
    node.shutdown().await;
    assert_eq!(poll.await.unwrap(), (200, "bye".into()));
}
