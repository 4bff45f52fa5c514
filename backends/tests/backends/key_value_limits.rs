//! What the commands and queries of a key-value service may read, its timer when that is refused, and its restore.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
    thread,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use paxos::{
    ApplyCommand, Ballot, Chosen, ClusterId, GroupId, Member, Membership, MemorySnapshots, Node, NodeId,
    ProposalId, StateMachine,
    internal::{
        service::{raise, stamp},
        stored,
    },
    service::{self, Machine, Origin, Replica},
    storage::Owner,
    typed::{decode_reply, encode_command, encode_query},
};
use paxos_backends::{
    Memory,
    kv::{self, Error, Fault, KvMachine, KvService, Outcome, Table, Transaction, View},
};
use paxos_transports::Network;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::time::sleep;

const LARGE: Table<(), String> = Table::new("large");
const COUNTER: Table<(), u64> = Table::new("counter");
const IS_DUE: Table<(), ()> = Table::new("is due");
/// With its key and the overhead, a read of the large value counts exactly 8 MiB, so 16 of them fit.
const LARGE_BYTES: usize = (8 << 20) - "large\0".len() - 64;
const GROUP: GroupId = GroupId(1);

/// The queries that have read more than 8 MiB, and have not returned yet.
static LARGE_QUERIES: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Request {
    Fill,
    /// A command also stores the number in the counter.
    Read(usize),
    Stream(usize),
    SetTimer(bool),
    /// Takes long enough to count as an outage.
    RefuseSlowly,
}

struct Reader<const VERSION: u32>;

/// Ignores errors.
fn read(view: &View, times: usize) {
    (0..times).for_each(|_| _ = view.get(LARGE, &()));
}

impl<const VERSION: u32> KvService for Reader<VERSION> {
    type Command = Request;
    type Reply = ();
    type Rejection = String;
    type Query = Request;
    type Answer = u64;

    const VERSION: u32 = VERSION;

    fn apply(tx: &mut Transaction, request: Request) -> Outcome<Self> {
        match request {
            Request::Fill => tx.put(LARGE, &(), &"x".repeat(LARGE_BYTES))?,
            Request::Read(times) => {
                tx.put(COUNTER, &(), &(times as u64))?;
                read(tx, times);
            }
            Request::Stream(times) => tx.streaming(|| read(tx, times)),
            Request::SetTimer(true) => tx.put(IS_DUE, &(), &())?,
            Request::SetTimer(false) => _ = tx.delete(IS_DUE, &())?,
            Request::RefuseSlowly => {
                thread::sleep(Duration::from_secs(3));
                return Err(Error::Rejected("out of paper".into()));
            }
        }
        Ok(())
    }

    fn query(view: &View, request: Request) -> Result<u64, Fault> {
        match request {
            Request::Read(times @ 2..) => {
                read(view, 2);
                let others = LARGE_QUERIES.fetch_add(1, SeqCst);
                read(view, times - 2);
                LARGE_QUERIES.fetch_sub(1, SeqCst);
                assert_eq!(others, 0);
            }
            Request::Stream(times) => view.streaming(|| read(view, times)),
            _ => {}
        }
        Ok(view.get(COUNTER, &())?.unwrap_or(0))
    }

    fn timer(view: &View) -> Result<Option<(SystemTime, Request)>, Fault> {
        let at = || service::available_since() + Duration::from_millis(500);
        Ok(view.get(IS_DUE, &())?.map(|()| (at(), Request::RefuseSlowly)))
    }

    fn restored(tx: &mut Transaction) -> Result<(), Fault> {
        assert!(service::now() > SystemTime::UNIX_EPOCH + Duration::from_hours(1));
        let counter = tx.get(COUNTER, &())?.unwrap_or(0);
        tx.put(COUNTER, &(), &(counter + 1_000))
    }
}

type State<const VERSION: u32> = Machine<KvMachine<Reader<VERSION>>>;

/// In a new directory below `root`.
fn open<const VERSION: u32>(root: &TempDir) -> State<VERSION> {
    kv::open(&*tempfile::tempdir_in(root).unwrap().keep(), &kv::MEMORY).unwrap()
}

fn apply(machine: &mut State<2>, payload: Bytes) -> Bytes {
    let slot = machine.applied().next();
    let command = ApplyCommand { slot, ballot: Ballot::ZERO, id: ProposalId::default(), payload };
    let mut replies = Vec::new();
    machine.apply(Chosen { upto: slot, commands: &[command] }, &mut replies).unwrap();
    replies.remove(0)
}

fn call(machine: &mut State<2>, request: Request) -> Outcome<Reader<2>> {
    let reply = apply(machine, stamp(5, 0, &[&[3], &*encode_command(&request).unwrap()].concat()));
    decode_reply(&reply[1..]).unwrap()
}

fn ask(machine: &State<2>, request: Request) -> Result<u64, String> {
    let answer = machine.try_query(encode_query(&request).unwrap()).map_err(|error| error.to_string())?;
    Ok(decode_reply(&answer).unwrap())
}

fn snapshot(machine: &State<2>) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot().unwrap().write_to(&mut bytes).unwrap();
    bytes
}

fn copy(root: &TempDir, machine: &State<2>) -> State<2> {
    let mut copy = open(root);
    copy.restore(machine.applied(), &mut &*snapshot(machine)).unwrap();
    copy
}

fn filled(root: &TempDir) -> State<2> {
    let mut machine = open(root);
    apply(&mut machine, raise(1, 5));
    call(&mut machine, Request::Fill).unwrap();
    machine
}

async fn node(network: &Network, id: u64) -> Node {
    let log = Memory::volatile(Owner { cluster: ClusterId(1), node: NodeId(id) });
    let builder = Node::builder(log, network.transport(NodeId(id)));
    builder.snapshots(MemorySnapshots::new()).spawn().await.unwrap()
}

fn members(count: u64) -> Origin {
    Origin::Members(Membership::new((1..=count).map(|id| Member::voter(NodeId(id), id.to_string()))))
}

#[test]
#[ignore = "slow"]
fn a_command_that_reads_too_much_is_refused_from_the_raise_that_says_so() {
    let root = tempfile::tempdir().unwrap();
    let mut machine = filled(&root);
    assert_eq!(call(&mut machine, Request::Read(17)), Ok(()));
    assert_eq!(snapshot(&machine)[..4], *b"PSVF");

    apply(&mut machine, Bytes::from_static(b"\x03\x83\xea\x1a\0\0\0\x02\x1b\0\0\0\0\0\0\0\x05"));
    apply(&mut machine, raise(2, 5));
    assert_eq!(snapshot(&machine)[..4], *b"PSVL");
    let mut machine = copy(&root, &machine);
    assert_eq!(call(&mut machine, Request::Read(16)), Ok(()));
    for request in [Request::Read(17), Request::Stream(17)] {
        let refusal = Error::Refused("the command reads more than 134217728 bytes; split it".into());
        assert_eq!(call(&mut machine, request), Err(refusal));
    }
    assert_eq!(ask(&machine, Request::Read(0)), Ok(16));
}

#[test]
#[ignore = "slow"]
fn a_query_that_reads_too_much_fails_unless_it_streams() {
    let root = tempfile::tempdir().unwrap();
    let machine = filled(&root);
    assert!(ask(&machine, Request::Read(17)).unwrap_err().contains("the query reads more than"));
    assert_eq!(ask(&machine, Request::Stream(17)), Ok(0));
}

#[test]
#[ignore = "slow"]
fn large_queries_run_one_at_a_time() {
    let root = tempfile::tempdir().unwrap();
    let machine = filled(&root);
    let reader = machine.reader().unwrap();
    let query = || reader.view().unwrap().query(encode_query(&Request::Read(4)).unwrap()).unwrap();
    thread::scope(|scope| (0..4).for_each(|_| _ = scope.spawn(query)));
}

#[test]
fn the_size_of_a_value_is_the_same_with_and_without_an_empty_field() {
    #[derive(Default, Serialize, Deserialize)]
    struct Old {
        name: String,
        list: Vec<u32>,
    }
    #[derive(Default, Serialize, Deserialize)]
    struct New {
        name: String,
        list: Vec<u32>,
        inner: Old,
        count: u64,
        ratio: f64,
        flag: bool,
        note: Option<u8>,
    }
    fn size(value: &(impl Serialize + serde::de::DeserializeOwned)) -> usize {
        stored::size(&stored::encode(value).unwrap().0)
    }
    let old = Old { name: "ann".into(), list: vec![0, 1_000] };
    let new = New { name: old.name.clone(), list: old.list.clone(), ..New::default() };
    assert_eq!([size(&old), size(&new)], [17; 2], "the size decides what old logs do");
    let names: BTreeMap<_, _> = (1_000..2_000).map(|name| (name.to_string(), false)).collect();
    assert_eq!(size(&names), 5_000);
}

#[tokio::test]
async fn the_first_version_of_a_new_group_limits_reads() {
    let root = tempfile::tempdir().unwrap();
    let node = node(&Network::new(), 1).await;
    let replica = Replica::start(&node, GROUP, members(1), open::<1>(&root)).await.unwrap();
    replica.version().wait_for(|version| *version > 0).await.unwrap();
    let stale = paxos::Read::Stale { at_least: paxos::Slot::ZERO };
    let frozen = replica.group().inspect(stale, |machine: &State<1>| machine.snapshot().unwrap());
    let mut bytes = Vec::new();
    frozen.await.unwrap().write_to(&mut bytes).unwrap();
    assert_eq!(bytes[..4], *b"PSVL");
}

#[tokio::test]
async fn only_a_restored_state_is_adjusted() {
    let root = tempfile::tempdir().unwrap();
    let mut saved = open(&root);
    apply(&mut saved, raise(2, 5));
    call(&mut saved, Request::Read(1)).unwrap();
    for (machine, counter) in [(copy(&root, &saved), 1_001), (open(&root), 0)] {
        let node = node(&Network::new(), 1).await;
        let replica =
            Replica::start(&node, GROUP, Origin::Import { address: "1".into() }, machine).await.unwrap();
        assert_eq!(replica.handle().query(&Request::Read(0)).await, Ok(counter));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_refused_timer_is_reported_although_each_run_postpones_it() {
    let directory = tempfile::tempdir().unwrap();
    let node = node(&Network::new(), 1).await;
    let machine: State<1> = kv::open(directory.path(), &kv::LEVELDB).unwrap();
    let replica = Replica::start(&node, GROUP, members(1), machine).await.unwrap();
    let await_alarm = async |is_expected: fn(Option<String>) -> bool| {
        let poll = async {
            while !is_expected(replica.timer_alarm()) {
                sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::time::timeout(Duration::from_mins(2), poll).await.unwrap();
    };
    replica.handle().call(&Request::SetTimer(true)).await.unwrap().unwrap();
    await_alarm(|text| text.is_some_and(|text| text.contains("out of paper"))).await;
    replica.handle().call(&Request::SetTimer(false)).await.unwrap().unwrap();
    await_alarm(|text| text.is_none()).await;
}
