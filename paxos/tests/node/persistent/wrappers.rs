//! `Sessions` and `Router` around a database.

use bytes::Bytes;
use paxos::{
    Group, StateMachine,
    router::{MachineId, Router},
    sessions::{Answer, Call, Command, SessionId, Sessions},
};

use super::{Cluster, Database, read, rows};
use crate::list::List;

const ON_DISK: MachineId = MachineId(1);
const IN_MEMORY: MachineId = MachineId(2);

async fn open_session(group: &Group) -> SessionId {
    let reply = group.propose(Command::Open { ttl_ms: 60_000, stamp_ms: 1 }.encode()).await.unwrap();
    let Some(Answer::Opened(session)) = Answer::decode(&reply) else { panic!("{reply:?}") };
    session
}

async fn call(group: &Group, session: SessionId, row: u64, command: &[u8]) -> Answer {
    let call = Call { session, sequence: row + 1, acked: 1, stamp_ms: 1 };
    Answer::decode(&group.propose(call.encode(command)).await.unwrap()).unwrap()
}

async fn insert(group: &Group, session: SessionId, row: u64) -> Answer {
    call(group, session, row, format!("row-{row}").as_bytes()).await
}

impl Cluster {
    async fn restart_all<M: StateMachine>(&mut self, wrap: impl Fn(Database) -> M) {
        for node in 1..=3 {
            self.crash(node).await;
        }
        self.hosts[&1].database.lose_unsynced();
        for node in 1..=3 {
            self.start_with(node, wrap(self.hosts[&node].database.clone())).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_is_not_executed_again_after_every_node_has_crashed() {
    let mut cluster = Cluster::new();
    let wrap = |database| Box::new(Sessions::new(database));
    cluster.restart_all(wrap).await;
    let session = open_session(&cluster.group(1)).await;
    for row in 0..50 {
        insert(&cluster.group(1), session, row).await;
    }
    cluster.assert_rows(0..50).await;
    cluster.restart_all(wrap).await;

    let reply = |count: &'static str| Answer::Reply(count.into());
    assert_eq!(insert(&cluster.group(2), session, 0).await, reply("1"), "kept in the checkpoint");
    assert_eq!(insert(&cluster.group(2), session, 49).await, Answer::ReplyDropped, "only in the database");
    assert_eq!(insert(&cluster.group(1), session, 49).await, reply("50"), "lost and applied again");
    assert_eq!(insert(&cluster.group(2), session, 50).await, reply("51"));
    cluster.assert_rows(0..51).await;
    assert_eq!(cluster.snapshots_taken(), 0);

    cluster.crash(3).await;
    cluster.start_with(3, wrap(Database::default())).await.unwrap();
    assert_eq!(insert(&cluster.group(3), session, 0).await, reply("1"), "sent with the snapshot");
    cluster.assert_rows(0..51).await;
}

#[tokio::test(start_paused = true)]
async fn a_router_keeps_its_machines_in_memory_in_the_checkpoint() {
    let router = |database| Router::new().machine(ON_DISK, database).machine(IN_MEMORY, List::default());
    let routes = router(Database::default()).routes();
    let wrap = |database| Sessions::new(router(database));
    let mut cluster = Cluster::new();
    cluster.restart_all(wrap).await;
    let session = open_session(&cluster.group(1)).await;
    let send = async |group: Group, number: u64| {
        let machine = if number.is_multiple_of(2) { ON_DISK } else { IN_MEMORY };
        let command = routes.command(machine, format!("row-{}", number / 2).as_bytes()).unwrap();
        call(&group, session, number, &command).await
    };
    for number in 0..50 {
        send(cluster.group(2), number).await;
    }
    cluster.restart_all(wrap).await;
    assert_eq!(send(cluster.group(2), 48).await, Answer::ReplyDropped);
    assert_eq!(cluster.snapshots_taken(), 0);
    cluster.crash(3).await;
    cluster.start_with(3, wrap(Database::default())).await.unwrap();
    for number in 40..60 {
        send(cluster.group(3), number).await;
    }
    for (node, machine) in (1..=3).flat_map(|node| [(node, ON_DISK), (node, IN_MEMORY)]) {
        let answer = read(&cluster.group(node), routes.command(machine, b"").unwrap()).await;
        assert_eq!(routes.reply(&answer), Ok(Bytes::from(rows(0..30).join(" "))), "{machine} on node {node}");
    }
}
