use alloc::vec;

use paxos_testkit::search;

use super::*;

/// The leader n1 and its two peers, with the default timeouts.
struct Bench {
    policy: Policy,
    config: Config,
    penalties: Penalties,
    now: Time,
    priorities: [u8; 3],
    in_flight_bytes: usize,
    relieved_at: Option<Time>,
    /// Only the surveys of every so many heartbeats are answered.
    report_every: u64,
}

/// A handover: its time in milliseconds from the start of the run, its target and its reason.
type Move = (u64, u64, &'static str);

impl Bench {
    fn new() -> Self {
        Self {
            policy: Policy::default(),
            config: Config::default(),
            penalties: Penalties::default(),
            now: Time::default(),
            priorities: [0; 3],
            in_flight_bytes: 0,
            relieved_at: None,
            report_every: 1,
        }
    }

    fn with<T>(&mut self, act: impl FnOnce(&mut Policy, &View<'_>) -> T) -> T {
        let voter = |(node, priority)| {
            let holds = (node > 1).then_some(Slot::ZERO);
            Voter { node: NodeId(node), priority, holds, is_eligible: holds.is_some() }
        };
        let view = View {
            now: self.now,
            config: &self.config,
            group: GroupId(1),
            own: NodeId(1),
            voters: (1..).zip(self.priorities).map(voter).collect(),
            penalties: &self.penalties,
            disk: Disk::Working,
            in_flight_bytes: self.in_flight_bytes,
            lateness: Duration::ZERO,
            relieved_at: self.relieved_at,
        };
        act(&mut self.policy, &view)
    }

    /// Runs until the first handover. `millis` draws a quorum latency of the given node.
    fn run_with(&mut self, seconds: u64, mut millis: impl FnMut(u64) -> u64) -> Option<Move> {
        let mut unanswered = SmallMap::new();
        for beat in 1..=seconds * 10 {
            self.now = self.now.plus(self.config.heartbeat_interval);
            self.policy.pace.begin(beat, self.now);
            self.policy.pace.end(self.now.plus(Duration::from_millis(millis(1))));
            let decision = self.with(Policy::decide);
            if let Some((to, reason)) = decision.handover {
                return Some((beat * 100, to.0, reason.name()));
            }
            unanswered.extend(decision.surveys);
            let answered = if beat % self.report_every == 0 {
                core::mem::take(&mut unanswered)
            } else {
                SmallMap::new()
            };
            for (node, trial) in answered {
                let took = Some(Duration::from_millis(millis(node.0))).filter(|it| it.as_millis() < 500);
                self.with(|policy, view| policy.on_report(view, node, (trial, took)));
            }
        }
        None
    }

    fn run(&mut self, seconds: u64, millis: [u64; 3]) -> Option<Move> {
        self.run_with(seconds, |node| millis[node as usize - 1])
    }

    fn penalize(&mut self, node: u64, offense: Offense) {
        self.penalties.add(NodeId(node), offense, self.now, self.config.election_timeout);
    }
}

#[test]
fn a_distant_leader_hands_over_quickly_to_the_fastest_voter() {
    assert_eq!(Bench::new().run(60, [70, 20, 2]), Some((1_700, 3, "latency")));
}

#[test]
fn a_leader_that_has_been_fast_gets_more_time_to_recover() {
    let mut bench = Bench::new();
    assert_eq!(bench.run(1, [1, 1, 1]), None);
    assert_eq!(bench.run(5, [300, 1, 1]), None);
    assert_eq!(bench.run(30, [1, 1, 1]), None);
    assert!(bench.policy.rivals.is_empty() && !bench.policy.is_undecided());
    assert_eq!(bench.run(60, [300, 1, 1]), Some((6_200, 2, "latency")));
}

#[test]
fn small_differences_in_latency_are_ignored_and_let_the_group_quiesce() {
    for millis in [[10, 0, 0], [80, 60, 60], [160, 100, 100]] {
        let mut bench = Bench::new();
        assert_eq!(bench.run(60, millis), None);
        assert!(!bench.policy.is_undecided());
    }
}

/// Draws latencies from one of several distributions, the same for all nodes.
fn noise(seed: u64) -> impl FnMut(u64) -> u64 {
    let distributions: [fn(u64) -> u64; 4] = [
        |bits| bits % 400,
        |bits| 20 * u64::from(bits.trailing_zeros()),
        |bits| 400 / (1 + bits % 400),
        |bits| 1 + 200 * (bits % 2),
    ];
    let mut state = seed;
    let distribution = distributions[seed as usize % 4];
    move |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        distribution(state >> 32 | 1 << 32)
    }
}

fn balancing() -> Bench {
    Bench { config: Config { balance_leaders: true, ..Config::default() }, ..Bench::new() }
}

#[test]
#[ignore = "slow"]
fn noise_that_affects_all_nodes_alike_never_moves_the_leader() {
    for seed in search::seeds(0..200) {
        assert_eq!(Bench::new().run_with(120, noise(seed)), None, "seed {seed}");
    }
}

#[test]
fn noise_that_affects_all_nodes_alike_does_not_prevent_balance() {
    for seed in search::seeds(0..200) {
        let handover = balancing().run_with(20, noise(seed));
        assert!(matches!(handover, Some((_, 2, "balance"))), "seed {seed}: {handover:?}");
    }
}

#[test]
fn occasional_delays_of_the_leader_do_not_excuse_a_distant_voter() {
    let mut leader = [2, 2, 2, 2, 2, 2, 2, 2, 200, 200].into_iter().cycle();
    assert_eq!(balancing().run_with(600, |node| if node == 1 { leader.next().unwrap() } else { 70 }), None);
}

#[test]
fn a_queue_that_any_leader_would_have_is_excused() {
    let mut bench = Bench { in_flight_bytes: 4 << 20, ..Bench::new() };
    assert_eq!(bench.run(60, [300, 1, 1]), None);
}

#[test]
fn a_successor_that_is_just_as_slow_stays_until_it_gets_much_slower_or_the_load_has_long_ended() {
    let overloaded = || {
        let mut bench = Bench { relieved_at: Some(Time::default()), ..Bench::new() };
        assert_eq!(bench.run(1_000, [100, 1, 1]), None);
        bench
    };
    assert!(overloaded().run(10, [400, 1, 1]).is_some());
    for (idle_seconds, moves) in [(590, false), (610, true)] {
        let mut bench = overloaded();
        assert_eq!(bench.run(idle_seconds, [1, 1, 1]), None);
        assert_eq!(bench.run(10, [100, 1, 1]).is_some(), moves);
    }
}

#[test]
fn priority_outranks_latency() {
    let with = |priorities| Bench { priorities, ..Bench::new() };
    assert_eq!(with([1, 0, 0]).run(60, [300, 1, 1]), None);
    assert_eq!(with([0, 0, 1]).run(60, [1, 1, 300]), Some((1_800, 3, "priority")));
    assert_eq!(with([1, 0, 1]).run(60, [300, 1, 50]), Some((1_700, 3, "latency")));
}

#[test]
fn a_pin_outranks_distance_and_priority_until_the_leader_becomes_much_slower() {
    let mut bench = Bench { priorities: [0, 1, 0], ..Bench::new() };
    bench.with(Policy::pin);
    assert_eq!(bench.run(60, [70, 2, 2]), None);
    assert_eq!(bench.run(60, [200, 2, 2]), None);
    assert!(bench.policy.rivals.is_empty(), "a pinned leader sends no surveys");
    assert!(matches!(bench.run(10, [300, 2, 2]), Some((_, 2, "priority"))));
}

#[test]
fn balance_yields_to_latency() {
    assert_eq!(balancing().run(60, [60, 75, 60]), Some((1_800, 2, "balance")));
    assert_eq!(balancing().run(60, [2, 70, 70]), None);
}

#[test]
fn balance_waits_until_a_successor_has_shown_that_it_is_not_just_as_slow() {
    let config = Config { balance_leaders: true, ..Config::default() };
    let relieved = || Bench { config: config.clone(), relieved_at: Some(Time::default()), ..Bench::new() };
    assert!(matches!(relieved().run(60, [1, 1, 1]), Some((30_000.., 2, "balance"))));
    let mut bench = relieved();
    assert_eq!((bench.run(1, [1, 1, 1]), bench.run(100, [200, 1, 1])), (None, None));
}

#[test]
fn evidence_adds_up_although_a_congested_link_delays_the_reports() {
    let mut bench = Bench::new();
    assert_eq!(bench.run(1, [1, 1, 1]), None);
    bench.report_every = 15;
    assert!(matches!(bench.run(60, [1_500, 1, 1]), Some((..15_000, _, "latency"))));
}

#[test]
fn a_penalized_voter_is_skipped_unless_all_seem_to_have_had_an_outage() {
    for (penalized, successor) in [(vec![2], 3), (vec![2, 3], 2)] {
        let mut bench = Bench::new();
        penalized.into_iter().for_each(|node| bench.penalize(node, Offense::Outage));
        assert_eq!(bench.run(60, [300, 1, 5]), Some((1_700, successor, "latency")));
    }
    let mut bench = Bench::new();
    [2, 3].into_iter().for_each(|node| bench.penalize(node, Offense::SlowLeader));
    assert!(matches!(bench.run(100, [300, 1, 5]), Some((60_000.., 2, _))));
}
