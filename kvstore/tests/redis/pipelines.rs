//! Pipelines that mix writes with other commands: their replies, and the number of commits that they cost.

use kvstore_testkit::{
    Cluster, eventually,
    wire::{Client, Command, command},
};

/// A command and its expected reply, in the format of [`Client::say`].
type Step = (String, String);

fn run(client: &mut Client, steps: &[Step]) {
    client.send(&steps.iter().map(|(line, _)| command(line)).collect::<Vec<Command>>());
    for (line, expected) in steps {
        assert_eq!(client.reply().to_string(), *expected, "{line}");
    }
}

/// Rounds that work on `key`, written `@`. Each one checks that it sees the writes before it, and no later
/// one.
fn mixes(key: &str, rounds: usize) -> Vec<Vec<Step>> {
    let step = |line: String, reply: String| (line.replace('@', key), reply);
    let bulk = |number: usize| format!("${} \"{number}\"", number.to_string().len());
    let fixed = |line: &str, reply: &str| step(line.into(), reply.into());
    let mix = |round: &dyn Fn(usize) -> Vec<Step>| (1..=rounds).flat_map(round).collect();
    vec![
        mix(&|n| vec![step(format!("SET @ {n}"), "+OK".into()), step("GET @".into(), bulk(n))]),
        mix(&|n| {
            vec![
                step("INCR @:n".into(), format!(":{n}")),
                fixed("EXPIRE @:n 9000", ":1"),
                fixed("EXISTS @:n", ":1"),
            ]
        }),
        mix(&|n| {
            vec![
                step(format!("HSET @:h {n} x"), ":1".into()),
                fixed("PUBLISH news x", ":0"),
                fixed("PING", "+PONG"),
            ]
        }),
        mix(&|n| {
            let select = |database| fixed(&format!("SELECT {database}"), "+OK");
            vec![select(1), step("INCR @:db".into(), format!(":{n}")), select(0), fixed("GET @:db", "$-1")]
        }),
        mix(&|n| {
            let transaction = |line, reply: String| {
                [fixed("MULTI", "+OK"), fixed(line, "+QUEUED"), step("EXEC".into(), format!("*1 ({reply})"))]
            };
            [transaction("INCR @:t", format!(":{n}")), transaction("GET @:t", bulk(n))].concat()
        }),
        mix(&|n| {
            let script = "EVAL return(redis.call('INCR',KEYS[1])) 1 @:s";
            vec![step(script.into(), format!(":{n}")), step("GET @:s".into(), bulk(n))]
        }),
    ]
}

#[test]
#[ignore = "slow"]
fn a_mixed_pipeline_costs_one_commit_on_the_leader_and_on_a_follower() {
    let cluster = Cluster::start(3, &["--storage", "memory"]);
    let leader = cluster.leader();
    for node in [leader, leader % 3 + 1] {
        let mut client = Client::of_node(cluster.resp[node - 1]);
        let applied = || cluster.status(node).unwrap()["groups"][0]["applied"].as_u64().unwrap();
        // A node interleaves reads once it has caught up, and its own first entries count too: hence the
        // retries.
        let mut attempt = 0;
        eventually("each pipeline is committed as a whole", || {
            attempt += 1;
            let slots = mixes(&format!("{node}:{attempt}"), 50).into_iter().map(|steps| {
                let before = applied();
                run(&mut client, &steps);
                applied() - before
            });
            let slots: Vec<u64> = slots.collect();
            if slots.iter().all(|slots| *slots == 1) { Ok(()) } else { Err(format!("{slots:?}")) }
        });
    }
}

#[test]
#[ignore = "slow"]
fn pipelines_keep_their_order_across_groups_and_batches() {
    let cluster = Cluster::start(1, &["--storage", "memory", "--groups", "4"]);
    let mut client = Client::of_node(cluster.resp[0]);
    mixes("k", 300).iter().for_each(|steps| run(&mut client, steps));
    let alternating = (0..200).flat_map(|n| {
        let read = (format!("EXISTS spread:{n}"), ":1".into());
        [(format!("SET spread:{n} x"), "+OK".into()), read, (format!("EXISTS spread:{}", n + 1), ":0".into())]
    });
    run(&mut client, &alternating.collect::<Vec<Step>>());
}

#[test]
fn consecutive_writes_to_different_groups_are_applied_in_order() {
    let flags = ["--storage", "memory", "--groups", "4", "--notify-keyspace-events", "E$"];
    let cluster = Cluster::start(1, &flags);
    let [mut client, mut observer] = [(); 2].map(|()| Client::of_node(cluster.resp[0]));
    observer.say("SUBSCRIBE __keyevent@0__:set");
    let keys: Vec<_> = (0..100).map(|n| format!("spread:{n}")).collect();
    run(&mut client, &keys.iter().map(|key| (format!("SET {key} x"), "+OK".into())).collect::<Vec<Step>>());
    let applied: Vec<_> = keys.iter().map(|_| String::from_utf8(observer.message()).unwrap()).collect();
    assert_eq!(applied, keys);
}

#[test]
fn consecutive_reads_of_different_groups_never_go_back_in_time() {
    let cluster = Cluster::start(1, &["--storage", "memory", "--groups", "2"]);
    let [mut reader, mut writer] = [(); 2].map(|()| Client::of_node(cluster.resp[0]));
    // The keys are in different groups, and `a` is always written first.
    writer.send(&(0..200).flat_map(|_| [command("INCR a"), command("INCR b")]).collect::<Vec<_>>());
    let mut b = 0;
    while b < 200 {
        reader.send(&["GET a", "GET b", "GET a", "GET b"].map(command));
        let [a0, b0, a1, b1] = [(); 4].map(|()| reader.reply().number().unwrap_or(0).max(0));
        assert!(b <= a0 && b0 <= a1 && a0 <= b0 + 1 && a1 <= b1 + 1, "{b} {a0} {b0} {a1} {b1}");
        b = b1;
    }
}

#[test]
fn large_values_are_read_as_they_were_between_two_writes() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut client = Client::of_node(cluster.resp[0]);
    assert_eq!(client.say("SETRANGE large 1000000 x"), ":1000001");
    let rounds =
        (b'a'..=b'z').flat_map(|letter| [format!("SETRANGE large 0 {}", letter as char), "GET large".into()]);
    client.send(&rounds.map(|line| command(&line)).collect::<Vec<_>>());
    for letter in b'a'..=b'z' {
        assert_eq!(client.reply().number(), Some(1_000_001));
        let value = client.reply().text;
        assert_eq!((value.len(), value[0]), (1_000_001, letter));
    }
}

#[test]
fn a_read_that_may_be_slow_splits_the_batch() {
    let cluster = Cluster::start(1, &["--storage", "memory"]);
    let mut client = Client::of_node(cluster.resp[0]);
    let applied = || cluster.status(1).unwrap()["groups"][0]["applied"].as_u64().unwrap();
    let mut commits = |read: &[(&str, &str)]| {
        let steps = [&[("SET a 1", "+OK")], read, &[("SET a 2", "+OK")]].concat();
        let before = applied();
        run(
            &mut client,
            &steps.iter().map(|(line, reply)| ((*line).into(), (*reply).into())).collect::<Vec<_>>(),
        );
        applied() - before
    };
    eventually("a short read is interleaved", || match commits(&[("EXISTS a", ":1")]) {
        1 => Ok(()),
        slots => Err(slots.to_string()),
    });
    let script = "EVAL_RO return(7) 1 a";
    assert!(commits(&[(script, ":7")]) >= 2);
    assert!(commits(&[("MULTI", "+OK"), (script, "+QUEUED"), ("EXEC", "*1 (:7)")]) >= 2);
}
