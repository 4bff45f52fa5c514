//! Nodes and clients of the last release of the library, through an upgrade and a rollback.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::future::join_all;
use paxos::{
    ClusterId,
    service::{Error, IdempotencyKey},
};
use paxos_server::GROUP;
use paxos_testkit::{has_tool, missing};
use paxos_transports::client::{self, ClientConfig};
use tokio::{sync::oneshot, time::timeout};

use crate::{
    coordinator::{Command, Coordinator},
    processes::{Cluster, eventually},
    sharding::await_shares,
    watches::{MINUTE, put},
};

/// Release 0.3.0.
const LAST: &str = "2d3f1573";

/// A cluster of the last release's build of an example, and the program to start on each node in turn.
pub(crate) fn released(name: &str) -> Option<(Cluster, Vec<(usize, PathBuf)>)> {
    let Some(directory) = std::env::var_os("KVSTORE_RELEASED") else {
        missing("the binary of the last release", "set KVSTORE_RELEASED=$(.ci/helpers/releases)");
        return None;
    };
    let mut cluster = Cluster::new(name);
    cluster.holds_rollback = true;
    let old = Path::new(&directory).join(format!("{name}-{LAST}"));
    let new = std::mem::replace(&mut cluster.program, old.clone());
    Some((
        cluster,
        [new, old].iter().flat_map(|program| (1..=3).map(|node| (node, program.clone()))).collect(),
    ))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools"]
async fn timers_watches_and_a_new_client_work_while_either_release_leads() {
    let Some((mut cluster, steps)) = released("coordinator") else { return };
    cluster.bootstrap("");
    let config =
        ClientConfig::new(ClusterId::from_name("coordinator"), GROUP, (1..=3).map(|node| cluster.peer(node)));
    let service = client::connect::<Coordinator>(config).await.unwrap();
    let (is_running, running) = oneshot::channel::<()>();
    let writer = service.clone();
    let writes = tokio::spawn(async move {
        while !is_running.is_closed() {
            let write = Command::Put { key: "key".into(), value: String::new(), lease: None };
            for outcome in join_all((0..4).map(|_| writer.call(&write))).await {
                assert!(outcome.as_ref().err().is_none_or(Error::is_safe_to_retry), "{outcome:?}");
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    for (node, program) in steps {
        cluster.kill(node);
        cluster.program = program;
        cluster.start(node, "");
        cluster.wait_until_healthy();
        for leader in [node, node % 3 + 1] {
            eventually("(0, ", || {
                format!("{:?}", cluster.run(&cluster.remote(&format!("leader transfer {leader}"))))
            });
            let lease = service.call(&Command::Grant(Duration::from_millis(200))).await.unwrap().ok();
            let _ = service
                .call(&Command::Put { key: "lock".into(), value: String::new(), lease })
                .await
                .unwrap();
            timeout(MINUTE, service.wait_for(&"lock".into(), BTreeMap::is_empty)).await.unwrap().unwrap();
        }
    }
    drop(running);
    writes.await.unwrap();
    let token = put(&service, "key", 0).await;
    for node in (1..=3).filter(|_| has_tool("curl")) {
        eventually(&format!("\"token\":{token}"), || cluster.get(node, "/keys/key"));
        assert_eq!(cluster.get(node, "/keys/lock"), "{} 200");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools"]
async fn an_idempotency_key_holds_through_an_upgrade_and_a_rollback() {
    let Some((mut cluster, steps)) = released("coordinator") else { return };
    cluster.bootstrap("");
    let config =
        ClientConfig::new(ClusterId::from_name("coordinator"), GROUP, (1..=3).map(|node| cluster.peer(node)));
    let service = client::connect::<Coordinator>(config).await.unwrap();
    let command = Command::Grant(10 * MINUTE);
    let grant = |key: usize| service.call_with_key(IdempotencyKey::new(key.to_string()).unwrap(), &command);
    let mut leases = Vec::new();
    for (node, program) in steps {
        leases.push(grant(leases.len()).await.unwrap().unwrap());
        cluster.stop(node);
        cluster.program = program;
        cluster.start(node, "");
        cluster.wait_until_healthy();
        eventually("(0, ", || {
            format!("{:?}", cluster.run(&cluster.remote(&format!("leader transfer {node}"))))
        });
        for (key, lease) in leases.iter().enumerate() {
            assert_eq!(grant(key).await.unwrap().as_ref(), Ok(lease));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools"]
async fn without_a_hold_the_last_release_halts_at_a_pack_and_recovers_with_the_new_program() {
    let Some((mut cluster, steps)) = released("coordinator") else { return };
    let [(_, new), .., (_, old)] = &steps[..] else { panic!("{steps:?}") };
    cluster.holds_rollback = false;
    cluster.program = new.clone();
    cluster.bootstrap("");
    let config =
        ClientConfig::new(ClusterId::from_name("coordinator"), GROUP, (1..=3).map(|node| cluster.peer(node)));
    let service = client::connect::<Coordinator>(config).await.unwrap();
    cluster.stop(3);
    let write = |key: usize| Command::Put { key: format!("keys/{key}"), value: String::new(), lease: None };
    for round in 0..10 {
        let writes = join_all((0..20).map(|key| service.call(&write(20 * round + key)))).await;
        assert!(writes.iter().all(|write| matches!(write, Ok(Ok(_)))), "{writes:?}");
    }

    cluster.program = old.clone();
    cluster.start(3, "");
    eventually("version 4294967295 of the service", || cluster.log(3));
    assert!(!cluster.log(3).contains("skip it"), "{}", cluster.log(3));
    cluster.kill(3);
    cluster.program = new.clone();
    cluster.start(3, "");
    cluster.wait_until_healthy();
    eventually("(0, ", || format!("{:?}", cluster.run(&cluster.remote("member diff"))));
    assert_eq!(service.query(&"keys/".into()).await.unwrap().len(), 200);
}

#[test]
#[ignore = "needs tools"]
fn either_release_continues_and_restores_the_archive_of_the_other() {
    let Some((mut cluster, steps)) = released("ledger") else { return };
    let url = format!("file://{}", cluster.path("archive").display());
    let flags = format!("--archive {url}");
    cluster.bootstrap(&flags);
    eventually("The replay", || cluster.run(&format!("archive verify {url}")).1);
    for (node, program) in steps {
        cluster.admin("add 1");
        cluster.stop(node);
        cluster.program = program;
        cluster.start(node, &flags);
        cluster.wait_until_healthy();
    }
    (1..=3).for_each(|node| cluster.stop(node));
    eventually("The replay matches", || cluster.run(&format!("archive verify {url}")).1);
    cluster.bootstrap(&format!("--restore {url}"));
    assert_eq!(cluster.admin("add 0"), "6");
}

/// The nodes of a sharded service are each other's remote clients.
#[test]
#[ignore = "needs tools"]
fn the_clients_of_either_release_reach_the_shards_of_a_sqlite_service() {
    let Some((mut cluster, steps)) = released("ledger").filter(|_| has_tool("curl")) else { return };
    cluster.release = "sharded 1";
    cluster.bootstrap("");
    await_shares(&cluster, &[1, 2, 3], 6);
    let mut total = 0;
    for (node, program) in steps {
        cluster.stop(node);
        cluster.program = program;
        cluster.start(node, "");
        for client in 1..=3 {
            eventually(" 200", || cluster.curl(&cluster.http(client), "/readyz", &[]));
            total += 1;
            (0..6).for_each(|shard| {
                assert_eq!(cluster.get(client, &format!("/{shard}/add")), format!("{total} 200"));
            });
        }
    }
}

#[test]
#[ignore = "needs tools"]
fn the_replicas_of_a_key_value_state_stay_equal_through_an_upgrade_and_a_rollback() {
    let Some((mut cluster, steps)) = released("store").filter(|_| has_tool("curl")) else { return };
    let url = format!("file://{}", cluster.path("archive").display());
    let flags = |node| format!("--archive {url} --state-engine {}", ["leveldb", "redb", "leveldb"][node - 1]);
    (1..=3).for_each(|node| cluster.start(node, &format!("{} {}", cluster.members(), flags(node))));
    cluster.wait_until_healthy();
    let write = |cluster: &Cluster, node, step: usize| {
        let header = format!("Idempotency-Key: {step}");
        let flags = ["-X", "PUT", "-d", &step.to_string(), "-H", &header];
        eventually(" 200", || cluster.curl(&cluster.listen(node), &format!("/keys/{}", step % 4), &flags))
    };
    let mut replies = Vec::new();
    let again = steps[..3].to_vec();
    for (step, (node, program)) in steps.into_iter().chain(again).enumerate() {
        replies.push(write(&cluster, node, step));
        if step % 2 == 0 {
            cluster.stop(node);
        } else {
            cluster.kill(node);
        }
        cluster.program = program;
        cluster.start(node, &flags(node));
        cluster.wait_until_healthy();
        assert_eq!((0..=step).map(|step| write(&cluster, node, step)).collect::<Vec<_>>(), replies);
        eventually("(0, ", || format!("{:?}", cluster.run(&cluster.remote("member diff"))));
    }
    for node in 1..=3 {
        assert_eq!(cluster.get(node, "/keys"), r#"[["0","8"],["1","5"],["2","6"],["3","7"]] 200"#);
        assert!(!cluster.log(node).contains("differs"), "{}", cluster.log(node));
    }
    eventually("The replay matches", || cluster.run(&format!("archive verify {url}")).1);
}
