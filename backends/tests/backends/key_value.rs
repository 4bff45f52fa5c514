//! The key-value adapter and its engines, driven as a state machine without a node.

use std::{
    collections::{BTreeMap, HashSet},
    fs,
    io::Write as _,
    path::Path,
};

use paxos::{
    ApplyCommand, Ballot, Chosen, ClusterId, GroupId, MachineError, Member, Membership, Node, NodeId,
    Persistent, ProposalId, Read, Slot, StateMachine,
    internal::stored::{self, hashes},
    node::PoisonState,
    plugins::Plugins,
    storage::Owner,
    testing::{database::InDirectory, state_machine::check_database},
    typed::{decode_reply, encode_command, encode_query},
};
use paxos_backends::{
    Memory,
    internal::Selection,
    kv::{
        self, EnginePlugin, Error, Fault, KvMachine, KvService, Outcome, Table, Transaction, View,
        check_engine,
    },
};
use paxos_transports::Network;
use serde::{Deserialize, Serialize};

use crate::small_disk::SmallDisk;

type Place = (u8, String);

const TEXTS: Table<Place, String> = Table::new("texts");
static DURABLE: [&EnginePlugin; 2] = [&kv::REDB, &kv::LEVELDB];

#[derive(Clone, Serialize, Deserialize)]
enum Step {
    /// A text, and how often it is repeated.
    Put(Place, String, usize),
    Delete(Place),
    Reject,
}

/// Ignores all errors.
struct Careless;

impl KvService for Careless {
    type Command = Vec<Step>;
    /// The keys that begin with 255, taken from alternating ends.
    type Reply = Vec<Place>;
    type Rejection = ();
    type Query = ();
    type Answer = BTreeMap<Place, String>;

    fn apply(tx: &mut Transaction, steps: Vec<Step>) -> Outcome<Self> {
        for step in steps {
            match step {
                Step::Put(key, text, times) => _ = tx.put(TEXTS, &key, &text.repeat(times)),
                Step::Delete(key) => _ = tx.delete(TEXTS, &key),
                Step::Reject => return Err(Error::Rejected(())),
            }
        }
        Ok(alternating(tx.with_prefix(TEXTS, &255).flatten().map(|(key, _)| key)))
    }

    fn query(view: &View, (): ()) -> Result<Self::Answer, Fault> {
        Ok(view.range(TEXTS, ..).flatten().collect())
    }
}

fn alternating<T>(mut items: impl DoubleEndedIterator<Item = T>) -> Vec<T> {
    (0..u32::MAX).map_while(|index| if index % 3 == 0 { items.next_back() } else { items.next() }).collect()
}

fn open(directory: &Path, engine: &'static EnginePlugin) -> KvMachine<Careless> {
    Selection { plugins: Plugins::default(), engine: Some(engine), has_peers: false }.open(directory).unwrap()
}

fn call(machine: &mut KvMachine<Careless>, steps: &[Step]) -> Result<Outcome<Careless>, MachineError> {
    let slot = machine.applied().next();
    let command = ApplyCommand {
        slot,
        ballot: Ballot::ZERO,
        id: ProposalId::default(),
        payload: encode_command(&steps.to_vec()).unwrap(),
    };
    let mut replies = Vec::new();
    machine.apply(Chosen { upto: slot, commands: &[command] }, &mut replies)?;
    Ok(decode_reply(&replies[0]).unwrap())
}

fn all(machine: &KvMachine<Careless>) -> Option<BTreeMap<Place, String>> {
    Some(decode_reply(&machine.try_query(encode_query(&()).unwrap()).ok()?).unwrap())
}

fn sync(machine: &mut KvMachine<Careless>) -> std::io::Result<()> {
    machine.checkpoint().unwrap().write_to(&mut Vec::new())
}

fn put(key: impl ToString, text: &str, times: usize) -> Step {
    Step::Put((0, key.to_string()), text.into(), times)
}

fn any_steps(random: &mut fastrand::Rng) -> Vec<Step> {
    let step = |_| {
        let key = (random.u8(254..), random.u8(..40).to_string());
        match random.u8(..30) {
            0 => Step::Reject,
            1..12 => Step::Delete(key),
            times => Step::Put(key, "x".into(), times.into()),
        }
    };
    (0..6).map(step).collect()
}

#[test]
fn memory_passes_the_suite() {
    check_engine("key_value::memory_passes_the_suite", &kv::MEMORY);
}

#[test]
#[ignore = "slow"]
fn redb_passes_the_suite() {
    check_engine("key_value::redb_passes_the_suite", &kv::REDB);
}

#[test]
#[ignore = "slow"]
fn leveldb_passes_the_suite() {
    check_engine("key_value::leveldb_passes_the_suite", &kv::LEVELDB);
}

#[test]
#[ignore = "slow"]
fn the_key_value_adapter_passes_the_conformance_suite() {
    let mut random = fastrand::Rng::with_seed(0);
    let commands: Vec<_> = (0..20).map(|_| encode_command(&any_steps(&mut random)).unwrap()).collect();
    check_database(
        || InDirectory::new(|it| open(it, &kv::LEVELDB)),
        &commands,
        &[encode_query(&()).unwrap()],
    )
    .unwrap();
}

#[test]
fn tables_behave_like_a_map_through_rollbacks_open_views_and_changes_of_the_engine() {
    let directory = tempfile::tempdir().unwrap();
    let mut random = fastrand::Rng::with_seed(paxos_testkit::search::seed(0));
    let mut model = BTreeMap::new();
    for engine in DURABLE.repeat(2) {
        let mut machine = open(directory.path(), engine);
        let mut frozen = Vec::new();
        for _ in 0..30 {
            let steps = any_steps(&mut random);
            if let Ok(keys) = call(&mut machine, &steps).unwrap() {
                for step in steps {
                    match step {
                        Step::Put(key, text, times) => model.insert(key, text.repeat(times)),
                        Step::Delete(key) => model.remove(&key),
                        Step::Reject => panic!("the command has succeeded"),
                    };
                }
                assert_eq!(keys, alternating(model.keys().filter(|key| key.0 == 255).cloned()));
            }
            match random.u8(..8) {
                0 => sync(&mut machine).unwrap(),
                1 | 2 => frozen.push((machine.snapshot().unwrap(), machine.digest(), model.clone())),
                _ => {}
            }
        }
        sync(&mut machine).unwrap();
        let mut copy = open(&directory.path().join("copy"), &kv::MEMORY);
        for (snapshot, digest, model) in frozen {
            let mut bytes = Vec::new();
            snapshot.write_to(&mut bytes).unwrap();
            copy.restore(Slot(1), &mut &*bytes).unwrap();
            assert_eq!((all(&copy), copy.digest()), (Some(model), digest));
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_command_beyond_a_limit_is_rolled_back_even_if_it_ignores_the_error() {
    let directory = tempfile::tempdir().unwrap();
    let mut machine = open(directory.path(), &kv::MEMORY);
    for (steps, why) in [
        (vec![put("k".repeat(16 << 10), "", 0)], "the limit is 16384"),
        (vec![put(1, "x", 64 << 20)], "the limit is 67108864"),
        (vec![put(1, "x", 32 << 20); 8], "split it"),
    ] {
        let outcome = call(&mut machine, &[vec![put(0, "x", 1)], steps].concat()).unwrap();
        assert!(matches!(&outcome, Err(Error::Refused(text)) if text.contains(why)), "{outcome:?}");
        assert_eq!((all(&machine), machine.digest()), (Some(BTreeMap::new()), Some(0)));
    }
}

#[test]
fn damage_is_never_an_answer_and_no_damaged_snapshot_is_restored() {
    for engine in DURABLE {
        let directory = tempfile::tempdir().unwrap();
        let mut machine = open(directory.path(), engine);
        call(&mut machine, &[put(0, "x", 20_000), put(1, "needle", 5_000)]).unwrap().unwrap();
        let mut snapshot = Vec::new();
        machine.snapshot().unwrap().write_to(&mut snapshot).unwrap();
        sync(&mut machine).unwrap();
        drop(machine);
        damage(directory.path(), engine, b"needle");
        let mut machine = open(directory.path(), engine);
        assert_eq!(all(&machine), None);
        assert!(call(&mut machine, &[put(1, "", 0)]).unwrap_err().text().contains("state is damaged"));
        for at in [0, 9, 15, 21, 100, snapshot.len() - 1] {
            snapshot[at] ^= 1;
            machine.restore(Slot(2), &mut &*snapshot).unwrap_err();
            snapshot[at] ^= 1;
        }
        machine.restore(Slot(2), &mut &*snapshot).unwrap();
        assert!(all(&machine).unwrap().len() == 2 && directory.path().join("damaged").exists());
    }
}

/// Flips a bit wherever the state's files have `needle`, in place.
fn damage(directory: &Path, engine: &EnginePlugin, needle: &[u8]) {
    for file in
        fs::read_dir(directory.join(format!("1.{}", engine.name))).unwrap().map(|it| it.unwrap().path())
    {
        let mut bytes = fs::read(&file).unwrap();
        let places: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(needle)).collect();
        places.into_iter().for_each(|at| bytes[at] ^= 1);
        fs::File::options().write(true).open(file).unwrap().write_all(&bytes).unwrap();
    }
}

#[test]
fn the_scrub_reads_the_files_in_steps_and_finds_damage_that_a_cache_hides() {
    for engine in DURABLE {
        let directory = tempfile::tempdir().unwrap();
        let mut machine = open(directory.path(), engine);
        // Too few commits for a compaction.
        for (first, text) in [(10, "x"), (30, "needle")] {
            let steps = (first..first + 20).map(|key| put(key, text, 12_000 / text.len()));
            call(&mut machine, &steps.collect::<Vec<_>>()).unwrap().unwrap();
            sync(&mut machine).unwrap();
        }
        let files = machine.file_check().unwrap();
        let steps: Vec<_> = files.scrub().collect();
        assert!(steps.len() > 1 && steps.iter().all(|bytes| *bytes < 400_000), "{steps:?}");
        assert_eq!((all(&machine).unwrap().len(), machine.health()), (40, Ok(())));
        damage(directory.path(), engine, b"needle");
        files.scrub().for_each(drop);
        assert!(machine.health().unwrap_err().text().contains("state is damaged"));
    }
}

#[test]
fn a_conversion_that_finds_damage_leaves_it_to_the_repair() {
    let directory = tempfile::tempdir().unwrap();
    let mut machine = open(directory.path(), &kv::REDB);
    call(&mut machine, &[put(0, "x", 20_000), put(1, "needle", 5_000)]).unwrap().unwrap();
    let snapshot = snapshot_of(&machine);
    sync(&mut machine).unwrap();
    drop(machine);
    damage(directory.path(), &kv::REDB, b"needle");
    let selection = Selection { plugins: Plugins::default(), engine: Some(&kv::LEVELDB), has_peers: true };
    let mut machine = selection.open::<Careless>(directory.path()).unwrap();
    assert!(machine.health().unwrap_err().text().contains("state is damaged"));
    machine.restore(Slot(1), &mut &*snapshot).unwrap();
    assert_eq!(all(&machine).unwrap().len(), 2);
    assert_eq!(names(directory.path()), ["2.leveldb", "damaged", "lock"]);
}

/// Includes the flags, the geometry and the versions, which have no checksum.
#[test]
#[ignore = "slow"]
fn each_flip_in_the_header_of_redb_is_harmless_or_reported_as_damage() {
    let directory = tempfile::tempdir().unwrap();
    drop(add_rows(open(directory.path(), &kv::REDB), 3));
    let file = directory.path().join("1.redb/state.redb");
    let intact = fs::read(&file).unwrap();
    for (at, bit) in (9..32).chain([64, 192]).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        fs::write(&file, [&intact[..at], &[intact[at] ^ 1 << bit], &intact[at + 1..]].concat()).unwrap();
        let selection = Selection { plugins: Plugins::default(), engine: None, has_peers: false };
        match selection.open::<Careless>(directory.path()) {
            Ok(machine) => assert!(all(&machine).is_none_or(|all| all.len() as u64 == machine.applied().0)),
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::InvalidData, "{at}, {bit}: {error}"),
        }
    }
}

#[test]
fn a_state_stays_in_memory_until_another_engine_is_chosen() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path(), &kv::MEMORY));
    assert!(open_with_peers(directory.path()).persistent().is_none());
    drop(open(directory.path(), &kv::LEVELDB));
    assert!(open_with_peers(directory.path()).persistent().is_some());
    assert_eq!(names(directory.path()), ["1.leveldb", "lock"]);
}

#[test]
fn the_digest_is_computed_again_after_an_earlier_release_has_written() {
    let directory = tempfile::tempdir().unwrap();
    let machine = add_rows(open(directory.path(), &kv::REDB), 1);
    drop(machine);
    let engine = || (kv::REDB.open)(&directory.path().join("1.redb")).unwrap();
    let outdated = engine();
    let sums = outdated.view().unwrap().get(b"\0sums").unwrap();
    drop(outdated);
    let digest = add_rows(open(directory.path(), &kv::REDB), 2).digest();
    for sums in [Some(&*sums.unwrap()), None] {
        engine().commit(&[(b"\0sums", sums)]).unwrap();
        assert_eq!(open(directory.path(), &kv::REDB).digest(), digest);
    }
}

fn open_with_peers(directory: &Path) -> KvMachine<Careless> {
    Selection { plugins: Plugins::default(), engine: None, has_peers: true }.open(directory).unwrap()
}

/// Durably adds one row in each of `count` slots.
fn add_rows(mut machine: KvMachine<Careless>, count: u64) -> KvMachine<Careless> {
    for _ in 0..count {
        let key = machine.applied();
        call(&mut machine, &[put(key, "x", 1)]).unwrap().unwrap();
    }
    sync(&mut machine).unwrap();
    machine
}

fn names(directory: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(directory).unwrap().map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn snapshot_of(machine: &KvMachine<Careless>) -> Vec<u8> {
    let mut snapshot = Vec::new();
    machine.snapshot().unwrap().write_to(&mut snapshot).unwrap();
    snapshot
}

#[test]
fn an_empty_state_never_supersedes_files_that_are_put_back() {
    for engine in DURABLE {
        let [directory, aside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        drop(add_rows(open(directory.path(), engine), 3));
        let name = format!("1.{}", engine.name);
        let generation = directory.path().join(&name);
        for index in 0..=names(&generation).len() {
            // Each file, whose names change at every start, and then their directory.
            let lost = names(&generation).get(index).map_or(generation.clone(), |it| generation.join(it));
            fs::rename(&lost, aside.path().join("lost")).unwrap();
            (0..2).for_each(|_| drop(open_with_peers(directory.path())));
            paxos::internal::directory::remove(&lost).unwrap();
            fs::rename(aside.path().join("lost"), &lost).unwrap();
            assert_eq!(all(&open_with_peers(directory.path())).map(|it| it.len()), Some(3), "{lost:?}");
            assert_eq!(names(directory.path()), [&name, "lock"], "{lost:?}");
        }
    }
}

#[test]
fn of_two_states_the_one_that_is_behind_is_kept_unused() {
    for (rows, unused) in [(2, "1.redb.unused"), (4, "1.leveldb.unused")] {
        let [directory, aside] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        drop(add_rows(open(aside.path(), &kv::LEVELDB), 3));
        drop(add_rows(open(directory.path(), &kv::REDB), rows));
        fs::rename(aside.path().join("1.leveldb"), directory.path().join("1.leveldb")).unwrap();
        for _ in 0..2 {
            assert_eq!(open_with_peers(directory.path()).applied(), Slot(rows.max(3)));
            assert!(paxos::internal::directory::has_data(&directory.path().join(unused)));
        }
    }
}

#[test]
fn a_start_deletes_the_state_that_an_installation_has_replaced_even_if_that_is_ahead() {
    let [directory, crashed] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let machine = add_rows(open(directory.path(), &kv::LEVELDB), 1);
    let snapshot = snapshot_of(&machine);
    let mut machine = add_rows(machine, 2);
    let backup = machine.snapshot().unwrap();
    machine.restore(Slot(1), &mut &*snapshot).unwrap();
    for name in names(directory.path()).into_iter().filter(|name| name != "lock") {
        fs::rename(directory.path().join(&name), crashed.path().join(name)).unwrap();
    }
    drop((backup, machine));
    assert_eq!(names(crashed.path()), ["1.leveldb", "1.leveldb.replaced", "2.leveldb"]);
    assert_eq!(open_with_peers(crashed.path()).applied(), Slot(1));
    assert_eq!(names(crashed.path()), ["2.leveldb", "lock"]);
}

#[test]
fn a_half_deleted_generation_of_an_earlier_release_does_not_prevent_a_start() {
    let directory = tempfile::tempdir().unwrap();
    drop(add_rows(open(directory.path(), &kv::LEVELDB), 1));
    drop(open(directory.path(), &kv::REDB));
    fs::create_dir(directory.path().join("1.leveldb")).unwrap();
    fs::write(directory.path().join("1.leveldb/000005.ldb"), "a table").unwrap();
    assert_eq!(open(directory.path(), &kv::REDB).applied(), Slot(1));
    assert_eq!(names(directory.path()), ["1.leveldb.unused", "2.redb", "lock"]);
}

#[test]
fn the_check_of_the_files_follows_a_restore_and_finds_each_lost_one() {
    for engine in DURABLE {
        let directory = tempfile::tempdir().unwrap();
        let mut machine = add_rows(open(directory.path(), engine), 1);
        let checker = machine.file_check().unwrap();
        let check = || checker.check();
        let snapshot = snapshot_of(&machine);
        machine.restore(Slot(1), &mut &*snapshot).unwrap();
        let generation = directory.path().join(format!("2.{}", engine.name));
        let files = names(&generation).into_iter().map(|name| generation.join(name));
        for file in files.filter(|file| file.metadata().unwrap().len() > 0) {
            check().unwrap();
            fs::rename(&file, directory.path().join("lost")).unwrap();
            assert!(check().is_err(), "{file:?}");
            fs::rename(directory.path().join("lost"), &file).unwrap();
        }
    }
}

#[test]
fn leveldb_keeps_its_tables_if_it_loses_its_manifest_while_it_runs() {
    let directory = tempfile::tempdir().unwrap();
    let mut machine = add_rows(open(directory.path(), &kv::LEVELDB), 2);
    let paths = ["1.leveldb/CURRENT", "lost"].map(|name| directory.path().join(name));
    fs::rename(&paths[0], &paths[1]).unwrap();
    call(&mut machine, &[put("last", "x", 1)]).unwrap().unwrap();
    sync(&mut machine).unwrap();
    drop(machine);
    drop(open_with_peers(directory.path()));
    fs::rename(&paths[1], &paths[0]).unwrap();
    assert_eq!(all(&open(directory.path(), &kv::LEVELDB)).unwrap().len(), 3);
}

#[test]
#[ignore = "slow"]
fn a_damaged_key_is_not_taken_for_a_missing_one() {
    let keys: Vec<_> = (10..40).map(|number| format!("needle {number}")).collect();
    let directory = tempfile::tempdir().unwrap();
    let mut machine = open(directory.path(), &kv::REDB);
    call(&mut machine, &keys.iter().map(|key| put(key, "x", 500)).collect::<Vec<_>>()).unwrap().unwrap();
    sync(&mut machine).unwrap();
    drop(machine);
    let file = directory.path().join("1.redb/state.redb");
    let intact = fs::read(&file).unwrap();
    let deletions: Vec<_> = keys.iter().map(|key| Step::Delete((0, key.clone()))).collect();
    // In leaves and in branches.
    let places: Vec<_> = (0..intact.len()).filter(|at| intact[*at..].starts_with(b"needle")).collect();
    assert!(places.len() > keys.len());
    for (at, byte) in places.iter().flat_map(|at| [(*at, b'a'), (*at, b'z')]) {
        fs::write(&file, [&intact[..at], &[byte], &intact[at + 1..]].concat()).unwrap();
        let selection = Selection { plugins: Plugins::default(), engine: None, has_peers: false };
        let Ok(mut machine) = selection.open(directory.path()) else { continue };
        assert!(all(&machine).is_none_or(|all| all.len() == keys.len()), "{at}");
        assert!(call(&mut machine, &deletions).is_err() || machine.digest() == Some(0), "{at}");
    }
}

#[test]
#[ignore = "slow"]
fn no_compaction_hides_damage_to_a_file_of_leveldb() {
    let commit = |machine: &mut KvMachine<Careless>, keys: [u64; 2]| {
        call(machine, &keys.map(|key| put(key, "x", 10))).ok().and_then(|_| sync(machine).ok())
    };
    let source = tempfile::tempdir().unwrap();
    let mut machine = open(source.path(), &kv::LEVELDB);
    (0..6).try_for_each(|key| commit(&mut machine, [key, 100 + key])).unwrap();
    drop(machine);
    let files = fs::read_dir(source.path().join("1.leveldb")).unwrap().map(Result::unwrap);
    let files: BTreeMap<_, _> =
        files.map(|file| (file.file_name(), fs::read(file.path()).unwrap())).collect();
    for (name, intact) in &files {
        let places = (0..intact.len()).step_by(intact.len() / 10 + 1).chain(intact.len().checked_sub(1));
        let changed = places.flat_map(|at| {
            [intact[..at].to_vec(), [&intact[..at], &[!intact[at]], &intact[at + 1..]].concat()]
        });
        for damaged in changed.map(Some).chain([None]) {
            let directory = tempfile::tempdir().unwrap();
            let engine = directory.path().join("1.leveldb");
            fs::create_dir(&engine).unwrap();
            for (name, bytes) in
                files.iter().filter(|(other, _)| *other != name).chain(damaged.iter().map(|it| (name, it)))
            {
                fs::write(engine.join(name), bytes).unwrap();
            }
            let selection = Selection { plugins: Plugins::default(), engine: None, has_peers: false };
            let Ok(mut machine) = selection.open(directory.path()) else { continue };
            // The state of an earlier slot is right too, because the node replays or fetches the rest.
            let expected = 2 * machine.applied().0 as usize;
            (0..6).try_for_each(|_| machine.set_provenance(paxos::Provenance::IMPORTED).ok());
            assert!(all(&machine).is_none_or(|all| all.len() == expected), "{name:?}: {damaged:?}");
        }
    }
}

#[test]
#[ignore = "needs tools"]
fn a_full_disk_pauses_the_machine_and_loses_nothing_but_a_running_backup() {
    for engine in DURABLE {
        let Some(disk) = SmallDisk::mount(32) else { return };
        let mut machine = open(&disk.store(), engine);
        let node = machine.reader();
        let backup = machine.snapshot().unwrap();
        disk.fill();
        call(&mut machine, &[put(1, "x", 3 << 20)]).unwrap().unwrap();
        sync(&mut machine).unwrap_err();
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| call(&mut machine, &[put(2, "y", 1)]).unwrap().unwrap());
            paxos_testkit::throughout(std::time::Duration::from_secs(1), || assert!(!waiting.is_finished()));
            disk.free();
        });
        sync(&mut machine).unwrap();
        backup.write_to(&mut Vec::new()).unwrap_err();
        machine.health().unwrap();
        drop((node, machine));
        assert_eq!(all(&open(&disk.store(), engine)).unwrap().len(), 2);
    }
}

#[tokio::test]
#[ignore = "needs tools"]
async fn a_commit_that_fails_after_the_last_command_raises_an_alarm_until_it_succeeds() {
    let Some(disk) = SmallDisk::mount(32) else { return };
    let log = Memory::volatile(Owner { cluster: ClusterId(1), node: NodeId(1) });
    let node = Node::builder(log, Network::new().transport(NodeId(1))).spawn().await.unwrap();
    let members = Membership::new([Member::voter(NodeId(1), "1")]);
    let group = node.add_group(GroupId(1), members, open(&disk.store(), &kv::LEVELDB)).await.unwrap();
    disk.fill();
    group.propose(encode_command(&vec![put(1, "x", 5 << 20)]).unwrap()).await.unwrap();
    let query = || group.query(Read::Linearizable, encode_query(&()).unwrap());
    while query().await.is_ok() {}
    let mut alarm = group.poison();
    alarm.wait_for(|it| it.as_ref().is_some_and(|it| it.state == PoisonState::Waiting)).await.unwrap();
    disk.free();
    // A retry that has begun before the space was freed may still fail.
    while query().await.is_err() {}
    alarm.wait_for(Option::is_none).await.unwrap();
    assert!(query().await.unwrap().len() > 5 << 20);
    node.shutdown().await.unwrap();
}

#[test]
fn the_digest_of_a_value_has_its_order_but_no_empty_field() {
    #[derive(Default, Serialize, Deserialize)]
    struct Old {
        set: HashSet<u8>,
        list: Vec<Result<u8, u8>>,
    }
    #[derive(Default, Serialize, Deserialize)]
    struct New {
        set: HashSet<u8>,
        list: Vec<Result<u8, u8>>,
        inner: Old,
        count: u64,
        text: String,
        flag: bool,
        note: Option<f64>,
    }
    let old = |list: [_; 2]| stored::encode(&Old { set: (0..50).collect(), list: list.into() }).unwrap().1;
    let new = |count| {
        stored::encode(&New { set: (0..50).collect(), list: vec![Ok(0), Err(0)], count, ..New::default() })
            .unwrap()
            .1
    };
    assert_eq!(
        [old([Ok(0), Err(0)]), new(0)],
        [13_999_484_816_493_680_883; 2],
        "stored digests must never change"
    );
    assert!(new(0) != new(1) && new(0) != old([Err(0), Ok(0)]));
}

#[test]
fn the_hashes_of_stored_bytes_ignore_empty_fields_and_tell_whether_a_type_has_only_lists() {
    #[derive(Default, Serialize, Deserialize)]
    struct Row<T> {
        #[serde(flatten)]
        items: BTreeMap<String, T>,
        count: u64,
    }
    let row =
        |items: Vec<u8>| stored::encode(&Row { items: [("a".into(), items)].into(), count: 0 }).unwrap().0;
    let without_count = stored::encode(&BTreeMap::from([("a".to_owned(), vec![1, 2])])).unwrap().0;
    assert_eq!(hashes(&row(vec![1, 2])), hashes(&without_count));
    assert_eq!(hashes(&row(vec![2, 1])).unordered, hashes(&without_count).unordered);
    assert_ne!(hashes(&row(vec![2, 1])).ordered, hashes(&without_count).ordered);

    let (lists, digest) = stored::encode(&(vec![Ok(0), Err(-1.5)], Some("a".to_owned()), u128::MAX)).unwrap();
    assert_eq!(hashes(&lists).ordered, digest);
    assert_eq!(hashes(&lists).unordered, 6_309_779_443_579_796_272, "stored hashes must never change");
    let (set, digest) = stored::encode(&HashSet::from([1, 2])).unwrap();
    assert_ne!(hashes(&set).ordered, digest);
}
