//! Tests of streams and consumer groups.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

use crate::{
    Machine, Shards, Store, codec,
    commands::generic::dump::rebuild,
    dispatch::{Dispatcher, apply_entry},
    exec::events::EventBuffer,
    op::{UPGRADE, named},
    parts,
    testing::{context, store_before_v4},
};

/// The timestamp of all commands.
const NOW: u64 = 1_000_000;

fn encoded(line: &str) -> Bytes {
    let mut words = line.split(' ').map(|word| if word == "''" { "" } else { word });
    let operation = named(words.next().unwrap().as_bytes()).unwrap();
    let header = codec::Header { time: Some(NOW), ..codec::Header::default() };
    codec::encoded_with(header, 0, operation.code, words.map(str::as_bytes).collect::<Vec<_>>()).freeze()
}

fn store() -> Store {
    Store::for_restore(Shards::default(), NOW - 1, 0)
}

/// Executes a command. Returns its reply on one line, without the RESP length prefixes.
fn run(store: &mut Store, line: &str) -> String {
    let mut reply = BytesMut::new();
    apply_entry(store, &mut EventBuffer::default(), &encoded(line), &mut reply).unwrap();
    let reply = String::from_utf8_lossy(&reply).into_owned();
    let words: Vec<_> =
        reply.split("\r\n").filter(|line| !line.starts_with(['$', '*']) || *line == "*-1").collect();
    words.join(" ").trim_end().into()
}

fn check(store: &mut Store, steps: &[(&str, &str)]) {
    for (line, expected) in steps {
        assert_eq!(run(store, line), *expected, "{line}");
    }
}

#[test]
fn the_next_id_follows_the_clock_and_never_goes_back() {
    check(
        &mut store(),
        &[
            ("XADD s * a 1", "1000000-0"),
            ("XADD s * a 2", "1000000-1"),
            ("XADD s 1000005-* a 3", "1000005-0"),
            ("XADD s * a 4", "1000005-1"),
            (
                "XADD s 1000004-* a 5",
                "-ERR The ID specified in XADD is equal or smaller than the target stream top item",
            ),
            ("XDEL s 1000005-1", ":1"),
            ("XADD s * a 6", "1000005-2"),
            ("XADD s 1000005-18446744073709551615 a 7", "1000005-18446744073709551615"),
            ("XADD s * a 8", "1000006-0"),
        ],
    );
}

#[test]
fn the_id_plus_reads_the_last_remaining_entry() {
    check(
        &mut store(),
        &[
            ("XREAD STREAMS s +", "*-1"),
            ("XADD s 1-1 a 1", "1-1"),
            ("XADD s 1-2 b 2", "1-2"),
            ("XADD s 1-3 c 3", "1-3"),
            ("XDEL s 1-3", ":1"),
            ("XREAD STREAMS s +", "<1 s 1-2 b 2"),
            ("XREAD BLOCK 5 STREAMS s $", "*-1"),
            ("XREAD BLOCK -5 STREAMS s $", "-ERR timeout is negative"),
        ],
    );
}

#[test]
fn a_read_or_claim_creates_the_consumer_even_if_it_gets_nothing() {
    check(
        &mut store(),
        &[
            ("XGROUP CREATE s g 0 MKSTREAM", "+OK"),
            ("XREADGROUP GROUP g a STREAMS s >", "*-1"),
            ("XCLAIM s g b 0 1-1", ""),
            ("XAUTOCLAIM s g c 0 0", "0-0"),
            (
                "XINFO CONSUMERS s g",
                "%4 name a pending :0 idle :0 inactive :-1 %4 name b pending :0 idle :0 inactive :-1 %4 name c pending :0 idle :0 inactive :-1",
            ),
            ("XADD s 1-1 f v", "1-1"),
            ("XREADGROUP GROUP g a STREAMS s >", "<1 s 1-1 f v"),
            (
                "XINFO STREAM s FULL",
                "%9 length :1 radix-tree-keys :1 radix-tree-nodes :2 last-generated-id 1-1 max-deleted-entry-id 0-0 entries-added :1 recorded-first-entry-id 1-1 entries 1-1 f v groups %7 name g last-delivered-id 1-1 entries-read :1 lag :0 pel-count :1 pending 1-1 a :1000000 :1 consumers %5 name a seen-time :1000000 active-time :1000000 pel-count :1 pending 1-1 :1000000 :1 %5 name b seen-time :1000000 active-time :-1 pel-count :0 pending %5 name c seen-time :1000000 active-time :-1 pel-count :0 pending",
            ),
        ],
    );
}

/// Redis 7.0 computes these values differently.
#[test]
fn a_deleted_entry_makes_the_lag_unknown_only_until_the_group_passes_it() {
    let mut store = store();
    for id in 1..=5 {
        run(&mut store, &format!("XADD s 1-{id} f v"));
    }
    let lag = |store: &mut Store| {
        let groups = run(store, "XINFO GROUPS s");
        groups.split("entries-read ").nth(1).unwrap().to_owned()
    };
    check(
        &mut store,
        &[("XGROUP CREATE s g 0", "+OK"), ("XREADGROUP GROUP g a COUNT 1 STREAMS s >", "<1 s 1-1 f v")],
    );
    assert_eq!(lag(&mut store), ":1 lag :4");
    run(&mut store, "XDEL s 1-3");
    assert_eq!(lag(&mut store), ":1 lag _");
    run(&mut store, "XTRIM s MINID 1-4");
    assert_eq!(lag(&mut store), ":1 lag :2");
    run(&mut store, "XREADGROUP GROUP g a COUNT 2 STREAMS s >");
    assert_eq!(lag(&mut store), ":5 lag :0");
    check(
        &mut store,
        &[
            ("XSETID s 2-0 ENTRIESADDED 9 MAXDELETEDID 1-9", "+OK"),
            ("XSETID s 1-8", "-ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"),
        ],
    );
}

#[test]
fn approximate_trimming_removes_multiples_of_a_hundred() {
    let mut store = store();
    for _ in 0..350 {
        run(&mut store, "XADD s * f v");
    }
    check(
        &mut store,
        &[
            ("XTRIM s MAXLEN ~ 260", ":0"),
            ("XTRIM s MAXLEN ~ 120 LIMIT 150", ":100"),
            ("XTRIM s MINID ~ 1000000-340", ":200"),
            ("XTRIM s MAXLEN ~ 0 LIMIT 40", ":0"),
            ("XTRIM s MAXLEN ~ 0", ":50"),
            ("XLEN s", ":0"),
        ],
    );
}

#[test]
#[ignore = "slow"]
fn a_command_that_would_take_too_long_changes_nothing() {
    let mut store = store_before_v4();
    for _ in 0..3 {
        run(&mut store, &format!("XADD s * f {}", "v".repeat(30 << 20)));
    }
    run(&mut store, "XGROUP CREATE s g 0");
    let digest = store.digest();
    let revision = store.revision();
    for line in ["XRANGE s - +", "XREAD STREAMS s 0", "XREADGROUP GROUP g a STREAMS s >"] {
        assert!(run(&mut store, line).contains("the most of one reply"), "{line}");
    }
    store.space.revision = revision;
    assert_eq!(store.digest(), digest);
}

/// Copying dominates the latency of the first write after a snapshot.
#[test]
#[ignore = "slow"]
fn the_first_write_after_a_snapshot_copies_little_of_a_long_stream() {
    let mut store = store();
    run(&mut store, "XGROUP CREATE s g 0 MKSTREAM");
    for _ in 0..30 {
        for _ in 0..1_000 {
            run(&mut store, "XADD s * field value");
        }
        run(&mut store, "XREADGROUP GROUP g a COUNT 900 STREAMS s >");
    }
    for line in [
        "XADD s MAXLEN 20000 * field value",
        "XREADGROUP GROUP g b COUNT 1 STREAMS s >",
        "XACK s g 1000000-15000",
        "XCLAIM s g b 0 1000000-16000",
        "XDEL s 1000000-17000",
    ] {
        let frozen = store.clone();
        let copied = allocation_counter::measure(|| _ = run(&mut store, line));
        assert!(copied.bytes_total < 100 << 10, "{line}: {copied:?}");
        drop(frozen);
    }
}

#[test]
fn a_stream_is_rebuilt_from_its_parts() {
    let mut store = store();
    for number in 0..300 {
        run(&mut store, &format!("XADD s 5-{number} field {number}"));
    }
    for line in [
        "XGROUP CREATE s g 5-20",
        "XGROUP CREATE s '' 5-20 ENTRIESREAD 7",
        "XREADGROUP GROUP g a COUNT 30 STREAMS s >",
        "XREADGROUP GROUP g b COUNT 3 STREAMS s >",
        "XACK s g 5-25",
        "XDEL s 5-290",
        "XGROUP CREATE empty '' 7 MKSTREAM",
    ] {
        run(&mut store, line);
    }
    for key in ["s", "empty"] {
        let record = store.space.get(key.as_bytes()).unwrap().clone();
        let parts: Vec<_> = parts(&record).collect();
        rebuild(&Dispatcher, &mut context(&mut store), b"copy", parts, &crate::extras(&record)).unwrap();
        // Parts do not include a consumer's active time.
        let describe = |store: &mut Store, key: &str| {
            let describe = run(store, &format!("XINFO STREAM {key} FULL COUNT 0"));
            describe.replace("active-time :-1", "active-time :1000000")
        };
        assert_eq!(describe(&mut store, "copy"), describe(&mut store, key));
    }
}

#[derive(Clone, Debug)]
enum Step {
    Add(u64),
    Delete(u64),
    Trim(usize),
    Read(u64, usize),
    Again(u64),
    Acknowledge(u64, u64),
    Claim(u64, u64),
    Take(u64, u64, usize),
    Leave(u64),
    Back(u64),
    Freeze,
}

fn step() -> impl Strategy<Value = Step> {
    let id = 0..700_u64;
    let consumer = 0..4_u64;
    prop_oneof![
        4 => (1..200_u64).prop_map(Step::Add),
        2 => id.clone().prop_map(Step::Delete),
        1 => (0..600_usize).prop_map(Step::Trim),
        6 => (consumer.clone(), 1..150_usize).prop_map(|(consumer, count)| Step::Read(consumer, count)),
        1 => consumer.clone().prop_map(Step::Again),
        3 => (id.clone(), 1..80_u64).prop_map(|(first, count)| Step::Acknowledge(first, count)),
        2 => (consumer.clone(), id.clone()).prop_map(|(consumer, id)| Step::Claim(consumer, id)),
        1 => (consumer.clone(), id.clone(), 1..50_usize).prop_map(|(consumer, id, count)| Step::Take(consumer, id, count)),
        1 => consumer.prop_map(Step::Leave),
        1 => id.prop_map(Step::Back),
        1 => Just(Step::Freeze),
    ]
}

/// A stream whose IDs count from 1, with one group.
#[derive(Clone, Debug, Default)]
struct Model {
    last: u64,
    entries: Vec<u64>,
    delivered: u64,
    /// The consumer and the delivery count of each pending entry.
    pending: BTreeMap<u64, (u64, u64)>,
}

impl Model {
    fn has(&self, id: u64) -> bool {
        self.entries.binary_search(&id).is_ok()
    }

    /// Applies a step and returns the equivalent commands.
    fn step(&mut self, step: &Step) -> Vec<String> {
        match *step {
            Step::Add(count) => {
                let ids = self.last + 1..=self.last + count;
                self.last += count;
                self.entries.extend(ids.clone());
                return ids.map(|id| format!("XADD s 0-{id} field {id}")).collect();
            }
            Step::Delete(id) => {
                self.entries.retain(|entry| *entry != id);
                return vec![format!("XDEL s 0-{id}")];
            }
            Step::Trim(length) => {
                self.entries.drain(..self.entries.len().saturating_sub(length));
                return vec![format!("XTRIM s MAXLEN {length}")];
            }
            Step::Read(consumer, count) => {
                let new = self.entries.iter().filter(|id| **id > self.delivered).take(count);
                let new: Vec<_> = new.copied().collect();
                self.delivered = new.last().copied().unwrap_or(self.delivered);
                self.pending.extend(new.into_iter().map(|id| (id, (consumer, 1))));
                return vec![format!("XREADGROUP GROUP g c{consumer} COUNT {count} STREAMS s >")];
            }
            Step::Again(consumer) => {
                for (id, (owner, count)) in &mut self.pending {
                    let exists = self.entries.binary_search(id).is_ok();
                    *count += u64::from(*owner == consumer && exists);
                }
                return vec![format!("XREADGROUP GROUP g c{consumer} STREAMS s 0")];
            }
            Step::Acknowledge(first, count) => {
                let ids = first..first + count;
                self.pending.retain(|id, _| !ids.contains(id));
                let ids: Vec<_> = ids.map(|id| format!("0-{id}")).collect();
                return vec![format!("XACK s g {}", ids.join(" "))];
            }
            Step::Claim(consumer, id) => {
                match self.pending.get_mut(&id) {
                    _ if !self.entries.contains(&id) => _ = self.pending.remove(&id),
                    Some(found) => *found = (consumer, found.1 + 1),
                    None => _ = self.pending.insert(id, (consumer, 2)),
                }
                return vec![format!("XCLAIM s g c{consumer} 0 0-{id} FORCE")];
            }
            Step::Take(consumer, first, count) => {
                let ids: Vec<_> = self.pending.range(first..).take(count).map(|(id, _)| *id).collect();
                for id in ids {
                    if self.has(id) {
                        self.pending.entry(id).and_modify(|found| *found = (consumer, found.1));
                    } else {
                        self.pending.remove(&id);
                    }
                }
                return vec![format!("XAUTOCLAIM s g c{consumer} 0 0-{first} COUNT {count} JUSTID")];
            }
            Step::Leave(consumer) => {
                self.pending.retain(|_, (owner, _)| *owner != consumer);
                return vec![format!("XGROUP DELCONSUMER s g c{consumer}")];
            }
            Step::Back(id) => {
                self.delivered = id;
                return vec![format!("XGROUP SETID s g 0-{id}")];
            }
            Step::Freeze => {}
        }
        Vec::new()
    }

    fn check(&self, store: &mut Store) {
        let entries: Vec<_> = self.entries.iter().map(|id| format!("0-{id} field {id}")).collect();
        assert_eq!(run(store, "XRANGE s - +"), entries.join(" "));
        let reversed: Vec<_> = entries.iter().rev().map(String::as_str).collect();
        assert_eq!(run(store, "XREVRANGE s + -"), reversed.join(" "));
        let describe =
            |(id, (consumer, count)): (&u64, &(u64, u64))| format!("0-{id} c{consumer} :0 :{count}");
        let pending: Vec<_> = self.pending.iter().map(describe).collect();
        assert_eq!(run(store, "XPENDING s g - + 9999"), pending.join(" "));
        for consumer in 0..4 {
            let own = self.pending.iter().filter(|(_, (owner, _))| *owner == consumer);
            let own: Vec<_> = own.map(describe).collect();
            assert_eq!(run(store, &format!("XPENDING s g - + 9999 c{consumer}")), own.join(" "));
        }
    }
}

proptest! {
    #![proptest_config(paxos_testkit::search::cases(64))]

    /// A stream and its group match the model after any steps, and snapshots are unchanged.
    #[test]
    #[ignore = "slow"]
    fn a_stream_and_its_group_behave_like_the_model(steps in prop::collection::vec(step(), 0..60)) {
        let (mut store, mut model) = (store(), Model::default());
        run(&mut store, "XGROUP CREATE s g 0 MKSTREAM");
        let mut frozen = Vec::new();
        for step in &steps {
            if matches!(step, Step::Freeze) {
                frozen.push((store.clone(), model.clone()));
            }
            for line in model.step(step) {
                let reply = run(&mut store, &line);
                prop_assert!(!reply.starts_with('-'), "{} {}", line, reply);
            }
        }
        frozen.push((store, model));
        for (mut store, model) in frozen {
            model.check(&mut store);
        }
    }

}

proptest! {
    #![proptest_config(paxos_testkit::search::cases(8))]

    /// One of the replicas starts from a snapshot.
    #[test]
    #[ignore = "slow"]
    fn replicas_with_streams_keep_the_contract_of_state_machines(
        steps in prop::collection::vec(step(), 1..12),
        group in "[a-c]{0,2}",
    ) {
        let mut model = Model::default();
        let level = codec::encoded(0, UPGRADE.code, [&b"2"[..], b"1"]).freeze();
        let first = [level, encoded("XGROUP CREATE s g 0 MKSTREAM"), encoded("XADD t * a b")];
        let mut commands = first.to_vec();
        commands.push(encoded(&format!("XGROUP CREATE t {group}x $")));
        commands.extend(steps.iter().flat_map(|step| model.step(step)).map(|line| encoded(&line)));
        let queries = ["XINFO STREAM s FULL COUNT 0", "XINFO STREAM t FULL COUNT 0", "XPENDING s g"].map(encoded);
        paxos::testing::state_machine::check(Machine::default, &commands, &queries).unwrap();
    }
}

/// Entries 1 to 6. Group `g` has received 1 to 4, and group `h` has received 1 to 5 and acknowledged 2 and 3.
fn stream_with_two_groups() -> Store {
    let mut store = store();
    (1..=6).for_each(|id| _ = run(&mut store, &format!("XADD s {id} f v")));
    for (group, count) in [("g", 4), ("h", 5)] {
        run(&mut store, &format!("XGROUP CREATE s {group} 0"));
        run(&mut store, &format!("XREADGROUP GROUP {group} c COUNT {count} STREAMS s >"));
    }
    run(&mut store, "XACK s h 2 3");
    store
}

#[test]
fn a_deletion_keeps_removes_or_respects_the_references_of_groups() {
    check(
        &mut stream_with_two_groups(),
        &[
            ("XDELEX s ACKED IDS 2 2 6", ":2 :2"),
            ("XACKDEL s g ACKED IDS 4 1 2 2 5", ":2 :1 :-1 :-1"),
            ("XDELEX s IDS 2 3 3", ":1 :-1"),
            ("XACKDEL s g IDS 1 3", ":1"),
            ("XDELEX s IDS 1 4 DELREF", ":1"),
            ("XACK s g 4", ":0"),
            ("XACK s h 1 4", ":1"),
            ("XRANGE s - +", "1-0 f v 5-0 f v 6-0 f v"),
            ("XACKDEL s missing IDS 1 5", ":-1"),
            ("XDELEX missing IDS 2 1 x", ":-1 :-1"),
            ("XDELEX s IDS 2 1 x", "-ERR Invalid stream ID specified as stream command argument"),
            ("XDELEX s IDS 2 1", "-ERR The `numids` parameter must match the number of arguments"),
            ("XDELEX s ACKED DELREF IDS 1 1", "-ERR syntax error"),
            ("XLEN s", ":3"),
        ],
    );
}

#[test]
fn trimming_keeps_removes_or_respects_the_references_of_groups() {
    check(
        &mut stream_with_two_groups(),
        &[
            ("XTRIM s MAXLEN 0 ACKED", ":0"),
            ("XACK s g 2 3", ":2"),
            ("XADD s ACKED MAXLEN 6 7 f v", "7-0"),
            ("XRANGE s - 3", "1-0 f v 3-0 f v"),
            ("XTRIM s DELREF MINID 5", ":3"),
            ("XADD s KEEPREF MAXLEN 3 8 f v", "8-0"),
            ("XACK s h 1 4 5", ":1"),
            ("XADD s DELREF MAXLEN 0 9 f v", "9-0"),
            ("XLEN s", ":0"),
        ],
    );
    check(&mut store_before_v4(), &[("XTRIM s MAXLEN 0 ACKED", "-ERR syntax error")]);
}

#[test]
fn trimmed_entries_count_as_lag_only_before_cluster_version_4() {
    for (mut store, lag) in [(store(), "lag :1"), (store_before_v4(), "lag :3")] {
        (1..=4).for_each(|id| _ = run(&mut store, &format!("XADD s {id} f v")));
        for line in ["XGROUP CREATE s g 0", "XREADGROUP GROUP g c COUNT 1 STREAMS s >", "XTRIM s MAXLEN 1"] {
            run(&mut store, line);
        }
        assert!(run(&mut store, "XINFO GROUPS s").ends_with(lag));
    }
}
