//! A sharded cluster, as its operator and a cluster client see it.

use std::{collections::BTreeMap, net::TcpStream, process::Command};

use kvstore_testkit::{
    Cluster, HOST, eventually, kvstore,
    wire::{self, Client, Reply},
};
use serde_json::Value;

pub(super) const GROUPS: usize = 7;

pub(super) fn flags<'a>(more: &[&'a str]) -> Vec<&'a str> {
    [&["--route", "redirect", "--groups", "7", "--snapshot-entries", "200", "--snapshot-tail", "20"], more]
        .concat()
}

/// Five nodes that have divided the groups among them.
pub(super) fn start(more: &[&str]) -> Cluster {
    let cluster = Cluster::start(5, &flags(&[&["--sharded"], more].concat()));
    settle(&cluster, &[1, 2, 3, 4, 5]);
    cluster
}

pub(super) fn endpoint(cluster: &Cluster, node: usize) -> String {
    format!("{HOST}:{}", cluster.resp[node - 1])
}

pub(super) fn finish(mut command: Command) -> Result<String, String> {
    let output = command.output().expect("the program runs");
    let [stdout, stderr] = [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
    if output.status.success() { Ok(stdout + &stderr) } else { Err(stdout + &stderr) }
}

/// Runs a subcommand with `node` as its only endpoint.
pub(super) fn operate(cluster: &Cluster, node: usize, line: &str) -> Result<String, String> {
    let line = format!("{line} --endpoints {}", endpoint(cluster, node));
    finish(kvstore(&line.split(' ').collect::<Vec<_>>()))
}

/// Each group's voters.
pub(super) fn voters(cluster: &Cluster, node: usize) -> Result<BTreeMap<usize, Vec<usize>>, String> {
    let report: Value = serde_json::from_str(&operate(cluster, node, "placement show -o json")?).unwrap();
    let groups = report["groups"].as_array().unwrap();
    if groups.is_empty() || groups.iter().any(|group| !group["activity"].is_null()) {
        return Err(report.to_string());
    }
    let entry =
        |group: &Value| serde_json::from_value(serde_json::json!([group["group"], group["voters"]])).unwrap();
    Ok(groups.iter().map(entry).collect())
}

/// Waits until `nodes` share all replicas evenly, have deleted their others, and the preferred leaders lead.
pub(super) fn settle(cluster: &Cluster, nodes: &[usize]) {
    let is_settled = || {
        let voters = voters(cluster, nodes[0])?;
        let share = 3 * voters.len() / nodes.len();
        let mut total = 0;
        for node in nodes {
            let status = cluster.status(*node).map_err(|error| error.to_string())?;
            let held = status["groups"].as_array().unwrap().len() - 1;
            let leaders = status["placement"]["groups"].as_array().into_iter().flatten();
            let is_leading = leaders.filter(|it| it["preferred_leader"] == *node).all(|it| {
                status["groups"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .any(|own| own["group"] == it["group"] && own["is_leader"] == true)
            });
            if status["ready"] != true || !(share..=share + 1).contains(&held) || !is_leading {
                return Err(format!("node {node}: {voters:?} {} {}", status["alarms"], status["placement"]));
            }
            total += held;
        }
        if total == 3 * voters.len() { Ok(()) } else { Err(format!("{voters:?}")) }
    };
    eventually("placement settles", is_settled);
}

pub(super) fn connect(cluster: &Cluster, node: usize) -> Client {
    Client::of_node(cluster.resp[node - 1])
}

/// A client that follows redirects.
pub(super) struct Follower {
    port: u16,
    clients: BTreeMap<u16, Client>,
}

impl Follower {
    pub(super) fn new(cluster: &Cluster, node: usize) -> Self {
        Self { port: cluster.resp[node - 1], clients: BTreeMap::new() }
    }

    /// The node that has answered last.
    pub(super) fn node(&self, cluster: &Cluster) -> usize {
        cluster.resp.iter().position(|port| *port == self.port).unwrap() + 1
    }

    pub(super) fn ask(&mut self, command: &wire::Command) -> Reply {
        eventually("a node serves the key", || {
            for _ in 0..5 {
                let reply = self
                    .clients
                    .entry(self.port)
                    .or_insert_with(|| Client::of_node(self.port))
                    .ask(command.clone());
                let line = String::from_utf8_lossy(&reply.line).into_owned();
                match line.trim_end().rsplit_once(':').filter(|_| line.starts_with("-MOVED")) {
                    Some((_, port)) if TcpStream::connect(format!("{HOST}:{port}")).is_ok() => {
                        self.port = port.parse().unwrap();
                    }
                    None if !line.starts_with("-CLUSTERDOWN") => return Ok(reply),
                    _ => return Err(line),
                }
            }
            Err("too many redirects".into())
        })
    }

    pub(super) fn say(&mut self, line: &str) -> String {
        self.ask(&wire::command(line)).to_string()
    }
}

pub(super) fn fill(cluster: &Cluster, keys: usize) {
    let mut client = Follower::new(cluster, 1);
    for key in 0..keys {
        assert_eq!(client.say(&format!("SET key-{key} {key:0700}")), "+OK");
    }
}

/// All keys in order, by `CLUSTERSCAN`, with each page from another of `nodes`.
pub(super) fn all_keys(cluster: &Cluster, nodes: &[usize]) -> Vec<String> {
    let mut cursor = String::from("0");
    let mut keys = Vec::new();
    for node in nodes.iter().cycle() {
        let page =
            Follower::new(cluster, *node).ask(&wire::command(&format!("CLUSTERSCAN {cursor} COUNT 50")));
        keys.extend(page.items[1].items.iter().map(|key| String::from_utf8(key.text.clone()).unwrap()));
        cursor = String::from_utf8(page.items[0].text.clone()).unwrap();
        if cursor == "0" {
            break;
        }
    }
    keys.sort();
    keys
}

#[track_caller]
pub(super) fn assert_filled(cluster: &Cluster, node: usize, keys: usize) {
    let mut client = Follower::new(cluster, node);
    for key in 0..keys {
        assert_eq!(
            client.ask(&wire::command(&format!("GET key-{key}"))).text,
            format!("{key:0700}").as_bytes()
        );
    }
}

pub(super) fn load_function(client: &mut Follower) {
    let source = "#!lua name=shop\nredis.register_function('size', function(keys) return redis.call('STRLEN', keys[1]) end)";
    let command = [wire::command("FUNCTION LOAD"), vec![source.into()]].concat();
    assert_eq!(client.ask(&command).text, b"shop");
}
