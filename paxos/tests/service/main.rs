//! The simulation of services. It runs the production `Handle`, client protocol, `Replica`, `Machine` and placement on one
//! thread and in virtual time. Only disks and sockets are replaced.
//!
//! | module | job |
//! |---|---|
//! | `journal`, `on_disk` | two releases of a service, in memory and as a hand-written machine |
//! | `hardware`, `cluster` | disks, links and nodes |
//! | `clients` | calls, watches and feeds, which are dropped and interrupted at random |
//! | `oracle` | what the replicas have executed, and what the calls have returned |
//! | `right_state` | which replicas have the right state |
//! | `faults`, `divergence`, `disputes`, `interruptions`, `episodes` | the faults, each with the promise that must hold under it |
//! | `batches` | what each call keeps in a batch of many |
//! | `pipelines` | their order, holes and fences during faults |
//!
//! A seed chooses the kind of state, sharding and the settings. It gives the same run each time under `.ci/test`, which can
//! seed tokio. `PAXOS_SEED=1000 PAXOS_SEARCH=100 .ci/test random_episodes` searches further seeds, and a failure
//! then shows the nodes' logs.

mod batches;
mod clients;
mod cluster;
mod disputes;
mod divergence;
mod episodes;
mod faults;
mod hardware;
mod interruptions;
mod journal;
mod on_disk;
mod oracle;
mod pipelines;
mod right_state;

use std::{thread, time::Duration};

use paxos_testkit::search;
use tokio::time::timeout;

use self::{
    batches::{Batches, MAX_COMMAND_BYTES},
    cluster::{Cluster, Shape},
    divergence::Divergence,
    episodes::{DuringStep, Episode},
    interruptions::Interruption,
};

const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);

/// Returns a hash of what was executed and when.
fn run(seed: u64, episodes: Vec<Episode>) -> u64 {
    run_in(Shape::of(seed), seed, episodes)
}

/// Each run has a new thread, because the oracle is thread-local.
fn run_in(shape: Shape, seed: u64, episodes: Vec<Episode>) -> u64 {
    #[cfg(paxos_planted)]
    paxos::planted::plant_by_environment();
    let simulate = move || {
        fastrand::seed(seed);
        let logger = || {
            tracing_subscriber::fmt()
                .with_timer(oracle::VirtualTime)
                .with_ansi(false)
                .with_test_writer()
                .finish()
        };
        let _logging = search::given_seed().map(|_| tracing::subscriber::set_default(logger()));
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        #[cfg(tokio_unstable)]
        runtime.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
        runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
            let cluster = Cluster::start(shape, seed).await;
            for episode in episodes {
                oracle::note(format_args!("{episode:?}"));
                timeout(60 * MINUTE, Box::pin(episode.run(&cluster))).await.expect("the episode ends");
                cluster.recover().await;
                oracle::check();
                divergence::check_no_false_alarm(&cluster);
            }
            oracle::fingerprint()
        })
    };
    let thread = thread::Builder::new().name(format!("seed {seed}")).spawn(simulate).unwrap();
    thread.join().unwrap_or_else(|_| panic!("seed {seed} has failed"))
}

/// Four consecutive seeds cover each kind of state, sharded or not.
fn search_with(episodes: &[Episode]) {
    for seed in search::seeds(0..4) {
        run(seed, episodes.into());
    }
}

#[test]
fn a_service_survives_one_episode_of_faults() {
    run(search::seed(0), vec![Episode::Faults]);
}

#[test]
#[ignore = "slow"]
fn random_episodes_keep_every_promise() {
    for seed in search::seeds(0..4) {
        let mut random = fastrand::Rng::with_seed(!seed);
        run(seed, (0..8).map(|_| Episode::draw(&mut random)).collect());
    }
}

#[cfg(tokio_unstable)]
#[test]
#[ignore = "slow"]
fn a_seed_determines_the_run_of_a_service() {
    for seed in search::seeds(1..3) {
        assert_eq!(run(seed, vec![Episode::Faults; 2]), run(seed, vec![Episode::Faults; 2]));
    }
}

#[test]
#[ignore = "slow"]
fn the_log_means_the_same_to_every_release() {
    search_with(&[Episode::Upgrade]);
}

#[test]
#[ignore = "slow"]
fn the_calls_of_a_handle_are_applied_in_order() {
    search_with(&[Episode::Faults; 4]);
}

#[test]
#[ignore = "slow"]
fn no_call_fails_or_waits_because_of_another() {
    search_with(&[Episode::InvalidCalls]);
}

/// With a low limit for the size of a command.
fn search_mixed(kind: Batches) {
    for seed in search::seeds(0..4) {
        let shape = Shape { max_command_bytes: Some(MAX_COMMAND_BYTES), ..Shape::of(seed) };
        run_in(shape, seed, vec![Episode::Batches(kind)]);
    }
}

#[test]
#[ignore = "slow"]
fn each_call_of_a_batch_has_its_own_outcome() {
    search_mixed(Batches::Mixed);
}

#[test]
#[ignore = "slow"]
fn each_call_of_a_batch_is_executed_once_through_failovers() {
    search_mixed(Batches::Failovers);
}

#[test]
#[ignore = "slow"]
fn each_call_of_a_batch_has_its_own_place_in_the_feed() {
    search_mixed(Batches::Feed);
}

#[test]
#[ignore = "slow"]
fn a_skip_keeps_the_rest_of_a_batch_in_the_state_and_in_the_archive() {
    for seed in search::seeds(0..4) {
        let shape = Shape { has_short_log: Some(false), ..Shape::of(seed) };
        run_in(shape, seed, vec![Episode::Batches(Batches::Poisonous)]);
    }
}

#[test]
#[ignore = "slow"]
fn small_calls_do_not_wait_for_a_large_one_behind_them() {
    search_with(&[Episode::Batches(Batches::Large)]);
}

#[test]
#[ignore = "slow"]
fn no_call_waits_for_a_batch_to_fill() {
    search_with(&[Episode::Batches(Batches::Unfilled)]);
}

#[test]
#[ignore = "slow"]
fn pipelines_keep_their_order_and_fences_without_holes() {
    search_with(&[Episode::Pipelines]);
}

#[test]
#[ignore = "slow"]
fn overload_is_refused_early() {
    search_with(&[Episode::Overload(2), Episode::Overload(10)]);
}

#[test]
#[ignore = "slow"]
fn an_interrupted_watch_or_feed_learns_that_it_is_cut_off() {
    search_with(&[Episode::CutOff]);
}

#[test]
#[ignore = "slow"]
fn equal_queries_of_watches_are_evaluated_once() {
    search_with(&[Episode::Crowd]);
}

#[test]
#[ignore = "slow"]
fn a_due_timer_runs_or_raises_an_alarm() {
    search_with(&[Episode::SteadyWrites, Episode::SlowDisks]);
}

#[test]
#[ignore = "slow"]
fn a_lease_outlasts_disks_that_hang() {
    search_with(&[Episode::HungDisks]);
}

#[test]
#[ignore = "slow"]
fn a_clean_restart_loses_no_reply() {
    search_with(&[Episode::RollingRestart]);
}

#[test]
#[ignore = "slow"]
fn after_a_shutdown_of_all_nodes_any_majority_has_the_last_state() {
    for seed in search::seeds(0..4) {
        run_in(Shape { is_sharded: false, ..Shape::of(seed) }, seed, vec![Episode::FullStop; 12]);
    }
}

#[test]
#[ignore = "slow"]
fn a_lease_lasts_its_ttl_whatever_the_clocks_do() {
    let cases = [(1, 3_600_000, 5), (4, -3_600_000, 5), (4, 3_600_000, 70)];
    search_with(&cases.map(|(nodes, millis, seconds)| Episode::WrongClocks { nodes, millis, seconds }));
}

#[test]
#[ignore = "slow"]
fn a_lease_that_begins_during_a_step_lasts_its_ttl() {
    for event in [DuringStep::Silence, DuringStep::Call] {
        search_with(&[Episode::Step(event)]);
    }
}

#[test]
#[ignore = "slow"]
fn a_new_leader_also_waits_for_its_peers_to_step() {
    search_with(&[Episode::Step(DuringStep::Handover)]);
}

#[test]
#[ignore = "slow"]
fn a_step_waits_for_no_dead_peer_and_not_long_for_a_silent_one() {
    for event in [DuringStep::DeadFollower, DuringStep::LastingSilence] {
        search_with(&[Episode::Step(event)]);
    }
}

#[test]
#[ignore = "slow"]
fn a_resumed_machine_stamps_no_call_with_its_old_time() {
    search_with(&[1, 4].map(|nodes| Episode::Interrupted(Interruption::Suspension(nodes))));
}

#[test]
#[ignore = "slow"]
fn one_machine_does_not_move_the_time() {
    search_with(&[Interruption::Jump, Interruption::Slewing].map(Episode::Interrupted));
}

#[test]
#[ignore = "slow"]
fn a_pause_of_most_processes_is_an_outage() {
    search_with(
        &[Interruption::PauseOfAll, Interruption::Pause(2), Interruption::Pause(4)].map(Episode::Interrupted),
    );
}

#[test]
#[ignore = "slow"]
fn leases_and_idempotency_keys_last_through_a_late_correction() {
    search_with(&[Episode::Interrupted(Interruption::LateCorrection)]);
}

#[test]
#[ignore = "slow"]
fn a_duration_that_begins_after_a_correction_lasts_as_long_as_asked() {
    search_with(&[Episode::Interrupted(Interruption::CorrectionAndPause)]);
}

#[test]
#[ignore = "slow"]
fn a_long_sleep_needs_one_command() {
    for seed in search::seeds(0..1) {
        run(seed, vec![Episode::Interrupted(Interruption::LongSleep)]);
    }
}

#[test]
#[ignore = "slow"]
fn handovers_do_not_keep_a_lease_alive() {
    search_with(&[Episode::Handovers]);
}

#[test]
#[ignore = "slow"]
fn an_outvoted_replica_is_repaired_through_other_faults() {
    search_with(&[Episode::WrongState(Divergence::Outvoted)]);
}

#[test]
#[ignore = "slow"]
fn a_fault_that_returns_gets_three_repairs() {
    search_with(&[Episode::WrongState(Divergence::Recurring)]);
}

#[test]
#[ignore = "slow"]
fn without_a_majority_an_operator_chooses_the_state() {
    search_with(&[Episode::WrongState(Divergence::WithoutMajority)]);
}

#[test]
#[ignore = "slow"]
fn damage_is_repaired_unless_every_copy_has_it() {
    search_with(&[Episode::WrongState(Divergence::Damaged)]);
}

#[test]
#[ignore = "slow"]
fn a_state_is_not_replaced_before_it_is_set_aside() {
    search_with(&[Episode::WrongState(Divergence::FullDisk)]);
}

#[test]
#[ignore = "slow"]
fn a_change_of_the_interpreter_keeps_every_result() {
    search_with(&[Episode::WrongState(Divergence::NewInterpreter)]);
}

#[test]
#[ignore = "slow"]
fn a_change_of_the_interpreter_survives_other_faults() {
    search_with(&[Episode::WrongState(Divergence::MixedInterpreters)]);
}

/// With a short log, so that replicas copy each other.
fn search_dispute(kind: Divergence) {
    for seed in search::seeds(0..4) {
        run_in(Shape { has_short_log: Some(true), ..Shape::of(seed) }, seed, vec![Episode::WrongState(kind)]);
    }
}

#[test]
#[ignore = "slow"]
fn the_right_state_survives_faults_on_two_replicas() {
    search_dispute(Divergence::TwoWrong);
}

#[test]
#[ignore = "slow"]
fn a_copy_of_a_disputed_state_is_no_evidence() {
    search_dispute(Divergence::CopyVotes);
}

#[test]
#[ignore = "slow"]
fn a_disputed_state_is_set_aside_before_it_catches_up() {
    search_dispute(Divergence::RightFallsBehind);
}

#[test]
#[ignore = "slow"]
fn the_right_state_survives_a_faulty_release_and_its_rollback() {
    search_dispute(Divergence::FaultyRelease);
}

#[test]
#[ignore = "slow"]
fn a_change_of_the_interpreter_does_not_spread_a_wrong_state() {
    search_dispute(Divergence::WrongBeforeUpgrade);
}

#[test]
#[ignore = "slow"]
fn one_wrong_replica_does_not_stop_the_right_one_while_the_third_is_on_standby() {
    for seed in search::seeds(0..4) {
        let shape = Shape { is_on_disk: true, is_sharded: false, has_witness: false, ..Shape::of(seed) };
        let kind = Divergence::WrongDuringUpgrade { needs_scans: seed % 2 == 0 };
        run_in(shape, seed, vec![Episode::WrongState(kind)]);
    }
}

#[test]
#[ignore = "slow"]
fn a_state_that_cannot_be_read_back_is_repaired() {
    search_dispute(Divergence::Unreadable);
}

#[test]
#[ignore = "slow"]
fn two_replicas_and_a_witness_keep_a_leader_and_the_right_state() {
    for seed in search::seeds(0..2) {
        let shape =
            Shape { has_witness: true, is_sharded: false, has_short_log: Some(true), ..Shape::of(seed) };
        let kinds =
            [Divergence::DamagedDuringRebuild, Divergence::RightFallsBehind, Divergence::FaultyRelease];
        run_in(shape, seed, kinds.map(Episode::WrongState).into());
    }
}

#[test]
#[ignore = "slow"]
fn rebuilding_one_node_at_a_time_keeps_an_adopted_state() {
    for seed in search::seeds(0..3) {
        let shape =
            Shape { is_on_disk: true, is_sharded: false, has_short_log: Some(false), ..Shape::of(seed) };
        run_in(shape, seed, vec![Episode::WrongState(Divergence::RebuildsAfterAdoption)]);
    }
}

#[test]
#[ignore = "slow"]
fn random_disputes_never_lose_the_right_state() {
    for seed in search::seeds(4..6) {
        let mut random = fastrand::Rng::with_seed(!seed);
        run(seed, (0..3).map(|_| Episode::WrongState(random.choice(Divergence::ALL).unwrap())).collect());
    }
}
