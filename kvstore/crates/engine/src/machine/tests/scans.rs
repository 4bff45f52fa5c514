//! Scans are complete and have bounded pages, regardless of concurrent writes.

use bytes::BytesMut;
use kvstore_resp::write;

use crate::{Cursor, Machine, op, testing::Drive};

/// The keys that a scan with pages of `count` returns. Calls `between` after each page.
fn scan_all(machine: &mut Machine, count: &str, mut between: impl FnMut(&mut Machine)) -> Vec<String> {
    let mut cursor = "0".to_owned();
    let mut found = Vec::new();
    let end = Cursor::at(16384).number().to_string();
    while cursor != end {
        let reply = machine.run(op::SCAN, &[&cursor, "16384", "COUNT", count]);
        let mut lines = reply.split("\r\n").skip(1);
        cursor = lines.next().unwrap()[1..].to_owned();
        found.extend(lines.skip(2).step_by(2).map(str::to_owned).filter(|key| !key.is_empty()));
        between(machine);
    }
    found.sort();
    found
}

#[test]
fn a_scan_returns_each_key_that_stays_exactly_once() {
    let mut machine = Machine::default();
    let mut staying = Vec::new();
    for index in 0..500 {
        machine.run(op::SET, &[&format!("stay{index}"), "x"]);
        machine.run(op::SET, &[&format!("go{index}"), "x"]);
        staying.push(format!("stay{index}"));
    }
    staying.sort();
    let mut round = 0;
    let mut found = scan_all(&mut machine, "7", |machine| {
        machine.run(op::DEL, &[&format!("go{round}")]);
        machine.run(op::SET, &[&format!("come{round}"), "x"]);
        round += 1;
    });
    assert!(round > 10);
    found.retain(|key| key.starts_with("stay"));
    assert_eq!(found, staying);
}

#[test]
fn a_page_is_bounded_regardless_of_count() {
    let mut machine = Machine::default();
    for index in 0..5_000 {
        machine.run(op::SET, &[&format!("key{index}"), "x"]);
    }
    let mut pages = 0;
    let found = scan_all(&mut machine, "1000000000", |_| pages += 1);
    assert_eq!((found.len(), pages), (5_000, 2));
}

#[test]
fn a_scan_filters_and_stays_in_its_slots() {
    let mut machine = Machine::default();
    machine.run(op::SET, &["a", "x"]); // hash slot 15495
    machine.run(op::SET, &["foo", "x"]); // hash slot 12182
    for (args, next, keys) in [
        (&["0", "16384", "COUNT", "100"][..], 16384, &["foo", "a"][..]),
        (&["0", "16384", "COUNT", "1"], 15495, &["foo"]),
        (&["0", "15000"], 15000, &["foo"]),
        (&["0", "16384", "MATCH", "f*"], 16384, &["foo"]),
        (&["0", "16384", "TYPE", "list"], 16384, &[]),
    ] {
        let mut expected = BytesMut::new();
        write::array(&mut expected, 2);
        write::count(&mut expected, Cursor::at(next).number());
        write::array(&mut expected, keys.len());
        for key in keys {
            write::bulk(&mut expected, key.as_bytes());
        }
        assert_eq!(machine.run(op::SCAN, args), expected, "{args:?}");
    }
    let beyond = (Cursor::at(16384).number() + 1).to_string();
    for (args, expected) in [
        (&[&beyond, "16384"][..], "-ERR invalid cursor\r\n"),
        (&["-1", "16384"], "-ERR invalid cursor\r\n"),
        (&["0", "16385"], "-ERR invalid cursor\r\n"),
        (&["0", "16384", "COUNT", "0"], "-ERR syntax error\r\n"),
        (&["0", "16384", "COUNT"], "-ERR syntax error\r\n"),
    ] {
        assert_eq!(machine.run(op::SCAN, args), expected, "{args:?}");
    }
}

/// Pages respect `COUNT` no matter how many keys share a hash tag, and a cursor fits in a double.
#[test]
fn the_keys_of_one_hash_slot_are_split_into_pages() {
    let mut machine = Machine::default();
    let mut keys: Vec<String> = (0..300).map(|index| format!("{{tag}}{index}")).collect();
    for key in &keys {
        machine.run(op::SET, &[key, "x"]);
    }
    let mut pages = 0;
    assert_eq!(scan_all(&mut machine, "10", |_| pages += 1), {
        keys.sort();
        keys
    });
    assert_eq!(pages, 30);
    assert!(Cursor::at(16384).number() <= 1 << 53);
}

#[test]
fn a_page_ends_when_its_keys_have_many_bytes() {
    let mut machine = Machine::default();
    for index in 0..40 {
        let key = format!("{{tag}}{index}{}", "x".repeat(100 << 10));
        machine.run(op::SET, &[&key, "x"]);
    }
    let mut pages = 0;
    assert_eq!(scan_all(&mut machine, "1000", |_| pages += 1).len(), 40);
    assert_eq!(pages, 4);
}
