//! The engine `leveldb` through its compactions, and against `rusty-leveldb`.

use std::{collections::BTreeMap, fs, path::Path};

use paxos_backends::kv::{Engine, LEVELDB};
use paxos_testkit::eventually;
use rusty_leveldb::{DB, LdbIterator as _, Options};

type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

fn key(number: u32) -> Vec<u8> {
    format!("key {number:06}").into()
}

fn commit(engine: &dyn Engine, model: &mut Changes, batch: Changes) {
    engine.commit(&batch.iter().map(|(key, value)| (&**key, value.as_deref())).collect::<Vec<_>>()).unwrap();
    model.extend(batch);
}

/// Mostly neighbors, with keys at both ends as in a real commit.
fn any_batch(random: &mut fastrand::Rng, value_bytes: usize) -> Changes {
    let first = random.u32(..20_000);
    let is_deleting = random.u8(..4) == 0;
    let numbers = (first..first + random.u32(..1_500)).chain([0, 99_999, random.u32(..20_000)]);
    let mut value = || {
        let length = if random.u8(..) == 0 { 40_000 } else { random.usize(..value_bytes) };
        (!is_deleting && random.u8(..10) > 0).then(|| vec![random.u8(..); length])
    };
    numbers.map(|number| (key(number), value())).collect()
}

fn assert_has(engine: &dyn Engine, model: &Changes) {
    let view = engine.view().unwrap();
    for (key, value) in model {
        assert!(view.get(key).unwrap() == *value, "{}", key.escape_ascii());
    }
    let mut position = Vec::new();
    while engine.scrub(&mut position).unwrap().is_some() {}
}

fn table_bytes(directory: &Path) -> u64 {
    fs::read_dir(directory)
        .unwrap()
        .filter_map(|entry| entry.ok()?.metadata().ok())
        .map(|file| file.len())
        .sum()
}

#[test]
#[ignore = "slow"]
fn three_levels_match_a_map_and_deleted_values_leave_the_disk() {
    let directory = tempfile::tempdir().unwrap();
    let mut random = fastrand::Rng::with_seed(paxos_testkit::search::seed(0));
    let mut model = Changes::new();
    for _ in 0..3 {
        let engine = (LEVELDB.open)(directory.path()).unwrap();
        let before = (engine.view().unwrap(), model.clone());
        (0..25).for_each(|_| commit(&*engine, &mut model, any_batch(&mut random, 5_000)));
        assert_has(&*engine, &model);
        assert!(before.1.iter().all(|(key, value)| before.0.get(key).unwrap() == *value));
    }
    assert!(table_bytes(directory.path()) > 25 << 20);
    let engine = (LEVELDB.open)(directory.path()).unwrap();
    let deletions =
        model.keys().enumerate().filter(|(index, _)| index % 50 > 0).map(|(_, key)| (key.clone(), None));
    let deletions = deletions.collect();
    commit(&*engine, &mut model, deletions);
    eventually("the space is reclaimed", || {
        let bytes = table_bytes(directory.path());
        if bytes < 8 << 20 { Ok(()) } else { Err(bytes) }
    });
    assert_has(&*engine, &model);
}

/// Release 0.2.5 has written and compacted the tables with that crate.
#[test]
#[ignore = "slow"]
fn the_engine_and_rusty_leveldb_continue_each_others_files() {
    let directory = tempfile::tempdir().unwrap();
    let mut random = fastrand::Rng::with_seed(paxos_testkit::search::seed(0));
    let mut model = Changes::new();
    let open_tool = || {
        let options = Options { reuse_logs: false, reuse_manifest: false, ..Options::default() };
        DB::open(directory.path(), options).unwrap()
    };
    for _ in 0..3 {
        let mut tool = open_tool();
        // Its `get` can take the deletion of the next key for that of the given one, and was never used.
        let mut entries = tool.new_iter().unwrap();
        let found = std::iter::from_fn(|| entries.next()).map(|(key, value)| (key, Some(value)));
        assert!(found.eq(model.clone().into_iter().filter(|(_, value)| value.is_some())));
        drop((entries, tool));
        let mut tool = open_tool();
        for (key, value) in any_batch(&mut random, 200) {
            value.as_ref().map_or(Ok(()), |value| tool.put(&key, value)).unwrap();
            value.is_none().then(|| tool.delete(&key).unwrap());
            model.insert(key, value);
        }
        tool.compact_range(&key(0), &key(10_000)).unwrap();
        drop(tool);
        let engine = (LEVELDB.open)(directory.path()).unwrap();
        assert_has(&*engine, &model);
        (0..6).for_each(|_| commit(&*engine, &mut model, any_batch(&mut random, 200)));
    }
}

#[test]
fn an_intact_table_with_the_contents_of_another_is_damage() {
    let directory = tempfile::tempdir().unwrap();
    let engine = (LEVELDB.open)(directory.path()).unwrap();
    for value in [b"old", b"new"] {
        engine.commit(&[(b"key", Some(value))]).unwrap();
    }
    drop(engine);
    let mut tables: Vec<_> =
        fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
    tables.retain(|path| path.extension().is_some_and(|it| it == "ldb"));
    tables.sort();
    fs::copy(&tables[0], &tables[1]).unwrap();
    let engine = (LEVELDB.open)(directory.path()).unwrap();
    assert_eq!(engine.view().unwrap().get(b"key").unwrap_err().kind(), std::io::ErrorKind::InvalidData);
}
