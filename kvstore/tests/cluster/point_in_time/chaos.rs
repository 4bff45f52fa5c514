//! Under failovers, store outages and damage, a restore gives the digests that the nodes had, or a clear error.

use std::{collections::BTreeSet, fs, thread, time::Duration};

use fastrand::Rng;
use kvstore_testkit::{Cluster, eventually, search, signal};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_json::Value;

use super::archive::{Archive, States, ask, point, states};

/// One of these keys is in each group.
const COUNTERS: [&str; 2] = ["b", "a"];

struct Run {
    cluster: Cluster,
    archive: Archive,
    random: Rng,
    /// What the nodes have reported, and the counters at that point.
    recorded: Vec<(States, [u64; 2])>,
}

impl Run {
    /// Writes through `node`, and records its states.
    fn write(&mut self, node: usize) {
        for _ in 0..8 {
            let sample = eventually("a round of writes", || self.try_write(node).ok_or(()));
            self.recorded.push(sample);
            thread::sleep(Duration::from_millis(self.random.u64(..40)));
        }
    }

    fn try_write(&mut self, node: usize) -> Option<(States, [u64; 2])> {
        let mut client = self.cluster.client(node).ok()?;
        let random = &mut self.random;
        for tag in COUNTERS {
            let [text, set] = ["text", "set"].map(|kind| format!("{{{tag}}}{kind}{}", random.u8(..4)));
            let mut writes = redis::pipe();
            writes.pset_ex(text, "x".repeat(random.usize(..3000)), random.u64(1..900));
            writes
                .sadd(&set, &[random.u8(..), random.u8(..)])
                .spop(&set)
                .incr(tag, 1)
                .exec(&mut client)
                .ok()?;
        }
        // A write that timed out earlier may still be applied.
        let mut read = || redis::pipe().get(COUNTERS[0]).get(COUNTERS[1]).query::<[u64; 2]>(&mut client).ok();
        let before = read()?;
        let states = states(&self.cluster, node)?;
        let after = read()?;
        (before == after).then_some((states, after))
    }

    /// Swaps the store's directory with a file, which fails all requests, or swaps it back.
    fn toggle_store(&self) {
        let [store, file] = ["archive", "outage"].map(|name| self.archive.path(name));
        renameat_with(CWD, store, CWD, file, RenameFlags::EXCHANGE).unwrap();
    }

    fn fail_over(&mut self, round: u64) {
        let leader = self.cluster.leader();
        let other = leader % 3 + 1;
        self.write(leader);
        if matches!(round % 4, 0 | 3) {
            self.cluster.kill(leader);
            self.write(other);
            self.cluster.start_node(leader);
        } else {
            // It resumes as a second uploader.
            signal(self.cluster.pid(leader), "-STOP");
            self.write(other);
            signal(self.cluster.pid(leader), "-CONT");
        }
        self.cluster.wait_until_it_reads(leader);
    }

    /// Panics if a restore to a random recorded point succeeds with another state.
    fn restore(&mut self) -> Result<(), String> {
        let (expected, counters) = self.random.choice(&self.recorded).unwrap();
        let cache = if self.random.u8(..4) == 0 { "1" } else { "0" };
        let new =
            self.archive.restore(&point(expected), &["--log-format", "json", "--value-cache", cache])?;
        let replayed = |line: &str| {
            let line = serde_json::from_str::<Value>(line)
                .ok()
                .filter(|it| it["message"] == "replayed the archive")?;
            Some((line["slot"].as_str()?.parse().ok()?, line["digest"].as_str()?.into()))
        };
        let logged = || new.log(1).lines().filter_map(replayed).collect::<States>();
        assert_eq!(eventually("the log", || Some(logged()).filter(|it| it.len() == 2).ok_or(())), *expected);
        assert_eq!(COUNTERS.map(|key| ask::<u64>(&new, &format!("GET {key}"))), *counters);
        Ok(())
    }

    fn damage_an_object(&mut self) {
        let kind = if self.random.u8(..4) == 0 { "base" } else { "log" };
        let objects = self.archive.objects(&format!("{}/{kind}", self.random.u8(..2)));
        let Some(file) = self.random.choice(objects) else { return };
        let mut bytes = fs::read(&file).unwrap();
        match (self.random.u8(..3), self.random.choice(0..bytes.len())) {
            (0, Some(at)) => bytes.truncate(at),
            (1, Some(at)) => bytes[at] ^= 1 << self.random.u8(..8),
            _ => return fs::remove_file(file).unwrap(),
        }
        fs::write(file, bytes).unwrap();
    }
}

#[test]
fn restores_to_random_slots_give_the_recorded_digests_or_a_clear_error() {
    let seed = search::seed(1);
    let rounds = search::length(2);
    let archive = Archive::new();
    let flags = ["--groups=2", "--archive-base-interval=2s", "--snapshot-entries=20", "--snapshot-tail=5"];
    let cluster = archive.cluster(3, &flags);
    fs::write(archive.path("outage"), "").unwrap();
    let mut run = Run { cluster, archive, random: Rng::with_seed(seed), recorded: Vec::new() };
    for round in 0..rounds {
        // Every other failover happens during an outage.
        run.toggle_store();
        run.fail_over(round);
    }
    if rounds % 2 == 1 {
        run.toggle_store();
    }
    run.write(1);
    run.archive.catch_up(&run.cluster);
    (1..=3).for_each(|node| run.cluster.kill(node));

    let report = run.archive.run(&["verify"]).unwrap();
    assert!(!report.contains("never archived"), "{report}");
    (0..3 * rounds).for_each(|_| run.restore().unwrap());
    run.toggle_store();
    run.restore().unwrap_err();
    run.toggle_store();

    let mut errors = BTreeSet::new();
    while errors.len() < 2 * rounds as usize {
        run.damage_an_object();
        errors.extend(run.restore().err());
    }
    for error in errors {
        assert!(
            [" is damaged", " cannot be restored to slot "].iter().any(|why| error.contains(why)),
            "{error}"
        );
    }
    run.archive.run(&["verify"]).unwrap_err();
}
