use std::ops::Range;

use super::{node, rows::Rows, tree::Table};
use crate::store::Pins;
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

/// Short and long keys, many with a common prefix.
fn name(key: u32) -> Vec<u8> {
    [&vec![key as u8 % 3; key as usize % 40][..], &key.to_be_bytes()].concat()
}

#[derive(Clone, Debug)]
enum Step {
    Insert(usize, usize, usize),
    Replace(usize, usize),
    Remove(Range<usize>),
    Freeze,
}

fn step() -> impl Strategy<Value = Step> {
    let bytes = prop_oneof![10 => 0..40_usize, 1 => 0..6_000_usize];
    let many = prop_oneof![3 => Just(1), 1 => 1..300_usize];
    prop_oneof![
        8 => (0..2_000_usize, bytes.clone(), many.clone()).prop_map(|(at, bytes, many)| Step::Insert(at, bytes, many)),
        3 => (0..2_000_usize, bytes).prop_map(|(at, bytes)| Step::Replace(at, bytes)),
        3 => (0..2_000_usize, many).prop_map(|(at, many)| Step::Remove(at..at + many)),
        1 => Just(Step::Freeze),
    ]
}

/// Each node on the path takes two allocations: its contents and its reference count.
#[test]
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

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// After any sequence of writes, a table matches a model vector, snapshots are unchanged, and the size
    /// and digest are independent of history.
    #[test]
    fn a_table_is_a_sequence(steps in prop::collection::vec(step(), 0..40)) {
        let (mut table, mut model) = (Table::default(), Vec::<(Vec<u8>, Vec<u8>)>::new());
        let mut frozen = Vec::new();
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
                Step::Freeze => frozen.push((table.clone(), model.clone())),
            }
            prop_assert_eq!(table.len(), model.len());
        }
        frozen.push((table, model));
        for (table, model) in frozen {
            let pins = Pins::default();
            let rows = table.rows(&pins);
            prop_assert_eq!(&all(rows), &model);
            prop_assert_eq!(table.summary(), rebuilt(&model).summary());
            let mut at_once = Table::of_rows(rows.iter());
            prop_assert_eq!((all(at_once.rows(&pins)), at_once.summary()), (model.clone(), table.summary()));
            at_once.push(b"", b"last");
            at_once.remove(0..at_once.len() - 1);
            prop_assert_eq!(at_once.rows(&pins).at(0).map(|row| row.value), Some(&b"last"[..]));
            let at = model.len() / 3;
            prop_assert_eq!(rows.at(at).map(|row| row.value), model.get(at).map(|(_, value)| &value[..]));
            let back: Vec<_> = rows.back_from(at + 1).map(|row| row.value.to_vec()).collect();
            prop_assert!(back.iter().eq(model.iter().take(at + 1).rev().map(|(_, value)| value)));
        }
    }

    /// A keyed table matches a model map.
    #[test]
    fn an_ordered_table_is_a_map(
        steps in prop::collection::vec((any::<bool>(), 0..700_u32, 0..30_usize), 0..2_000)
    ) {
        let (mut table, mut model) = (Table::default(), std::collections::BTreeMap::new());
        for (sets, key, bytes) in steps {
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
        }
        let rows: Vec<_> = model.clone().into_iter().collect();
        prop_assert_eq!(table.summary(), rebuilt(&rows).summary());
        prop_assert!(all(table.rows(&pins)).into_iter().eq(model));
    }
}
