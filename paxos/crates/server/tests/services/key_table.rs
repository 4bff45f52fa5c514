//! The alarm and the metrics of a table of idempotency keys that fills up.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ciborium::Value;
use paxos::{
    ClusterId, GroupId, Member, Membership, Node, NodeId, Slot, StateMachine as _,
    alarm::AlarmKind,
    service::{IdempotencyKey, Machine, Origin, Replica},
    storage::Owner,
};
use tokio::time::{Instant, sleep, sleep_until};

use crate::tally::{Command::Add, Tally};

const SECOND: Duration = Duration::from_secs(1);
/// A hundredth of the table.
const KEY_BYTES: usize = (256 << 20) / 100;

/// A full table of 100 keys, which expire 10 s apart. Only a snapshot can have keys this long; calls would need 600,000.
fn restored(now: SystemTime) -> Machine<Tally> {
    let now_ms = now.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    let mut snapshot = b"PSVK".to_vec();
    for number in 1..=100 {
        let expires_ms = now_ms + u64::from(number) * 10_000;
        let record = vec![Value::Bytes(vec![number; KEY_BYTES]), 0.into(), expires_ms.into(), Value::Null];
        let mut chunk = Vec::new();
        ciborium::into_writer(&[record], &mut chunk).unwrap();
        snapshot.extend_from_slice(&(chunk.len() as u64).to_le_bytes());
        snapshot.extend_from_slice(&chunk);
    }
    snapshot.extend_from_slice(&[0; 8]);
    let mut machine = Machine::new(Tally::default());
    machine.snapshot().unwrap().write_to(&mut snapshot).unwrap();
    machine.restore(Slot::ZERO, &mut &snapshot[..]).unwrap();
    machine
}

fn metric(node: &Node, name: &str) -> usize {
    let prefix = format!("paxos_idempotency_keys_{name}{{group=\"1\"}} ");
    node.prometheus().lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_restored_table_is_reported_until_its_keys_expire_on_an_idle_group() {
    let id = NodeId(1);
    let began = Instant::now();
    let wall = SystemTime::now();
    let storage = paxos_backends::Memory::volatile(Owner { cluster: ClusterId(1), node: id });
    let builder = Node::builder(storage, paxos_transports::Network::new().transport(id));
    // With threads, a paused clock would advance while they work.
    let config = paxos::node::Config { storage_thread: false, ..Default::default() };
    let node = builder.config(config).wall_clock(move || wall + began.elapsed()).spawn().await.unwrap();
    let origin = Origin::Members(Membership::new([Member::voter(id, "here")]));
    let replica = Replica::start(&node, GroupId(1), origin, restored(wall)).await.unwrap();
    let alarm = || {
        let alarms = replica.group().alarms().list();
        alarms.into_iter().find(|alarm| alarm.kind == AlarmKind::IdempotencyKeys).map(|alarm| alarm.text)
    };
    let call = || replica.handle().call_with_key(IdempotencyKey::new("new").unwrap(), &Add(1));

    sleep(SECOND / 10).await;
    assert!(alarm().unwrap().contains("100%"));
    assert!(call().await.is_err());
    sleep(2 * SECOND).await;
    assert_eq!(metric(&node, "refused_total"), 1);
    assert_eq!(metric(&node, "limit_bytes"), 256 << 20);
    for (expired, expected) in [(3, "are being refused"), (15, "will be refused"), (28, "72%")] {
        sleep_until(began + (10 * expired + 5) * SECOND).await;
        assert!(alarm().unwrap().contains(expected), "{:?}", alarm());
    }
    sleep_until(began + 315 * SECOND).await;
    assert_eq!(alarm(), None);
    assert_eq!(metric(&node, "bytes"), 69 * (KEY_BYTES + 200));
    assert_eq!(call().await, Ok(1));
    sleep(2 * SECOND).await;
    assert_eq!(metric(&node, "bytes"), 69 * (KEY_BYTES + 200) + 203);
}
