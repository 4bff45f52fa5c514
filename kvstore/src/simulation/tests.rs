//! The searches that run as tests.

use std::env;

use super::{
    plan::{Disturbance, Incident, Plan, Workload},
    run::run,
    world::Record,
};
use crate::planted::Bug;

/// How many runs a search for a situation or a planted bug may take.
const MAX_SEEDS: usize = 40;

type Filter = fn(&Plan) -> bool;

/// What the default runs must get to, and the plans in which it may happen.
const SITUATIONS: &[(&str, Filter)] = &[
    ("all nodes are down", |plan| plan.incidents.contains(&Incident::Outage)),
    ("the network is partitioned", |plan| plan.disturbances.contains(&Disturbance::Partition)),
    ("a node is rebuilt", |plan| plan.incidents.contains(&Incident::WipedDisks)),
    ("a snapshot chunk is fetched", |plan| plan.incidents.contains(&Incident::WipedDisks)),
    ("a value is read from disk", |plan| plan.value_cache(1).is_some()),
    ("a value store is repaired", |plan| plan.incidents.contains(&Incident::DamagedValues)),
    ("a write finds the disk full", |plan| plan.incidents.contains(&Incident::FullDisks)),
    ("a member is replaced automatically", |plan| {
        plan.is_automatic && plan.incidents.contains(&Incident::Replacement)
    }),
    ("a member is replaced", |plan| !plan.is_automatic && plan.incidents.contains(&Incident::Replacement)),
    ("a cluster is upgraded", |plan| plan.upgrades),
    ("a key is evicted", |plan| plan.evicts),
    ("the lists are checked", |plan| plan.workloads.contains(&Workload::Lists)),
    ("the jobs are checked", |plan| plan.workloads.contains(&Workload::Jobs)),
];

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is '{text}', expected a number")))
}

fn describe(plan: &Plan, Record { events, violations, .. }: &Record) -> String {
    format!(
        "seed {seed} failed: {}\n{plan:?}\n{}\nreplay: KVSTORE_SIMULATION_SEED={seed} KVSTORE_SIMULATION_LOG=info cargo \
         test -p kvstore --all-features --lib {test} -- --nocapture",
        violations.join("\n"),
        events.join("\n"),
        seed = plan.seed,
        test = if plan.is_sharded { "a_sharded_cluster" } else { "random_runs" },
    )
}

/// Runs the seeds of the environment. Without any, runs seeds until every situation has occurred.
#[test]
fn random_runs_keep_every_guarantee() {
    let Some(first) = number("KVSTORE_SIMULATION_SEED") else { return reach_every_situation() };
    let mut failed = Vec::new();
    for plan in (first..first + number("KVSTORE_SIMULATION_SEEDS").unwrap_or(1)).map(Plan::new) {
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

fn reach_every_situation() {
    let (mut missing, mut plans) = (SITUATIONS.to_vec(), (0..).map(Plan::new));
    for _ in 0..MAX_SEEDS {
        // Of the next plans, the one that promises the most.
        let promise = |plan: &Plan| missing.iter().filter(|(_, may_occur)| may_occur(plan)).count();
        let plan = plans.by_ref().take(100).max_by_key(promise).unwrap();
        let record = run(plan.clone(), None);
        assert!(record.violations.is_empty(), "{}", describe(&plan, &record));
        missing.retain(|(situation, _)| !record.reached.contains(situation));
        if missing.is_empty() {
            return;
        }
    }
    panic!("no run got to the situation that {}", missing[0].0);
}

/// Runs the first three seeds whose plans are `suitable`. One of them must get to the `situation`.
fn pass(suitable: Filter, situation: &str) {
    let mut is_reached = false;
    for plan in (0..).map(Plan::new).filter(suitable).take(3) {
        let record = run(plan.clone(), None);
        assert!(record.violations.is_empty(), "{}", describe(&plan, &record));
        is_reached |= record.reached.contains(&situation);
    }
    assert!(is_reached, "no run got to the situation that {situation}");
}

#[test]
fn transactions_stay_isolated_while_all_nodes_restart() {
    pass(
        |plan| plan.incidents == [Incident::Outage] && plan.workloads.contains(&Workload::Lists),
        "all nodes are down",
    );
}

#[test]
fn replicas_with_values_in_memory_and_on_disk_stay_equal_and_within_the_limit_while_they_evict() {
    let suitable = |plan: &Plan| {
        plan.evicts
            && matches!(plan.value_caches, [None, Some(_), _])
            && plan.incidents == [Incident::Outage]
            && !plan.disturbances.is_empty()
    };
    pass(suitable, "a key is evicted");
}

/// Runs the seeds of the environment, or else one.
#[test]
fn a_sharded_cluster_grows_and_shrinks_under_faults() {
    let first = number("KVSTORE_SIMULATION_SEED").unwrap_or(1);
    for plan in (first..first + number("KVSTORE_SIMULATION_SEEDS").unwrap_or(1)).map(Plan::sharded) {
        let record = run(plan.clone(), None);
        assert!(record.violations.is_empty(), "{}", describe(&plan, &record));
        println!("seed {} passed with trace {:016x}", plan.seed, record.trace_hash);
    }
}

#[test]
fn a_node_that_draws_conclusions_from_the_groups_that_it_lacks_is_found() {
    let plan = Plan {
        workloads: Vec::new(),
        disturbances: Vec::new(),
        incidents: vec![Incident::Outage],
        ..Plan::sharded(1)
    };
    let sound = run(plan.clone(), None);
    assert!(sound.violations.is_empty(), "{}", describe(&plan, &sound));
    for bug in [Bug::GroupsAreCountedLocally, Bug::AbsentReplicaHasFirstVersion] {
        assert!(!run(plan.clone(), Some(bug)).violations.is_empty(), "{bug:?} was not found");
    }
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let is_busy = |plan: &Plan| plan.incidents.len() + plan.disturbances.len() + plan.workloads.len() >= 9;
    let plan = (0..10_000).map(Plan::new).find(is_busy).unwrap();
    let [first, second] = [(); 2].map(|()| run(plan.clone(), None));
    assert!(first.violations.is_empty(), "{}", describe(&plan, &first));
    assert_eq!(first, second);
}

/// Tries the seeds whose plans are `suitable` in order, until one fails with the bug's usual `symptom`, or only with the bug.
fn find(bug: Bug, suitable: Filter, symptom: &str) {
    let plans = (number("KVSTORE_SIMULATION_SEED").unwrap_or(0)..).map(Plan::new).filter(suitable);
    for (tried, plan) in plans.take(MAX_SEEDS).enumerate() {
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
fn a_repair_that_gives_up_the_last_copy_is_found() {
    let suitable = |plan: &Plan| plan.incidents == [Incident::DamagedValues] && plan.snapshot_entries < 40;
    find(Bug::SilentPeerHasCopy, suitable, "gave up the last running copy");
}

#[test]
fn a_node_that_is_ready_before_it_may_vote_is_found() {
    find(
        Bug::ReadyBeforeAdmission,
        |plan| plan.incidents == [Incident::WipedDisks],
        "ready before it may vote",
    );
}

#[test]
fn a_promotion_of_a_node_without_the_data_is_found() {
    find(Bug::EarlyPromotion, |plan| plan.incidents == [Incident::Replacement], "became a voter at slots");
}

#[test]
fn commands_that_escape_a_rejected_multi_are_found() {
    let suitable = |plan: &Plan| plan.incidents == [Incident::Outage] && plan.workloads == [Workload::Lists];
    find(Bug::RejectedMultiIsForgotten, suitable, "aborted read");
}
