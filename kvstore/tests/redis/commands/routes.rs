//! Routing: multiple groups, redirects, Redis Cluster clients, and removed nodes.

use super::*;

/// Scans all keys, requesting each page from a different node.
fn scan(cluster: &Cluster, count: usize) -> Vec<String> {
    let mut clients: Vec<Connection> = (1..=3).map(|node| cluster.connect(node)).collect();
    let mut cursor = 0_u64;
    let mut found = Vec::new();
    let mut turn = 0;
    loop {
        let page: (u64, Vec<String>) =
            cmd("SCAN").arg(cursor).arg("COUNT").arg(count).query(&mut clients[turn % 3]).unwrap();
        turn += 1;
        found.extend(page.1);
        cursor = page.0;
        if cursor == 0 {
            found.sort();
            return found;
        }
    }
}

#[test]
#[ignore = "slow"]
fn keys_are_sharded_across_groups() {
    let cluster = Cluster::start(3, &["--storage", "memory", "--groups", "4"]);
    let mut client = cluster.connect(2);
    let mut keys: Vec<String> = (0..200).map(|index| format!("key{index}")).collect();
    let mut burst = pipe();
    for key in &keys {
        burst.cmd("SET").arg(key).arg(key).ignore();
    }
    let _: () = burst.query(&mut client).unwrap();
    keys.sort();
    assert_eq!(scan(&cluster, 20), keys);
    let behind: (u64, Vec<String>) = cmd("SCAN").arg(u64::MAX).query(&mut client).unwrap();
    assert_eq!(behind.0, 0, "any number is a valid cursor");
    let mut found: Vec<String> = cmd("KEYS").arg("key*").query(&mut client).unwrap();
    found.sort();
    assert_eq!(found, keys);
    assert_eq!(cmd("DBSIZE").query::<usize>(&mut client).unwrap(), 200);

    let mut burst = pipe();
    for key in &keys {
        burst.cmd("GET").arg(key);
    }
    assert_eq!(burst.query::<Vec<String>>(&mut client).unwrap(), keys);

    // These keys hash to different groups. A hash tag keeps keys in one slot.
    let apart = error_of(cmd("MSET").arg(&["a", "1", "foo", "2"]).query::<()>(&mut client));
    assert!(apart.to_uppercase().contains("CROSSSLOT"), "{apart}");
    let _: () = cmd("MSET").arg(&["{t}a", "1", "{t}b", "2"]).query(&mut client).unwrap();
    let found: Vec<i64> = cmd("MGET").arg(&["{t}a", "{t}b"]).query(&mut client).unwrap();
    assert_eq!(found, [1, 2]);
    let _: () = cmd("FLUSHALL").query(&mut client).unwrap();
    assert!(scan(&cluster, 20).is_empty());
}

/// The first slot, last slot and master port of each range in `CLUSTER SLOTS`.
fn masters(client: &mut Connection) -> Vec<(u16, u16, u16)> {
    let ranges: Vec<Vec<redis::Value>> = cmd("CLUSTER").arg("SLOTS").query(client).unwrap();
    let number = |value: &redis::Value| redis::from_redis_value_ref::<u16>(value).unwrap();
    let port = |node: &redis::Value| {
        let (host, port, ..): (String, u16, String, Vec<String>) = redis::from_redis_value_ref(node).unwrap();
        assert_eq!(host, HOST.to_string());
        port
    };
    let masters: BTreeSet<u16> = ranges.iter().map(|range| port(&range[2])).collect();
    let replicas: BTreeSet<u16> = ranges.iter().flat_map(|range| range[3..].iter().map(port)).collect();
    assert!(masters.is_disjoint(&replicas), "no node is both master and replica: {masters:?}, {replicas:?}");
    ranges.iter().map(|range| (number(&range[0]), number(&range[1]), port(&range[2]))).collect()
}

#[test]
#[ignore = "slow"]
fn cluster_clients_find_the_leader_of_each_slot() {
    let cluster = Cluster::start(3, &["--storage", "memory", "--groups", "4", "--route", "redirect"]);
    let mut client = cluster.connect(1);
    // The leaders are balanced only over nodes that are equally fast, so place them explicitly.
    let endpoint = format!("--endpoints={HOST}:{}", cluster.resp[0]);
    for (group, node) in ["1", "2", "3", "1"].into_iter().enumerate() {
        kvstore_testkit::eventually("a transfer", || {
            let output =
                kvstore_testkit::run(&["leader", "transfer", node, &format!("--group={group}"), &endpoint]);
            output.status.success().then_some(()).ok_or(output)
        });
    }
    let ranges = kvstore_testkit::eventually("all nodes know the leaders and the addresses", || {
        let info: String = cmd("CLUSTER").arg("INFO").query(&mut client).unwrap();
        let is_known = info.contains("cluster_known_nodes:3");
        if !is_known || !info.contains("cluster_state:ok") || !info.contains("cluster_size:3") {
            return Err(info);
        }
        let ranges = masters(&mut client);
        let preferred = [0, 1, 2, 0].map(|node| cluster.resp[node]);
        let is_final = ranges.iter().map(|(_, _, port)| *port).eq(preferred)
            && (2..=3).all(|node| masters(&mut cluster.connect(node)) == ranges);
        if is_final { Ok(ranges) } else { Err(format!("{ranges:?}")) }
    });
    let mut next = 0;
    for (first, last, port) in ranges {
        assert_eq!(first, next, "the ranges have no gaps");
        next = last + 1;
        // The listed node must be the group's leader, since any other node would redirect this write.
        let key = (0..100_000)
            .map(|number| format!("key{number}"))
            .find(|key| (first..=last).contains(&kvstore::engine::hash_slot(key.as_bytes())))
            .unwrap();
        let request = format!("SET {key} 1\r\nQUIT\r\n");
        assert_eq!(raw(port, request.as_bytes(), ""), "+OK\r\n+OK\r\n", "{key} at {port}");
    }
    assert_eq!(next, 16_384);

    let id: String = cmd("CLUSTER").arg("MYID").query(&mut client).unwrap();
    let nodes: String = cmd("CLUSTER").arg("NODES").query(&mut client).unwrap();
    assert_eq!(nodes.lines().count(), 3, "{nodes}");
    let own = format!("{id} {HOST}:{}@0 myself,master - 0 0 0 connected ", cluster.resp[0]);
    assert!(nodes.lines().any(|line| line.starts_with(&own)), "{nodes}");
    let columns = nodes.lines().flat_map(|line| line.split(' ').skip(8));
    let ranges = columns.map(|range| range.split_once('-').expect("more than one slot"));
    let slot = |text: &str| text.parse::<u32>().unwrap();
    let led: u32 = ranges.map(|(first, last)| slot(last) + 1 - slot(first)).sum();
    assert_eq!(led, 16_384, "{nodes}");

    // Clients send `DBSIZE` and `SCAN` to every master, so each key must be reported only once.
    let keys: Vec<String> = (0..100).map(|number| format!("key{number}")).collect();
    for key in &keys {
        let port = cluster.resp[0];
        let columns = raw(port, format!("SET {key} 1\r\nQUIT\r\n").as_bytes(), "");
        if let Some((_, leader)) = columns.trim().split_once(&format!("{HOST}:")) {
            let leader: u16 = leader.lines().next().unwrap().parse().unwrap();
            assert!(raw(leader, format!("SET {key} 1\r\nQUIT\r\n").as_bytes(), "").starts_with("+OK"));
        }
    }
    let mut sum = 0;
    let mut found = BTreeSet::new();
    for node in 1..=3 {
        let mut master = cluster.connect(node);
        sum += cmd("DBSIZE").query::<usize>(&mut master).unwrap();
        let mut cursor = 0_u64;
        loop {
            let page: (u64, Vec<String>) = cmd("SCAN").arg(cursor).query(&mut master).unwrap();
            assert!(page.1.into_iter().all(|key| found.insert(key)), "each key is returned once");
            cursor = page.0;
            if cursor == 0 {
                break;
            }
        }
    }
    assert_eq!((sum, found.len()), (keys.len(), keys.len()));
    let shards: Vec<redis::Value> = cmd("CLUSTER").arg("SHARDS").query(&mut client).unwrap();
    assert_eq!(shards.len(), 3);
    let unknown = error_of(cmd("CLUSTER").arg("MEET").query::<()>(&mut client));
    assert!(unknown.contains("unknown subcommand 'MEET'"), "{unknown}");
}

#[test]
fn all_commands_agree_on_the_server_mode() {
    for (mode, route, is_cluster) in [
        ("auto", "forward", false),
        ("auto", "redirect", true),
        ("yes", "forward", true),
        ("no", "forward", false),
    ] {
        let flags = ["--storage", "memory", "--groups", "2", "--cluster-mode", mode, "--route", route];
        let cluster = Cluster::start(1, &flags);
        let mut client = cluster.connect(1);
        let info: String = cmd("INFO").query(&mut client).unwrap();
        let (name, enabled) = if is_cluster { ("cluster", "yes") } else { ("standalone", "no") };
        for field in [format!("redis_mode:{name}\r"), format!("cluster_enabled:{}\r", u8::from(is_cluster))] {
            assert!(info.contains(&field), "{mode}, {route}: {field} in {info}");
        }
        let hello: Vec<redis::Value> = cmd("HELLO").arg("2").query(&mut client).unwrap();
        let is_named = |value: &redis::Value| redis::from_redis_value_ref(value) == Ok(name.to_owned());
        assert!(hello.iter().any(is_named), "{mode}, {route}: {hello:?}");
        let setting: (String, String) =
            cmd("CONFIG").arg(&["GET", "cluster-enabled"]).query(&mut client).unwrap();
        assert_eq!(setting.1, enabled);
        let slots: RedisResult<Vec<redis::Value>> = cmd("CLUSTER").arg("SLOTS").query(&mut client);
        assert_eq!(
            slots.map_err(|error| error.to_string().contains("support disabled")).err(),
            (mode == "no").then_some(true)
        );
    }
}

#[test]
fn a_removed_node_that_redirects_sends_clients_to_the_leader() {
    let cluster = Cluster::start(3, &["--storage", "memory", "--route", "redirect"]);
    let leader = cluster.leader();
    let removed = leader % 3 + 1;
    let endpoints = format!("{HOST}:{}", cluster.resp[leader - 1]);
    kvstore_testkit::eventually("the nodes know each other's addresses", || {
        let slots: redis::Value = cmd("CLUSTER").arg("SLOTS").query(&mut cluster.connect(removed)).unwrap();
        if format!("{slots:?}").matches(&HOST.to_string()).count() == 3 { Ok(()) } else { Err(slots) }
    });
    let output = kvstore_testkit::run(&["member", "remove", &removed.to_string(), "--endpoints", &endpoints]);
    assert!(output.status.success(), "{output:?}");
    let expected = format!("-MOVED 12182 {endpoints}\r\n");
    for request in [&b"SET foo 1\r\nQUIT\r\n"[..], b"GET foo\r\nQUIT\r\n"] {
        kvstore_testkit::eventually("the client is redirected", || {
            let reply = raw(cluster.resp[removed - 1], request, "");
            if reply.starts_with(&expected) { Ok(()) } else { Err(reply) }
        });
    }
}

#[test]
fn redirects_contain_the_leaders_address() {
    let cluster = Cluster::start(3, &["--storage", "memory", "--route", "redirect"]);
    let leader = cluster.leader();
    let follower = leader % 3 + 1;
    let request = b"SET foo 1\r\nQUIT\r\n";
    let expected = format!("-MOVED 12182 {HOST}:{}\r\n+OK\r\n", cluster.resp[leader - 1]);
    // Nodes announce their addresses shortly after they start.
    kvstore_testkit::eventually("the leader's address is known", || {
        let reply = raw(cluster.resp[follower - 1], request, "");
        if reply == expected { Ok(()) } else { Err(reply) }
    });
    assert_eq!(raw(cluster.resp[leader - 1], request, ""), "+OK\r\n+OK\r\n");
    // After `READONLY`, a client can read from any node, but writes are still redirected.
    let request = b"READONLY\r\nGET foo\r\nSET foo 2\r\nREADWRITE\r\nGET foo\r\nQUIT\r\n";
    let moved = expected.trim_end_matches("+OK\r\n");
    let replies = format!("+OK\r\n$1\r\n1\r\n{moved}+OK\r\n{moved}+OK\r\n");
    assert_eq!(raw(cluster.resp[follower - 1], request, ""), replies);
    let endpoints = format!("{HOST}:{}", cluster.resp[follower - 1]);
    let output = kvstore_testkit::run(&["get", "foo", "--endpoints", &endpoints]);
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b"1\n"[..]));
}
