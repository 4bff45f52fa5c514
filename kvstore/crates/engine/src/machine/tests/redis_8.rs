//! What cluster version 6 adds, where the differential tests cannot reach it: time, large values and the upgrade.

use std::collections::BTreeSet;

use crate::{
    ClusterVersion, extras, op, parts,
    testing::{Replica, encoded},
};

fn at_time(now: u64) -> Replica {
    Replica { now, ..Replica::new() }
}

#[test]
fn cluster_version_5_rejects_the_new_options() {
    let mut old = Replica::at(ClusterVersion::V5);
    old.check(&[("ZADD z 1 a", ":1"), ("XGROUP CREATE x g 0 MKSTREAM", "+OK")]);
    let mut new = old.restored();
    new.apply(encoded(op::UPGRADE, &["6"]));
    for line in [
        "INCREX n",
        "BITOP ONE d a b",
        "XADD x IDMP p i * a 1",
        "XCFGSET x IDMP-MAXSIZE 5",
        "XNACK x g FAIL IDS 1 1",
        "XREADGROUP GROUP g c CLAIM 1 STREAMS x >",
        "ZUNION 1 z AGGREGATE COUNT",
        "ZSCAN z 0 NOSCORES",
        "HSETEX h NX FIELDS 1 a 1",
        "GEOSEARCH z BYPOLYGON 3 0 0 1 0 0 1",
        "EVAL return(redis.call('info')) 0",
    ] {
        assert!(old.ask(line).starts_with("-ERR") && !new.ask(line).starts_with('-'), "{line}");
    }
}

#[test]
fn a_message_is_added_once_until_it_expires_or_its_producer_has_too_many() {
    let mut replica = at_time(5_000_000);
    replica.check(&[
        ("XADD x IDMP p one * a 1", "$9 5000000-0"),
        ("XCFGSET x IDMP-DURATION 10 IDMP-MAXSIZE 2", "+OK"),
        ("XADD x IDMP p one * a 1", "$9 5000000-1"),
        ("XADD x IDMP q one * a 1", "$9 5000000-2"),
        ("XADD x IDMPAUTO p * a 1 b 2", "$9 5000000-3"),
        ("XTRIM x MAXLEN 0", ":4"),
    ]);
    let mut replica = replica.restored();
    replica.check(&[
        ("XADD x IDMP p one * other 1", "$9 5000000-1"),
        ("XADD x IDMPAUTO p * b 2 a 1", "$9 5000000-3"),
        ("XADD x IDMPAUTO p * a 2 b 1", "$9 5000000-4"),
        ("XADD x IDMP p one * a 1", "$9 5000000-5"),
    ]);
    assert!(replica.ask("XINFO STREAM x").contains("pids-tracked :2 $12 iids-tracked :3"));
    replica.now += 10_000;
    replica.check(&[("XADD x IDMP q one * a 1", "$9 5000000-2")]);
    replica.now += 1;
    replica.check(&[("XADD x IDMP q one * a 1", "$9 5010001-0")]);
}

#[test]
fn expired_idempotent_ids_are_removed_without_another_write() {
    for messages in [3, 300] {
        let mut replica = at_time(5_000_000);
        for producer in 0..messages {
            replica.ask(&format!("XADD x IDMP {producer} one MAXLEN 0 * a 1"));
        }
        replica.now += 50_000;
        replica.ask("XADD x IDMP late one MAXLEN 0 * a 1");
        let mut replica = replica.restored();
        let revision = |replica: &Replica| replica.machine.store().get(0, b"x").unwrap().revision();
        let before = revision(&replica);
        for left in [1, 0] {
            replica.now = replica.machine.store().next_expiry().unwrap() + 1;
            while replica.machine.store().next_expiry().is_some_and(|due| due < replica.now) {
                assert_eq!(replica.tick(), ":0\r\n", "no key has expired");
            }
            assert_eq!(extras(replica.machine.store().get(0, b"x").unwrap()).messages().count(), left);
        }
        assert_eq!(replica.machine.store().next_expiry(), None);
        assert!(replica.machine.store().totals().bytes < 100);
        assert_eq!(revision(&replica), before);
    }
}

#[test]
fn released_entries_return_in_the_order_of_their_release_from_cluster_version_7_on() {
    let mut old = Replica::at(ClusterVersion::V6);
    (1..=4).for_each(|id| _ = old.ask(&format!("XADD x {id} a 1")));
    old.check(&[("XGROUP CREATE x g $", "+OK"), ("XNACK x g FAIL IDS 2 4 3 FORCE", ":2")]);
    let mut new = old.restored();
    new.apply(encoded(op::UPGRADE, &["7"]));
    for (mut replica, expected) in [(old, ["1-0", "2-0", "3-0", "4-0"]), (new, ["3-0", "4-0", "2-0", "1-0"])]
    {
        replica.check(&[("XNACK x g FAIL IDS 2 1 2 FORCE", ":2"), ("XNACK x g FAIL IDS 1 1", ":1")]);
        let reply = replica.restored().ask("XREADGROUP GROUP g c CLAIM 1000 STREAMS x >");
        assert_eq!(reply.split(' ').filter(|word| word.ends_with("-0")).collect::<Vec<_>>(), expected);
    }
}

fn copy_by_dump(replica: &mut Replica) {
    replica.check(&[("EVAL return(redis.call('restore','y',0,redis.call('dump','x'))) 2 x y", "+OK")]);
}

#[test]
fn a_restored_stream_is_whole_whichever_of_its_entries_are_gone() {
    let setup = "XADD x 1 a 1; XADD x 2 a 2; XADD x 3 a 3; XADD x 4 a 4; XGROUP CREATE x g 0; XGROUP CREATE x h 0; \
        XREADGROUP GROUP g c COUNT 3 STREAMS x >; XREADGROUP GROUP h  STREAMS x >";
    let releases = "XNACK x g FATAL IDS 2 3 1; XNACK x h SILENT IDS 1 2";
    for uses in ["XLEN x", releases, "XCFGSET x IDMP-MAXSIZE 7; XIDMPRECORD x p i 4; XIDMPRECORD x q i 1"] {
        for losses in [
            "XLEN x",
            "XDEL x 1",
            "XDEL x 2 4",
            "XTRIM x MAXLEN 2",
            "XTRIM x MAXLEN 0",
            "XTRIM x MAXLEN 0; XSETID x 0 ENTRIESADDED 0",
            "XDEL x 1; XTRIM x MAXLEN 0; XSETID x 1; XADD x 2-5 a 5",
        ] {
            let mut replica = at_time(5_000);
            for line in [setup, uses, losses].iter().flat_map(|lines| lines.split("; ")) {
                assert!(!replica.ask(line).starts_with('-'), "{line}");
            }
            copy_by_dump(&mut replica);
            let [original, copy] = [b"x", b"y"].map(|key| replica.machine.store().get(0, key).unwrap());
            assert_eq!(
                parts(copy).collect::<Vec<_>>(),
                parts(original).collect::<Vec<_>>(),
                "{uses}; {losses}"
            );
            assert_eq!(extras(copy), extras(original), "{uses}; {losses}");
        }
    }
}

#[test]
fn cluster_version_6_restores_and_expires_streams_as_released() {
    let mut replica = Replica::at(ClusterVersion::V6);
    for line in [
        "XADD x IDMP p i * a 1",
        "XGROUP CREATE x g 0",
        "XREADGROUP GROUP g c STREAMS x >",
        "XTRIM x MAXLEN 0",
    ] {
        replica.ask(line);
    }
    copy_by_dump(&mut replica);
    replica.check(&[("XPENDING y g - + 9", "*0")]);
    assert_eq!(replica.machine.store().next_expiry(), None);
}

#[test]
#[ignore = "slow"]
fn producers_that_come_and_go_leave_nothing_behind() {
    let mut replica = at_time(5_000_000);
    let sizes = [1_000..2_000, 2_000..5_000].map(|producers| {
        for producer in producers {
            replica.now += 1_000;
            replica.ask(&format!("XADD x IDMP {producer} one MAXLEN 1 * a 1"));
        }
        replica.machine.store().totals().bytes
    });
    assert_eq!(sizes[0], sizes[1]);
}

#[test]
fn claim_delivers_released_then_idle_then_new_entries() {
    let mut replica = at_time(5_000_000);
    (1..=6).for_each(|id| _ = replica.ask(&format!("XADD x {id} a b")));
    replica.ask("XGROUP CREATE x g 0");
    replica.ask("XREADGROUP GROUP g dead COUNT 5 STREAMS x >");
    for line in [
        "XCLAIM x g dead 0 1 IDLE 100",
        "XCLAIM x g dead 0 2 3 IDLE 200",
        "XDEL x 2",
        "XNACK x g SILENT IDS 1 5",
    ] {
        replica.ask(line);
    }
    let claim = |replica: &mut Replica| {
        let reply = replica
            .ask("XREADGROUP GROUP g alive COUNT 9 CLAIM 100 STREAMS x >")
            .replace(" *2 $1 a $1 b", "");
        reply.split(" *4 $3 ").skip(1).collect::<Vec<_>>().join(", ")
    };
    assert_eq!(claim(&mut replica), "5-0 :5000000 :0, 3-0 :200 :2, 1-0 :100 :2, 6-0 :0 :0");
    assert_eq!(claim(&mut replica), "");
    replica.check(&[("XACK x g 1 3 5", ":3"), ("XGROUP DELCONSUMER x g dead", ":2")]);
    replica.now += 100;
    assert_eq!(claim(&mut replica.restored()), "6-0 :100 :1");
}

#[test]
#[ignore = "slow"]
fn the_cost_of_claim_does_not_grow_with_the_pending_entries() {
    let costs = [1_000, 5_000].map(|pending| {
        let mut replica = at_time(5_000_000);
        (0..pending).for_each(|_| _ = replica.ask("XADD x * a b"));
        replica.ask("XGROUP CREATE x g 0");
        replica.ask("XREADGROUP GROUP g c CLAIM 100 STREAMS x >");
        replica.cost_of("XREADGROUP GROUP g c CLAIM 100 STREAMS x >")
    });
    assert_eq!(costs[0], costs[1]);
}

#[test]
fn the_new_bit_operations_span_chunks() {
    let mut replica = Replica::new();
    for (key, bits) in [("a", [1, 2, 200_000]), ("b", [2, 3, 900_000]), ("c", [3, 4, 200_000])] {
        bits.iter().for_each(|bit| _ = replica.ask(&format!("SETBIT {key} {bit} 1")));
    }
    for (name, bits) in
        [("DIFF", &[1][..]), ("DIFF1", &[3, 4, 900_000]), ("ANDOR", &[2, 200_000]), ("ONE", &[1, 4, 900_000])]
    {
        replica.check(&[
            (&format!("BITOP {name} d a b c"), ":112501"),
            ("BITCOUNT d", &format!(":{}", bits.len())),
        ]);
        bits.iter().for_each(|bit| replica.check(&[(&format!("GETBIT d {bit}"), ":1")]));
    }
}

#[test]
fn a_scan_continues_across_the_upgrade_with_cursors_that_fit_an_int() {
    for (add, scan) in [
        ("SET # x", "SCAN"),
        ("SET #{tag} x", "SCAN"),
        ("SADD c #", "SSCAN c"),
        ("HSET c # x", "HSCAN c"),
        ("ZADD c 1 #", "ZSCAN c"),
    ] {
        let mut replica = Replica::at(ClusterVersion::V5);
        (0..2_000).for_each(|number| _ = replica.ask(&add.replace('#', &format!("m{number}"))));
        let mut cursor = 0_u64;
        let mut found = BTreeSet::new();
        for page in 0.. {
            if page == 20 {
                replica.apply(encoded(op::UPGRADE, &["6"]));
            }
            let reply = replica.ask(&format!("{scan} {cursor}"));
            cursor = reply.split(' ').nth(2).unwrap().parse().unwrap();
            assert_eq!(i32::try_from(cursor).is_ok(), page >= 20, "{scan}");
            assert!(
                reply
                    .split(' ')
                    .filter(|word| word.starts_with('m'))
                    .all(|name| found.insert(name.to_owned()))
            );
            if cursor == 0 {
                break;
            }
        }
        assert_eq!(found.len(), 2_000, "{scan}");
    }
}
