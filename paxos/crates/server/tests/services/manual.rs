//! Runs the commands of the pages on operating a cluster for a service, with a directory and a loopback address for each machine.

use std::{env, process::Command};

use paxos_testkit::has_tool;

use crate::processes::Cluster;

const PAGES: &str = concat!(
    include_str!("../../../../book/operations/start.md"),
    include_str!("../../../../book/operations/recovery.md"),
    include_str!("../../../../book/operations/backup.md"),
    include_str!("../../../../book/operations/membership.md"),
);

/// `serve N FILE COMMAND...` starts machine N, and `stop N` also moves its data away.
const MACHINES: &str = r#"
set -euo pipefail; trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT
serve() {
    mkdir -p "m$1" && cp -r certs password ./*.backup "m$1" 2>/dev/null || true
    sed "s/^id = 1/id = $1/; s/0\.0\.0\.0/db$1/; s/node-1/node-$1/; s#/var/lib/orders#data#" "$2" > "m$1/orders.toml"
    (cd "m$1" && exec "${@:3}") & pids[$1]=$!
}
stop() { kill "${pids[$1]}"; wait "${pids[$1]}"; mv "m$1/data" "$(mktemp -d -p .)"; }
healthy() { for _ in $(seq 300); do [[ $(orders status) == "3 of 3 voters are up, 1 failure is tolerated"$'\n'* ]] && return; sleep 0.2; done; false; }
"#;

/// The first code block that contains `text`, for `orders` and without its comments.
fn block(text: &str) -> String {
    let mut blocks = PAGES.split("```").skip(1).step_by(2);
    let lines = blocks.find(|block| block.contains(text)).unwrap().lines().skip(1);
    lines
        .map(|line| line.split(" #").next().unwrap().trim_end())
        .collect::<Vec<_>>()
        .join("\n")
        .replace("kvstore", "orders")
}

#[test]
#[ignore = "slow"]
fn a_cluster_is_started_rebuilt_replaced_and_restored_as_written() {
    if paxos_testkit::HOST.ip() == std::net::Ipv4Addr::LOCALHOST {
        return paxos_testkit::skip("this system has only one loopback address");
    }
    if !has_tool("openssl") {
        return;
    }
    let start = block("config check");
    let exports = block("export ");
    let (check, serve) = start.split_once('\n').unwrap();
    let script = [
        MACHINES.into(),
        block("orders certs"),
        format!("cat > first.toml <<'END'\n{}\nEND", block("tls-listen = ")),
        format!("for id in 1 2 3; do serve $id first.toml {serve}; done; (cd m1; {check})"),
        format!("{exports} || true\nhealthy"),
        format!("stop 3; serve 3 first.toml {}; healthy", block("--join db1")),
        r#"sed 's/^cluster = .*/join = "db1:7101,db2:7101"\npeer = "db4:7101"/' first.toml > new.toml"#
            .into(),
        format!("stop 3; serve 4 new.toml {serve}\n{}", block("member replace")),
        block("backup save monday"),
        format!(
            "stop 1; stop 2; stop 4; for id in 1 2 3; do serve $id first.toml {}; done",
            block("--restore monday")
        ),
        "healthy".into(),
    ];
    // Addresses that are unique to this process, on which the page's fixed ports are free.
    let [high, low] = [std::process::id() / 250, std::process::id()].map(|n| n % 250 + 1);
    let script = script.join("\n").replace("db", &format!("127.{high}.{low}."));
    let cluster = Cluster::new("orders");
    let path = format!("{}:{}", cluster.program.parent().unwrap().display(), env::var("PATH").unwrap());
    let mut bash = Command::new("bash");
    let output = bash.args(["-c", &script]).current_dir(cluster.path("")).env("PATH", path).output().unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{said}");
}

#[test]
#[ignore = "slow"]
fn sharding_after_a_task_is_an_error_that_names_the_order() {
    #[derive(Clone, serde::Serialize, serde::Deserialize)]
    struct Nothing;

    impl paxos::typed::TypedStateMachine for Nothing {
        type Command = ();
        type Reply = ();
        type Query = ();
        type Answer = ();

        fn apply(&mut self, (): ()) {}

        fn query(&self, (): ()) {}
    }

    let server = paxos_server::Server::in_memory("late", Nothing).task(async |_| ()).sharded(2);
    let error = server.check(&paxos_server::Config::new(1, "unused")).unwrap_err().to_string();
    assert!(error.contains("`sharded` before `routes`"), "{error}");
}
