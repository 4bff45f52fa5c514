use std::{ops::Range, sync::Arc};

use super::{Choice, Edge, Layout, Row, node, rows::Rows, tree::Table};
use crate::store::{
    Kind, Pins, Tables,
    tier::{Disk, ValueCache},
};
use kvstore_blobs::MemoryBlobs;
use proptest::prelude::*;

fn all(rows: Rows<'_>) -> Vec<(Vec<u8>, Vec<u8>)> {
    rows.iter().map(|row| (row.key.to_vec(), row.value.to_vec())).collect()
}

/// Builds a new table from the same rows.
fn rebuilt(rows: &[(Vec<u8>, Vec<u8>)]) -> Table {
    let mut table = Table::default();
    rows.iter().for_each(|(key, value)| table.push(key, value));
    table
}

fn disk() -> Disk {
    Disk::open(&ValueCache::new(Arc::new(MemoryBlobs::new()), 0).unwrap(), 0).unwrap().0
}

/// Short and long keys, many with a common prefix, which may be longer than a separator.
fn name(key: u32) -> Vec<u8> {
    let prefix = key as usize % 40 + if key % 5 < 3 { 90 } else { 0 };
    [&vec![key as u8 % 3; prefix][..], &key.to_be_bytes()].concat()
}

#[derive(Clone, Debug)]
enum Step {
    Insert(usize, usize, usize),
    Replace(usize, usize),
    Remove(Range<usize>),
    Extend(Edge, usize, usize),
    /// Removes the first number of rows out of every second number, below a position.
    RemoveAll(usize, usize, usize),
    Seal,
    Freeze,
}

fn step() -> impl Strategy<Value = Step> {
    let bytes = prop_oneof![10 => 0..40_usize, 1 => 0..6_000_usize];
    let many = prop_oneof![3 => Just(1), 1 => 1..300_usize];
    prop_oneof![
        8 => (0..2_000_usize, bytes.clone(), many.clone()).prop_map(|(at, bytes, many)| Step::Insert(at, bytes, many)),
        2 => (any::<bool>(), bytes.clone(), 0..400_usize).prop_map(|(is_first, bytes, many)| {
            Step::Extend(if is_first { Edge::First } else { Edge::Last }, bytes, many)
        }),
        1 => (1..100_usize, 0..100_usize, 0..2_000_usize)
            .prop_map(|(rows, gap, end)| Step::RemoveAll(rows, rows + gap, end)),
        2 => Just(Step::Seal),
        3 => (0..2_000_usize, bytes).prop_map(|(at, bytes)| Step::Replace(at, bytes)),
        3 => (0..2_000_usize, many).prop_map(|(at, many)| Step::Remove(at..at + many)),
        1 => Just(Step::Freeze),
    ]
}

/// Each node on the path takes two allocations: its contents and its reference count.
#[test]
#[ignore = "slow"]
fn the_first_write_after_a_snapshot_allocates_per_level_and_not_per_child() {
    let mut table = Table::default();
    (0..50_000_u32).for_each(|key| _ = table.set(&key.wrapping_mul(0x9e37_79b9).to_be_bytes(), b"value"));
    let frozen = table.clone();
    let copied = allocation_counter::measure(|| _ = table.set(&[7; 4], b"new"));
    assert!(copied.count_total <= 16, "{copied:?}");
    assert_eq!((frozen.len(), table.len()), (50_000, 50_001));
}

#[test]
fn an_earlier_version_of_a_table_owns_only_the_rows_that_were_copied() {
    let mut table = Table::default();
    (0..5_000_u32).for_each(|key| _ = table.set(&key.to_be_bytes(), b"value"));
    let earlier = table.clone();
    table.set(&[0; 4], b"new");
    assert!(earlier.owns_more_rows_than(0) && !earlier.owns_more_rows_than(node::MAX_LEAF_ROWS));
    drop(table);
    assert!(earlier.owns_more_rows_than(4_999) && !earlier.owns_more_rows_than(5_000));
}

#[test]
fn a_long_write_moves_the_leaves_that_it_has_changed_into_blobs() {
    let owned =
        |table: &Table| node::leaves(table.children()).filter(|(_, page)| page.blob().is_none()).count();
    let mut tables = Tables::new(Kind::List);
    tables.spill_to(Some(disk()));
    (0..1_000).for_each(|_| tables[0].push(b"", &[7; 2_000]));
    assert!(owned(&tables[0]) < 100);
    tables.remove_all(0, (0..500).map(|at| 2 * at..2 * at + 1));
    assert_eq!((owned(&tables[0]), tables[0].len()), (0, 500));
    tables.retain(0, |_| true);
    assert_eq!((owned(&tables[0]), tables[0].len()), (0, 500));
}

proptest! {
    #![proptest_config(paxos_testkit::search::cases(32))]

    /// After any sequence of writes, a table matches a model vector, snapshots are unchanged, and the size
    /// and digest are independent of history.
    #[test]
    fn a_table_is_a_sequence(steps in prop::collection::vec(step(), 0..40)) {
        let (mut table, mut model) = (Table::default(), Vec::<(Vec<u8>, Vec<u8>)>::new());
        let (mut frozen, disk) = (Vec::new(), disk());
        for (number, step) in steps.into_iter().enumerate() {
            match step {
                Step::Insert(at, bytes, many) => {
                    for at in at..at + many {
                        let at = at.min(model.len());
                        let row = (Vec::new(), vec![number as u8; bytes]);
                        table.insert(at, &row.0, &row.1);
                        model.insert(at, row);
                    }
                }
                Step::Replace(at, bytes) => {
                    table.replace(at, b"", &vec![0xff; bytes]);
                    if let Some(row) = model.get_mut(at) {
                        *row = (Vec::new(), vec![0xff; bytes]);
                    }
                }
                Step::Remove(range) => {
                    table.remove(range.clone());
                    let end = range.end.min(model.len());
                    model.drain(range.start.min(end)..end);
                }
                Step::Extend(edge, bytes, many) => {
                    let new: Vec<_> = (0..many).map(|at| (Vec::new(), vec![at as u8; bytes])).collect();
                    table.extend(edge, new.iter().map(|(key, value)| Row { key, value }), Layout::Shared, Some(&disk));
                    let at = if matches!(edge, Edge::First) { 0 } else { model.len() };
                    model.splice(at..at, new);
                }
                Step::RemoveAll(rows, period, end) => {
                    table.remove_all((0..end).step_by(period).map(|at| at..end.min(at + rows)), Layout::Shared, Some(&disk));
                    let mut positions = 0..;
                    model.retain(|_| positions.next().is_some_and(|at| at >= end || at % period >= rows));
                }
                Step::Seal => table.seal(&disk),
                Step::Freeze => frozen.push((table.clone(), model.clone())),
            }
            prop_assert_eq!(table.len(), model.len());
        }
        frozen.push((table, model));
        for (table, model) in frozen {
            let pins = Pins::default();
            let rows = table.rows(&pins);
            // These come first, while most leaves are not pinned.
            let middle = model.len() / 5..model.len() * 4 / 5;
            let values = || model[middle.clone()].iter().map(|(_, value)| value.clone());
            prop_assert!(rows.scan(middle.clone(), |row| row.value.to_vec()).eq(values()));
            prop_assert!(rows.scan_back(middle.clone(), |row| row.value.to_vec()).eq(values().rev()));
            let is_odd = |value: &[u8]| value.first().is_some_and(|byte| byte % 2 == 1);
            let odd = rows.select(middle.clone(), |row| Choice::from(is_odd(row.value).then_some(())));
            let odd: Vec<_> = odd.map(|(row, ())| row.value).collect();
            prop_assert!(odd.into_iter().eq(values().filter(|value| is_odd(value))));
            prop_assert_eq!(&all(rows), &model);
            prop_assert_eq!(table.summary(), rebuilt(&model).summary());
            let mut at_once = Table::of_rows(rows.iter());
            prop_assert_eq!((all(at_once.rows(&pins)), at_once.summary()), (model.clone(), table.summary()));
            at_once.push(b"", b"last");
            at_once.remove(0..at_once.len() - 1);
            prop_assert_eq!(at_once.rows(&pins).at(0).map(|row| row.value), Some(&b"last"[..]));
            let at = model.len() / 3;
            prop_assert_eq!(rows.at(at).map(|row| row.value), model.get(at).map(|(_, value)| &value[..]));
            let back: Vec<_> = rows.scan_back(0..at + 1, |row| row.value.to_vec()).collect();
            prop_assert!(back.iter().eq(model.iter().take(at + 1).rev().map(|(_, value)| value)));
        }
    }

    /// A keyed table matches a model map.
    #[test]
    #[ignore = "slow"]
    fn an_ordered_table_is_a_map(
        steps in prop::collection::vec((any::<bool>(), 0..700_u32, 0..30_usize), 0..2_000)
    ) {
        let (mut table, mut model) = (Table::default(), std::collections::BTreeMap::new());
        let disk = disk();
        for (sets, key, bytes) in steps {
            if bytes == 0 {
                table.seal(&disk);
            }
            // Some rows are large enough to fill a leaf.
            let (key, value) = (name(key), vec![7; if bytes == 29 { 5_000 } else { bytes }]);
            if sets || bytes > 20 {
                prop_assert_eq!(table.set(&key, &value), model.insert(key, value).is_none());
            } else {
                prop_assert_eq!(table.unset(&key), model.remove(&key).is_some());
            }
        }
        let pins = Pins::default();
        for key in 0..700_u32 {
            prop_assert_eq!(table.rows(&pins).get(&name(key)), model.get(&name(key)).map(Vec::as_slice));
            let position = table.rows(&pins).find(&name(key)).unwrap_or_else(|at| at);
            prop_assert_eq!(position, model.range(..name(key)).count());
        }
        let rows: Vec<_> = model.clone().into_iter().collect();
        prop_assert_eq!(table.summary(), rebuilt(&rows).summary());
        prop_assert!(all(table.rows(&pins)).into_iter().eq(model));
    }
}
