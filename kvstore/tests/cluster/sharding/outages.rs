//! Groups that keep their majority while others lose theirs.

use kvstore::engine::Shards;
use kvstore_testkit::{Cluster, eventually};

use super::sharded::{self, GROUPS, connect, voters};

#[test]
fn a_group_serves_after_a_restart_while_most_nodes_are_up_but_the_first_group_has_no_majority() {
    let mut cluster = Cluster::start(7, &sharded::flags(&["--sharded"]));
    sharded::settle(&cluster, &[1, 2, 3, 4, 5, 6, 7]);
    let (group, voters) = voters(&cluster, 1).unwrap().pop_last().unwrap();
    let is_in_group = |key: &String| Shards::new(GROUPS as u16).group_of(key.as_bytes()) == group;
    let key = (0..1_000).map(|key| key.to_string()).find(is_in_group).unwrap();
    let survivors = &voters[1..];
    let first_voters = eventually("the first group has five voters", || {
        let status = cluster.status(1).unwrap();
        let members = status["groups"][0]["members"].as_array().unwrap().iter();
        let voters = members.filter(|member| member["role"] == "voter");
        let voters: Vec<_> = voters.map(|member| member["id"].as_u64().unwrap() as usize).collect();
        if voters.len() == 5 { Ok(voters) } else { Err(status) }
    });
    assert_eq!(connect(&cluster, 1).say("CONFIG SET requirepass secret"), "+OK");
    let stopped = first_voters.into_iter().filter(|node| !survivors.contains(node));
    stopped.take(3).for_each(|node| cluster.kill(node));
    for node in survivors {
        assert!(cluster.terminate(*node).success());
        cluster.start_node(*node);
        cluster.connect(*node);
    }
    let write = format!("SET {key} 1 EX 100");
    eventually("a write with a password and a TTL", || {
        let replies = [survivors[0], survivors[1]].map(|node| {
            let url = format!("redis://:secret@{}", sharded::endpoint(&cluster, node));
            redis::cmd("SETEX")
                .arg(&[&key, "100", "1"])
                .exec(&mut redis::Client::open(url)?.get_connection()?)
        });
        if replies.iter().any(Result::is_ok) { Ok(()) } else { Err(replies) }
    });
    eventually("a write without a password is rejected", || {
        let reply = connect(&cluster, survivors[0]).say(&write);
        if reply.starts_with("-NOAUTH") { Ok(()) } else { Err(reply) }
    });
}
