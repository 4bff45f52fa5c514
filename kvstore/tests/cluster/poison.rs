//! A command that ends the process on every node, and `kvstore skip`.

use kvstore_testkit::{
    Cluster, HOST, eventually, has_tool, http, run,
    wire::{Client, command},
};

/// Without `--max-memory`, nothing keeps this script from exceeding the limit of its process.
const POISON: &str = "return#string.rep('x',500*2^20)..string.rep('y',500*2^20)";

fn kvstore(cluster: &Cluster, args: &[&str]) -> (Option<i32>, String) {
    let endpoints: Vec<_> =
        cluster.resp.iter().map(|port| format!("redis://:secret@{HOST}:{port}")).collect();
    let output = run(&[args, &["--endpoints", &endpoints.join(",")]].concat());
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn client(cluster: &Cluster, node: usize) -> Client {
    cluster.connect(node);
    eventually("logging in", || {
        let mut client = Client::of_node(cluster.resp[node - 1]);
        let reply = client.say("AUTH secret");
        if reply.contains("OK") { Ok(client) } else { Err(reply) }
    })
}

#[test]
fn an_operator_skips_a_command_that_aborts_every_node() {
    if !has_tool("prlimit") {
        return;
    }
    let mut cluster = Cluster::start(3, &[]);
    assert!(Client::of_node(cluster.resp[0]).say("CONFIG SET requirepass secret").contains("OK"));
    cluster.wrapper = vec!["prlimit", "--core=0", "--data=471859200"];
    for node in 1..=3 {
        cluster.kill(node);
        cluster.start_node(node);
    }
    eventually("writing", || {
        Some(kvstore(&cluster, &["put", "a", "1"])).filter(|it| it.0 == Some(0)).ok_or(())
    });
    // Until its first read, a node that was killed cannot rule out that it applied later commands.
    for node in 1..=3 {
        eventually("reading", || {
            client(&cluster, node).say("EXISTS a").starts_with(":1").then_some(()).ok_or(())
        });
    }
    let commands = ["SET b 2", &format!("EVAL {POISON} 0"), "SET c 3"].map(command);
    let mut sender = client(&cluster, 1);
    sender.send(&commands);

    let listed = eventually("all nodes pause", || {
        cluster.restart_exited();
        let (_, listed) = kvstore(&cluster, &["skip"]);
        if listed.matches(" paused ").count() == 3 { Ok(listed) } else { Err((listed, cluster.log(1))) }
    });
    let row: Vec<_> = listed.lines().nth(1).unwrap().split_whitespace().collect();
    assert_eq!(
        row[5..7],
        ["EVAL", &format!("\"{}...\"", POISON.as_bytes()[..48].escape_ascii())],
        "{listed}"
    );
    let slot = row[3];
    assert!(cluster.log(1).contains(&format!("in slot {slot} is EVAL")), "{}", cluster.log(1));
    let (_, status) = kvstore(&cluster, &["status"]);
    assert!(status.contains(&format!("on node 1, group 0 cannot apply slot {slot}")), "{status}");
    assert!(!status.contains("--restore"), "{status}");
    let probe = |path| http::get(cluster.http[0], path).unwrap().status;
    assert_eq!((probe("/livez"), probe("/readyz")), (200, 503));
    assert!(Client::of_node(cluster.resp[0]).say(&format!("KV.SKIP {slot}")).contains("NOAUTH"));
    assert_eq!(kvstore(&cluster, &["skip", "1"]).0, Some(3));
    // A node disconnects its clients once, when it has had no leader for three seconds.
    let file = cluster.directory.path().join("paused").display().to_string();
    let endpoint = format!("redis://:secret@{HOST}:{}", cluster.resp[0]);
    let (code, saved) = eventually("an uninterrupted backup", || {
        let result = kvstore(&cluster, &["backup", "save", &file, "--rescue", &endpoint]);
        if result.1.contains("was interrupted") { Err(result) } else { Ok(result) }
    });
    assert!(
        code == Some(0) && saved.contains(&format!("before the poison command in slot {slot}")),
        "{saved}"
    );

    assert_eq!(
        kvstore(&cluster, &["skip", slot]),
        (Some(0), format!("Skipped the command in slot {slot} of group 0.\n"))
    );
    for node in 1..=3 {
        eventually("reading", || {
            let reply = client(&cluster, node).say("EXISTS a b c");
            if reply.trim_start_matches(':').trim() == "3" { Ok(()) } else { Err(reply) }
        });
    }

    cluster.kill(1);
    let backup = cluster.directory.path().join("backup");
    let directory = cluster.data_dir(1);
    let saved = run(&["backup", "save", backup.to_str().unwrap(), "--data-dir", directory.to_str().unwrap()]);
    let said = String::from_utf8_lossy(&[saved.stdout, saved.stderr].concat()).into_owned();
    assert!(saved.status.success() && said.contains("3 keys") && !said.contains("omitted"), "{said}");
}

#[test]
fn the_archive_follows_a_forced_skip_that_overrules_its_uploader() {
    if !has_tool("prlimit") {
        return;
    }
    let archive = tempfile::tempdir().unwrap();
    let url = format!("file://{}", archive.path().display());
    let mut cluster = Cluster::new(3, &["--archive", &url]);
    cluster.start_node(1);
    cluster.wrapper = vec!["prlimit", "--core=0", "--data=471859200"];
    (2..=3).for_each(|node| cluster.start_node(node));
    (1..=3).for_each(|node| cluster.wait_until_it_reads(node));
    assert!(Client::of_node(cluster.resp[0]).say("CONFIG SET requirepass secret").contains("OK"));
    let succeeds = |cluster: &Cluster, args: &[&str]| {
        eventually(args[0], || match kvstore(cluster, args) {
            (Some(0), _) => Ok(()),
            failure => Err(failure),
        });
    };
    let wait_until_archived = |text: &str| {
        eventually("the upload", || {
            let output = run(&["archive", "log", &url]);
            String::from_utf8_lossy(&output.stdout).contains(text).then_some(()).ok_or(output)
        });
    };
    succeeds(&cluster, &["leader", "transfer", "1"]);
    eventually("the first base", || {
        run(&["archive", "verify", &url]).status.success().then_some(()).ok_or(())
    });
    let mut sender = client(&cluster, 1);
    sender.send(&[command("EVAL redis.call('SET','order',1)return#string.rep('x',480*2^20) 0")]);
    let slot = eventually("two nodes pause", || {
        cluster.restart_exited();
        let (_, listed) = kvstore(&cluster, &["skip"]);
        let row = listed.lines().filter(|line| line.contains(" paused ")).nth(1);
        row.map(|row| row.split_whitespace().nth(3).unwrap().to_owned()).ok_or(listed)
    });
    wait_until_archived("EVAL");
    assert!(kvstore(&cluster, &["skip", &slot]).1.contains("add --force"));
    succeeds(&cluster, &["skip", &slot, "--force"]);
    cluster.kill(1);
    succeeds(&cluster, &["put", "later", "1"]);
    wait_until_archived("later");

    let mut restored = Cluster::new(1, &["--restore", &url]);
    restored.start_node(1);
    assert_eq!(
        ["EXISTS order", "EXISTS later"].map(|line| client(&restored, 1).say(line).contains('1')),
        [false, true]
    );
}

#[test]
fn paused_nodes_archive_the_writes_before_the_command() {
    if !has_tool("prlimit") {
        return;
    }
    let archive = tempfile::tempdir().unwrap();
    let url = format!("file://{}", archive.path().display());
    let mut cluster = Cluster::new(3, &["--archive", &url]);
    cluster.wrapper = vec!["prlimit", "--core=0", "--data=671859200"];
    (1..=3).for_each(|node| cluster.start_node(node));
    eventually("a base", || run(&["archive", "verify", &url]).status.success().then_some(()).ok_or(()));
    eventually("a write", || redis::cmd("SET").arg("last").arg(1).exec(&mut cluster.connect(1)));
    let mut sender = Client::of_node(cluster.resp[0]);
    sender.send(&[command(&format!("EVAL {POISON} 0"))]);
    eventually("all nodes pause", || {
        cluster.restart_exited();
        (1..=3).all(|node| cluster.log(node).contains("paused before")).then_some(()).ok_or(())
    });
    eventually("the upload", || {
        run(&["archive", "log", &url, "--key", "last"]).status.success().then_some(()).ok_or(())
    });
}
