use super::*;
use crate::store::digest::{key_hash, record_digest};
use proptest::prelude::*;

#[test]
fn a_snapshot_does_not_see_later_writes() {
    let mut space = Keyspace::default();
    space.set(b"a", b"1");
    let frozen = space.clone();
    space.set(b"a", b"2");
    space.remove(b"a");
    space.set(b"b", b"3");
    assert_eq!(frozen.get(b"a").unwrap().value(), b"1");
    assert_eq!(frozen.len(), 1);
    assert!(frozen.get(b"b").is_none());
}

/// Keys with the same hash tag share a hash slot, so a client can make one slot arbitrarily large.
#[test]
#[ignore = "slow"]
fn the_first_write_after_a_snapshot_copies_little_of_a_large_hash_slot() {
    let mut space = Keyspace::default();
    for key in 0..100_000 {
        space.set(format!("{{tag}}{key}").as_bytes(), b"value");
    }
    let frozen = space.clone();
    let key = b"{tag}5";
    let copied = allocation_counter::measure(|| {
        space.set(key, b"changed");
    });
    assert!(copied.bytes_total < 64 << 10, "{copied:?}");
    assert_eq!(frozen.get(key).unwrap().value(), b"value");
    let absent = allocation_counter::measure(|| {
        space.remove(key);
    });
    assert!(absent.bytes_total < 1 << 10, "{absent:?}");
    assert_eq!((space.len(), frozen.len()), (99_999, 100_000));
}

/// Measures the overhead beyond a record's contents and its 8-byte reference count.
#[test]
fn large_hash_slots_add_little_overhead_per_record() {
    const KEYS: u64 = 10_000;
    let mut space = Keyspace::default();
    let taken = allocation_counter::measure(|| {
        for key in 0..KEYS {
            space.set(format!("{{{}}}{key}", key % 10).as_bytes(), b"value");
        }
    });
    let records = space.iter().map(|record| record.memory_bytes() as i64).sum::<i64>();
    let more = (taken.bytes_current - records) / KEYS as i64;
    assert!((0..8).contains(&more), "{more} bytes for each");
}

proptest! {
    #![proptest_config(paxos_testkit::search::cases(32))]

    /// The incrementally maintained count, size and digest equal those computed from all records.
    #[test]
    #[ignore = "slow"]
    fn running_totals_match_a_full_recount(
        steps in prop::collection::vec((0_u8..4, "[a-e]", "[a-z]{0,3}"), 0..60)
    ) {
        let mut space = Keyspace::default();
        for (step, key, value) in steps {
            space.revision += 1;
            match step {
                0 | 1 => { space.set(key.as_bytes(), value.as_bytes()); }
                2 => { space.append(key.as_bytes(), value.as_bytes()); }
                _ => { space.remove(key.as_bytes()); }
            }
        }
        let bytes = |record: &Record| (record.key().len() + record.value().len()) as u64;
        let digest = |record: &Record| {
            record_digest(key_hash(record.key()), record.value(), record.revision())
        };
        prop_assert_eq!(space.len(), space.iter().count() as u64);
        prop_assert_eq!(space.bytes(), space.iter().map(bytes).sum::<u64>());
        prop_assert_eq!(space.digest(), space.iter().map(digest).fold(0, u64::wrapping_add));
    }
}

#[test]
fn the_loader_accepts_keys_in_any_order() {
    let mut expected = Keyspace::default();
    for key in 0..300 {
        expected.insert_with_expiry(format!("{{{}}}{key}", key % 3).as_bytes(), b"value", 7, None);
    }
    let sorted: Vec<&[u8]> = expected.iter().map(Record::key).collect();
    let reversed = sorted.iter().rev().copied().collect();
    let slots_twice = sorted.iter().step_by(2).chain(sorted.iter().skip(1).step_by(2)).copied().collect();
    for keys in [sorted.clone(), reversed, slots_twice] {
        let mut space = Keyspace::default();
        let mut loader = Loader::new(&mut space);
        for key in keys {
            loader.insert(key, b"value", 7, None);
        }
        loader.finish();
        assert!(space.iter().map(Record::key).eq(sorted.iter().copied()));
        assert_eq!((space.len(), space.digest()), (300, expected.digest()));
    }
}
