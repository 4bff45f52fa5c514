//! Runs the commands of the deployment guide, verbatim, from an empty directory to a secured cluster.

use std::{env, fmt::Write as _, fs, net::Ipv4Addr, path::Path, process::Command};

use kvstore_testkit::{HOST, has_tool, missing, skip};

const PAGE: &str = include_str!("../../../paxos/book/kvstore/deploying.md");

/// The script's prelude: exit on the first failure, and stop all background jobs.
const FRAME: &str = "set -euo pipefail; set -m; trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT\n";

/// Concatenates the page's `sh` code blocks.
fn commands() -> String {
    let mut commands = String::from(FRAME);
    let mut is_inside = false;
    for line in PAGE.lines() {
        match line {
            "```sh" => is_inside = true,
            "```" => is_inside = false,
            _ if is_inside => writeln!(commands, "{line}").expect("writing to a string cannot fail"),
            _ => {}
        }
    }
    commands
}

#[test]
fn the_deployment_guide_works_as_written() {
    if HOST.ip() == Ipv4Addr::LOCALHOST {
        return skip("this system has only one loopback address");
    }
    // Use loopback addresses unique to this process, on which the page's fixed ports are free.
    let [high, low] = [std::process::id() / 250, std::process::id()].map(|n| n % 250 + 1);
    follow(Command::new("bash"), &commands().replace("127.0.0.", &format!("127.{high}.{low}.")));
}

/// Creates the hosts `db1` to `db4`, and runs each `kvstore serve` on the first one that it names.
const HOSTS: &str = r#"set -e
export no_proxy='*'
mount -t tmpfs none /run
ip link add lan up type bridge
ip address add 192.0.2.254/24 dev lan
for id in 1 2 3 4; do
  ip netns add db$id
  ip link add to$id up master lan type veth peer name eth0 netns db$id
  ip netns exec db$id sh -ec "ip address add 192.0.2.$id/24 dev eth0; ip link set eth0 up; ip link set lo up"
  echo "192.0.2.$id db$id" >> hosts
done
mount --bind hosts /etc/hosts
kvstore() {
  if [[ $1 = serve && $* =~ db[1-4] ]]; then exec ip netns exec "$BASH_REMATCH" kvstore "$@"; fi
  command kvstore "$@"
}
"#;

/// A fourth node joins. Then its name is mapped as Debian's installer does.
const JOIN: &str = r#"wait $drill
sed -e 's/^id = 1/id = 4/; s/db1/db4/; s/node-1/node-4/; s/^cluster = .*/join = "db1:7101"\npeer = "db4:7101"/' db1/kvstore.toml > db4.toml
kvstore serve --config db4.toml >&2 &
timeout 60 sh -c 'until curl -fs http://db4:7201/readyz; do sleep 0.2; done'
kvstore member promote 4 --wait
kvstore status -o json > status
if grep 192.0.2 status; then exit 1; fi
echo 127.0.1.1 db4 > hosts
[ "$(kvstore config check db4.toml 2>&1 | grep -c 'db4 resolves to the loopback address 127.0.1.1')" = 3 ]
"#;

#[test]
fn the_deployment_guide_works_with_host_names_on_separate_hosts() {
    if !cfg!(target_os = "linux") {
        return skip("only Linux has network namespaces");
    }
    let isolated = |program| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net", "--mount", program]);
        command
    };
    if !isolated("ip").arg("link").output().is_ok_and(|it| it.status.success()) {
        return missing("a network namespace", "install iproute2, and allow user namespaces");
    }
    let page = commands().replace("127.0.0.", "db").replace("3=db3\n", "3=db3,4=db4\n");
    follow(isolated("bash"), &[HOSTS, &page, JOIN].concat());
}

fn follow(mut shell: Command, script: &str) {
    if !["redis-cli", "curl"].into_iter().all(has_tool) {
        return;
    }
    let directory = tempfile::tempdir().expect("a directory");
    let program = Path::new(env!("CARGO_BIN_EXE_kvstore")).parent().expect("the program is in a directory");
    let path = format!("{}:{}", program.display(), env::var("PATH").unwrap_or_default());
    let output = shell
        .args(["-c", script])
        .current_dir(directory.path())
        .env("PATH", path)
        .output()
        .expect("bash runs");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let logs = [1, 2, 3].map(|id| fs::read_to_string(directory.path().join(format!("db{id}/log"))));
    assert!(output.status.success(), "{stdout}\n{}\n{logs:#?}", String::from_utf8_lossy(&output.stderr));
    assert!(stdout.contains("3 of 3 voters are up, 1 failure is tolerated"), "{stdout}");
    assert!(stdout.lines().any(|line| line == "yes"), "the restored cluster has the value: {stdout}");
}

/// The flags of other programs that the manual names, such as cargo, Helm and the simulator.
const FOREIGN_FLAGS: [&str; 16] = [
    "appendonly",
    "baseline",
    "bench",
    "features",
    "force-conflicts",
    "no-hooks",
    "on-disk",
    "release",
    "safety-only",
    "save-baseline",
    "set",
    "shrink",
    "snapshot-",
    "sweep",
    "timeout",
    "flag",
];

#[test]
fn every_flag_in_the_manual_exists() {
    let kvstore = Path::new(env!("CARGO_BIN_EXE_kvstore"));
    // Completions list the flags of all subcommands.
    let programs = [kvstore.to_owned(), kvstore_testkit::example("paxos-server", "orders")];
    let completions = programs.map(|program| {
        let output = Command::new(&program).args(["completions", "bash"]).output();
        output.unwrap_or_else(|error| panic!("{program:?}: {error}")).stdout
    });
    let completions = String::from_utf8(completions.concat()).expect("a shell script");
    let known: Vec<_> = completions
        .split([' ', '"'])
        .filter_map(|word| word.strip_prefix("--"))
        .chain(FOREIGN_FLAGS)
        .collect();

    let mut paths = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("../paxos/book")];
    let mut checked = 0;
    while let Some(path) = paths.pop() {
        paths.extend(fs::read_dir(&path).into_iter().flatten().map(|entry| entry.expect("an entry").path()));
        let Ok(page) = fs::read_to_string(&path) else { continue };
        for code in page.split("`--").skip(1) {
            let flag =
                code.split(|it: char| !it.is_ascii_lowercase() && it != '-').next().unwrap_or_default();
            assert!(
                flag.is_empty() || known.contains(&flag),
                "{path:?} names --{flag}, which no program has"
            );
            checked += 1;
        }
    }
    assert!(checked > 200, "only {checked} flags were found");
}
