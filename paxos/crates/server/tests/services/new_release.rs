//! A release with another `apply` never serves a history that it has rewritten.

use std::{fs, io::Write as _, path::PathBuf};

use paxos_testkit::has_tool;

use crate::processes::{Cluster, eventually};

const REFUSAL: &str = "has not reached the state that the previous one had";

/// A cluster of the program `kinds`.
struct Service {
    cluster: Cluster,
    nodes: Vec<usize>,
    flags: String,
    /// The executables of the first release, and of any other.
    programs: [PathBuf; 2],
}

impl Service {
    fn new(kind: &'static str, nodes: usize, flags: &str) -> Option<Self> {
        has_tool("curl").then_some(())?;
        let cluster = Cluster::new("kinds");
        let other = cluster.path("next-release");
        fs::copy(&cluster.program, &other).unwrap();
        fs::File::options().append(true).open(&other).unwrap().write_all(b"another length").unwrap();
        let nodes = Vec::from_iter(1..=nodes);
        let members: Vec<_> = nodes.iter().map(|node| format!("{node}={}", cluster.peer(*node))).collect();
        let archive = format!("file://{}", cluster.path("archive").display());
        let flags = format!("--cluster {} {}", members.join(","), flags.replace("URL", &archive));
        let mut service = Self { programs: [cluster.program.clone(), other], cluster, nodes, flags };
        service.start(0, kind);
        service.expect_total(0);
        Some(service)
    }

    /// Kills the nodes first, if they run.
    fn start(&mut self, program: usize, release: &'static str) {
        self.cluster.program = self.programs[program].clone();
        self.cluster.release = release;
        self.nodes.iter().for_each(|node| self.cluster.kill(*node));
        self.nodes.iter().for_each(|node| self.cluster.start(*node, &self.flags));
    }

    /// Returns once every node has recorded a digest that covers the command.
    fn add(&self, amount: i64) {
        let records = || {
            let path = |node| self.cluster.path(&format!("{node}/snapshots/group-1/digest"));
            self.nodes.iter().map(|node| fs::read(path(node)).ok()).collect::<Vec<_>>()
        };
        // The first change may come from a digest that was taken earlier.
        for amount in [amount, 0] {
            let before = records();
            assert!(self.cluster.get(1, &format!("/add/{amount}")).starts_with("{\"Ok\""));
            paxos_testkit::eventually("new digests", || {
                records()
                    .iter()
                    .zip(&before)
                    .all(|(now, before)| now != before)
                    .then_some(())
                    .ok_or("unchanged")
            });
        }
    }

    fn stop(&mut self) {
        self.nodes.iter().for_each(|node| self.cluster.stop(*node));
    }

    #[track_caller]
    fn expect_total(&self, total: i64) {
        for node in &self.nodes {
            assert_eq!(eventually(" 200", || self.cluster.get(*node, "/")), format!("{total} 200"));
        }
    }

    #[track_caller]
    fn expect_refusal(&self) {
        for node in &self.nodes {
            eventually(REFUSAL, || {
                let answer = self.cluster.get(*node, "/");
                assert!(!answer.ends_with(" 200"), "node {node} answers {answer}");
                self.cluster.curl(&self.cluster.http(*node), "/status", &[])
            });
        }
        eventually("(4, ", || format!("{:?}", self.cluster.run(&self.cluster.remote("status"))));
    }
}

#[test]
#[ignore = "slow"]
fn after_a_graceful_shutdown_a_stricter_release_has_what_was_acknowledged() {
    let Some(mut service) = Service::new("memory", 3, "") else { return };
    service.add(500);
    service.stop();
    service.start(1, "memory strict");
    service.expect_total(500);
    assert!(service.cluster.get(1, "/add/500").starts_with("{\"Err\""));
}

#[test]
#[ignore = "slow"]
fn after_a_kill_a_release_with_the_same_results_is_upgraded_to_and_rolled_back() {
    for (kind, nodes) in [("memory", 3), ("memory", 1), ("kv", 1), ("sqlite", 1)] {
        let Some(mut service) = Service::new(kind, nodes, "") else { return };
        for (program, total) in [(1, 500), (0, 1_000)] {
            service.add(500);
            service.start(program, kind);
            service.expect_total(total);
        }
    }
}

#[test]
#[ignore = "slow"]
fn after_a_kill_a_stricter_release_serves_once_the_previous_one_has_saved_its_state() {
    let Some(mut service) = Service::new("memory", 3, "") else { return };
    service.add(500);
    service.start(1, "memory strict");
    service.expect_refusal();
    service.cluster.expect(&service.cluster.remote("snapshot save"), 1, "withholds its state");
    service.stop();
    service.cluster.expect("backup save rescue --data-dir 1", 0, "has not reproduced the state");
    service.start(0, "memory");
    service.expect_total(500);
    service.stop();
    service.start(1, "memory strict");
    service.expect_total(500);
}

#[test]
#[ignore = "slow"]
fn an_operator_accepts_a_rewritten_history_with_one_command() {
    for (kinds, nodes) in
        [(["memory", "memory strict"], 3), (["memory", "memory strict"], 1), (["kv", "kv strict"], 1)]
    {
        let Some(mut service) = Service::new(kinds[0], nodes, "") else { return };
        service.add(500);
        for _ in 0..2 {
            service.start(1, kinds[1]);
            service.expect_refusal();
        }
        eventually("(0, ", || {
            format!("{:?}", service.cluster.run(&service.cluster.remote("member adopt 1")))
        });
        service.expect_total(0);
        service.add(1);
        service.start(1, kinds[1]);
        service.expect_total(1);
    }
}

#[test]
#[ignore = "slow"]
fn one_rewritten_replica_stops_no_other_and_takes_their_state() {
    let Some(mut service) = Service::new("memory", 3, "") else { return };
    service.add(500);
    service.nodes = vec![3];
    service.start(1, "memory strict");
    service.expect_refusal();
    service.nodes = vec![1, 2];
    service.expect_total(500);
    service.cluster.expect(&service.cluster.remote("member adopt 3"), 1, "add --force");
    service.cluster.admin("member adopt 1");
    service.nodes = vec![1, 2, 3];
    service.expect_total(500);
}

#[test]
#[ignore = "slow"]
fn a_node_that_was_down_does_not_serve_the_history_that_its_peers_have_refused() {
    let Some(mut service) = Service::new("memory", 3, "") else { return };
    service.add(1);
    service.cluster.stop(3);
    service.nodes = vec![1, 2];
    service.add(500);
    service.nodes = vec![3, 2, 1];
    service.start(1, "memory strict");
    service.expect_refusal();
    service.stop();
    service.start(0, "memory");
    service.expect_total(501);
}

#[test]
#[ignore = "slow"]
fn nodes_that_have_stopped_at_different_slots_continue_from_the_latest_state() {
    let Some(mut service) = Service::new("memory", 5, "") else { return };
    service.add(1);
    for last in [5, 4] {
        service.cluster.stop(last);
        service.nodes.pop();
        service.add(500);
    }
    service.stop();
    // Two of these three would execute old commands again.
    service.nodes = vec![5, 4, 1];
    service.start(1, "memory strict");
    service.expect_total(1_001);
}

#[test]
#[ignore = "slow"]
fn only_the_release_that_reproduces_an_archive_restores_it() {
    let Some(mut service) = Service::new("memory", 1, "--archive URL") else { return };
    let url = format!("file://{}", service.cluster.path("archive").display());
    eventually("The replay", || service.cluster.run(&format!("archive verify {url}")).1);
    service.add(500);
    service.cluster.release = "memory strict";
    eventually("but the cluster recorded", || service.cluster.run(&format!("archive verify {url}")).1);
    service.cluster.destroy(1);
    service.flags = format!("--cluster 1={} --restore {url}", service.cluster.peer(1));
    // The restore of a large state leaves out some digests.
    for release in ["memory strict", "memory large strict"] {
        service.cluster.release = release;
        let (status, said) = service.cluster.run(&service.cluster.serve(1, &service.flags));
        assert!(status != 0 && said.contains("Restore with the release that wrote the archive"), "{said}");
    }
    service.start(0, "memory large");
    service.expect_total(500);
}

#[test]
#[ignore = "slow"]
fn a_node_that_cannot_save_its_state_ends_nevertheless_and_never_leads_meanwhile() {
    let Some(mut service) = Service::new("memory", 3, "") else { return };
    service.cluster.admin("member priority 3 9");
    service.nodes = vec![3];
    service.start(0, "memory endless");
    service.expect_total(0);
    eventually("\"is_leader\":true", || service.cluster.curl(&service.cluster.http(3), "/status", &[]));
    assert_eq!(service.cluster.get(3, "/add/13"), "{\"Ok\":13} 200");
    let before = service.cluster.log(3).len();
    service.stop();
    let shutdown = service.cluster.log(3).split_off(before);
    assert!(
        shutdown.contains("saving the state has taken too long") && !shutdown.contains(" leader=3"),
        "{shutdown}"
    );
}
