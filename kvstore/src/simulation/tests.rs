//! The searches that run as tests.

use std::cmp::Reverse;

use kvstore_testkit::search;

use super::{
    feature::{
        ALL,
        Feature::{self, *},
    },
    plan::{ClockEvent, Disturbance, Incident, Plan, Workload},
    run::run,
    world::Record,
};
use crate::planted::Bug;

/// How many runs a search for a situation or a planted bug may take.
const MAX_SEEDS: usize = 40;

type Filter = fn(&Plan) -> bool;

/// What the default runs must get to, and the plans in which it may happen.
const SITUATIONS: &[(&str, Filter)] = &[
    ("all clocks are wrong", |plan| {
        plan.disturbances.contains(&Disturbance::WrongClock) && !plan.has(Sharding)
    }),
    ("all nodes are down", |plan| plan.incidents.contains(&Incident::Outage)),
    ("the network is partitioned", |plan| plan.disturbances.contains(&Disturbance::Partition)),
    ("a node is rebuilt", |plan| plan.incidents.contains(&Incident::WipedDisks)),
    ("a majority starts without its disks", |plan| {
        plan.incidents.contains(&Incident::WipedDisks) && !plan.has(Automatic) && !plan.has(Restore)
    }),
    ("a snapshot chunk is fetched", |plan| plan.incidents.contains(&Incident::WipedDisks)),
    ("a value store is repaired", |plan| plan.incidents.contains(&Incident::DamagedValues)),
    ("a write finds the disk full", |plan| plan.incidents.contains(&Incident::FullDisks)),
    ("a member is replaced automatically", |plan| {
        plan.has(Automatic) && plan.incidents.contains(&Incident::Replacement)
    }),
    ("a member is replaced", |plan| !plan.has(Automatic) && plan.incidents.contains(&Incident::Replacement)),
    ("the object store throttles a request", |plan| plan.has(Archive) && matches!(plan.seed % 4, 1 | 2)),
    ("the object store denies a request", |plan| plan.has(Archive) && matches!(plan.seed % 4, 1 | 2)),
    ("the object store loses an object", |plan| plan.has(Archive) && plan.seed % 4 == 3),
    ("a diverged leader is repaired", Plan::diverges),
    ("a diverged state is adopted", Plan::diverges),
    ("a consumer gets a gap", |plan| plan.has(ChangeStream)),
    ("a key is evicted", |plan| plan.evicts),
    ("the lists are checked", |plan| plan.workloads.contains(&Workload::Lists)),
    ("the jobs are checked", |plan| plan.workloads.contains(&Workload::Jobs)),
];

fn describe(plan: &Plan, Record { events, violations, .. }: &Record) -> String {
    format!("seed {} failed: {}\n{plan:?}\n{}", plan.seed, violations.join("\n"), events.join("\n"))
}

/// Runs the seeds of the environment. Without any, runs seeds until every situation has occurred, and every feature
/// has been used.
#[test]
#[ignore = "slow"]
fn random_runs_keep_every_guarantee() {
    if search::given_seed().is_none() && search::factor() == 1 {
        return cover(ALL.map(|feature| [feature; 2]).into());
    }
    let mut failed = Vec::new();
    for plan in search::seeds(0..1).map(Plan::new) {
        let record = run(plan.clone(), None);
        if record.violations.is_empty() {
            println!("seed {} passed with trace {:016x}", plan.seed, record.trace_hash);
        } else {
            println!("{}", describe(&plan, &record));
            failed.push(plan.seed);
        }
    }
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
}

#[test]
#[ignore = ".ci/full repetitions"]
fn every_supported_pair_of_features_keeps_every_guarantee() {
    cover(Feature::supported_pairs().collect());
}

/// Runs seeds until every situation has occurred, and the features of each pair have been used together.
fn cover(mut pairs: Vec<[Feature; 2]>) {
    let mut situations = SITUATIONS.to_vec();
    let mut plans = (0..).map(Plan::new);
    for _ in 0..MAX_SEEDS {
        // Of the next plans, the one that promises the most.
        let promise = |plan: &Plan| {
            situations.iter().filter(|(_, may_occur)| may_occur(plan)).count()
                + pairs.iter().filter(|pair| pair.iter().all(|feature| plan.has(*feature))).count()
        };
        // Of equals, a short run.
        let rank = |plan: &Plan| (promise(plan), !plan.has(Sharding), Reverse(plan.workloads.len()));
        let plan = plans.by_ref().take(300).max_by_key(rank).unwrap();
        let record = run(plan.clone(), None);
        assert!(record.violations.is_empty(), "{}", describe(&plan, &record));
        let is_used =
            |it: &Feature| plan.has(*it) && it.evidence().is_none_or(|it| record.reached.contains(it));
        pairs.retain(|pair| !pair.iter().all(is_used));
        situations.retain(|(situation, _)| !record.reached.contains(situation));
        let missing: Vec<_> = situations.iter().map(|(situation, _)| situation).collect();
        println!("after seed {}, these are missing: {missing:?} {pairs:?}", plan.seed);
        if situations.is_empty() && pairs.is_empty() {
            return;
        }
    }
    panic!("{MAX_SEEDS} runs did not get to every situation and every pair of features");
}

/// The plans with exactly these features, from the seed of the environment on.
fn plans(features: &[Feature], suitable: Filter) -> impl Iterator<Item = Plan> {
    let seeds = search::seed(0)..;
    seeds.map(|seed| Plan::with(seed, features)).filter(suitable)
}

/// Runs the first three seeds whose plans are `suitable`. One of them must get to the `situation`.
fn pass(features: &[Feature], suitable: Filter, situation: &str) {
    let mut is_reached = false;
    for plan in plans(features, suitable).take(3) {
        let record = run(plan.clone(), None);
        assert!(record.violations.is_empty(), "{}", describe(&plan, &record));
        is_reached |= record.reached.contains(&situation);
    }
    assert!(is_reached, "no run got to the situation that {situation}");
}

#[test]
#[ignore = "slow"]
fn transactions_stay_isolated_while_all_nodes_restart() {
    pass(
        &[],
        |plan| plan.incidents == [Incident::Outage] && plan.workloads.contains(&Workload::Lists),
        "all nodes are down",
    );
}

#[test]
#[ignore = "slow"]
fn replicas_with_values_in_memory_and_on_disk_stay_equal_and_within_the_limit_while_they_evict() {
    let suitable = |plan: &Plan| {
        plan.evicts
            && matches!(plan.value_caches, [None, Some(_), _])
            && plan.incidents == [Incident::Outage]
            && !plan.disturbances.is_empty()
    };
    pass(&[ValuesOnDisk], suitable, "a key is evicted");
}

#[test]
#[ignore = "slow"]
fn the_archive_gives_the_served_state_after_repairs_and_adoptions() {
    let mut failed = Vec::new();
    for plan in search::seeds(0..8).map(|seed| Plan::with(seed, &[Service, Archive])) {
        let record = run(plan.clone(), None);
        failed.extend((!record.violations.is_empty()).then(|| describe(&plan, &record)));
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// Returns the description of the first run that fails.
fn compare_ttls(events: &[ClockEvent], seeds: std::ops::Range<u64>, bug: Option<Bug>) -> Option<String> {
    search::seeds(seeds).find_map(|seed| {
        let features: &[_] = [&[][..], &[ValuesOnDisk], &[Witness]][seed as usize % 3];
        let plan = Plan { clock_events: events.into(), evicts: false, ..Plan::with(seed, features) };
        let record = run(plan.clone(), bug);
        let is_sound = record.violations.is_empty() && record.reached.contains("a key expires");
        (!is_sound).then(|| describe(&plan, &record))
    })
}

#[test]
#[ignore = "slow"]
fn no_command_sees_an_expired_key_after_an_outage_or_a_pause() {
    use ClockEvent::{LostMajority, Outage, Pause, PauseOfAll, Slewing};
    let events = [Outage, Pause, LostMajority, PauseOfAll, Slewing];
    compare_ttls(&events, 1..3, None).inspect(|failure| panic!("{failure}"));
    let found = compare_ttls(&events, 1..3, Some(Bug::ExpiryAwaitsTick));
    assert!(found.as_ref().is_some_and(|it| it.contains("sees a key that has expired")), "{found:?}");
}

#[test]
#[ignore = "slow"]
fn a_ttl_that_is_set_after_a_sleep_lasts_through_the_step() {
    let events = [ClockEvent::Correction, ClockEvent::Suspension, ClockEvent::CorrectionAndRestart];
    compare_ttls(&events, 1..2, None).inspect(|failure| panic!("{failure}"));
    for bug in [Bug::LagIsNotLogged, Bug::StepIsNotLogged] {
        let found = compare_ttls(&events, 1..2, Some(bug));
        assert!(found.as_ref().is_some_and(|it| it.contains(" a key that has ")), "{bug:?}: {found:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_pause_while_a_step_is_pending_extends_no_ttl_and_stalls_no_write() {
    compare_ttls(&[ClockEvent::CorrectionAndPauses], 0..1, None).inspect(|failure| panic!("{failure}"));
}

#[test]
#[ignore = ".ci/full repetitions"]
fn a_ttl_lasts_through_the_step_that_an_operator_takes_after_a_long_sleep() {
    compare_ttls(&[ClockEvent::LongSleep], 0..3, None).inspect(|failure| panic!("{failure}"));
}

#[test]
#[ignore = "slow"]
fn a_node_that_draws_conclusions_from_the_groups_that_it_lacks_is_found() {
    let plan = Plan {
        workloads: Vec::new(),
        disturbances: Vec::new(),
        incidents: vec![Incident::Outage],
        overlaps: false,
        ..Plan::with(1, &[Sharding])
    };
    let sound = run(plan.clone(), None);
    assert!(sound.violations.is_empty(), "{}", describe(&plan, &sound));
    for bug in [Bug::GroupsAreCountedLocally, Bug::AbsentReplicaHasFirstVersion] {
        assert!(!run(plan.clone(), Some(bug)).violations.is_empty(), "{bug:?} was not found");
    }
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "tokio takes a seed only with RUSTFLAGS='--cfg tokio_unstable'")]
fn the_same_seed_gives_the_same_trace() {
    let is_busy = |plan: &Plan| {
        plan.features.len() >= 8 && !plan.has(Sharding) && plan.incidents.len() + plan.disturbances.len() >= 5
    };
    let plan = (0..10_000).map(Plan::new).find(is_busy).unwrap();
    let [first, second] = [(); 2].map(|()| run(plan.clone(), None));
    assert!(first.violations.is_empty(), "{}", describe(&plan, &first));
    assert_eq!(first, second);
}

/// Tries the seeds whose plans are `suitable` in order, until one fails with the bug's usual `symptom`, or only with the bug.
fn find(bug: Bug, features: &[Feature], suitable: Filter, symptom: &str) {
    for (tried, plan) in plans(features, suitable).take(MAX_SEEDS).enumerate() {
        let record = run(plan.clone(), Some(bug));
        if let Some(violation) = record.violations.first() {
            let is_caused_by_bug =
                violation.contains(symptom) || run(plan.clone(), None).violations.is_empty();
            assert!(is_caused_by_bug, "{}", describe(&plan, &record));
            return println!("{bug:?} is found by seed {}, after {tried} others: {violation}", plan.seed);
        }
    }
    panic!("{MAX_SEEDS} seeds did not find {bug:?}");
}

#[test]
#[ignore = "slow"]
fn a_repair_that_gives_up_the_last_copy_is_found() {
    let suitable = |plan: &Plan| plan.incidents == [Incident::DamagedValues] && plan.snapshot_entries < 40;
    find(Bug::LivePeerHasCopy, &[ValuesOnDisk], suitable, "gave up the last running copy");
}

#[test]
#[ignore = "slow"]
fn a_node_that_is_ready_before_it_may_vote_is_found() {
    find(
        Bug::ReadyBeforeAdmission,
        &[],
        |plan| plan.incidents == [Incident::WipedDisks],
        "ready before it may vote",
    );
}

#[test]
#[ignore = "slow"]
fn a_promotion_of_a_node_without_the_data_is_found() {
    find(
        Bug::EarlyPromotion,
        &[],
        |plan| plan.incidents == [Incident::Replacement],
        "became a voter at slots",
    );
}

#[test]
#[ignore = "slow"]
fn commands_that_escape_a_rejected_multi_are_found() {
    let suitable = |plan: &Plan| plan.incidents == [Incident::Outage] && plan.workloads == [Workload::Lists];
    find(Bug::RejectedMultiIsForgotten, &[], suitable, "aborted read");
}

#[test]
#[ignore = "slow"]
fn a_restored_cluster_that_acknowledges_writes_with_one_voter_is_found() {
    for features in [&[Restore][..], &[Restore, Sharding]] {
        find(Bug::RestoreAcceptsWrites, features, |_| true, "acknowledged a write with 1 of its voters");
    }
}

#[test]
#[ignore = "slow"]
fn a_restore_that_starts_a_second_cluster_is_found() {
    find(
        Bug::RestoreRunsBesideCluster,
        &[Restore],
        |plan| plan.incidents == [Incident::FullDisks],
        "the counter of",
    );
}
