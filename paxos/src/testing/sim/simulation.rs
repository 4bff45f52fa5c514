//! A cluster with its clients, its operator and its nemesis, in one thread and on virtual time.

use super::{
    Random,
    clients::Clients,
    cluster::{Arrival, Cluster, Notice, World},
    erased::AnyWorkload,
    faults::MS,
    nemesis::Nemesis,
    operator::{Operator, changes},
    oracle::{Check, Violation, ensure},
    plan::{Mode, Options, Plan},
};

/// More events than any healthy run has.
const MAX_EVENTS: u64 = 3_000_000;
/// The time limit of [`Simulation::run_until`], in tenths of a second. It is generous because bursts may have
/// left a backlog.
pub(super) const TIMEOUT_STEPS: u64 = 200;

pub(super) struct Simulation<'w> {
    pub(super) cluster: Cluster<'w>,
    pub(super) clients: Clients,
    pub(super) operator: Operator,
    pub(super) nemesis: Nemesis,
}

impl<'w> Simulation<'w> {
    pub(super) fn new(seed: u64, options: &Options, mode: Mode, workload: &'w dyn AnyWorkload) -> Self {
        let mut random = Random::new(seed);
        let mut plan = Plan::draw(&mut random, options, mode);
        plan.draw_witnesses(&mut Random::new(!seed));
        plan.fit_commands(largest_sampled_command(workload));
        Self::of(World::new(workload, plan, random, options.trace))
    }

    pub(super) fn of(world: World<'w>) -> Self {
        let cluster = Cluster::new(world);
        let clients = Clients::new(&cluster.world);
        Self { cluster, clients, operator: Operator::default(), nemesis: Nemesis::default() }
    }

    /// Processes the events of the next `duration` microseconds.
    pub(super) fn run_for(&mut self, duration: u64) -> Check {
        self.run(self.cluster.world.now + duration, |_| None).map(drop)
    }

    /// Processes events until `end`, or until a message is about to arrive. That must be [delivered](Self::deliver)
    /// before the next one can be returned.
    pub(super) fn run_to_arrival(&mut self, end: u64) -> Result<Option<Arrival>, Violation> {
        self.run(end, |cluster| cluster.network.next_arrival())
    }

    pub(super) fn deliver(&mut self) -> Check {
        self.cluster.world.events += 1;
        self.cluster.step(None)
    }

    fn run(
        &mut self,
        end: u64,
        stops_at: impl Fn(&Cluster<'_>) -> Option<Arrival>,
    ) -> Result<Option<Arrival>, Violation> {
        loop {
            while let Some(notice) = self.cluster.world.notices.pop_front() {
                self.react(notice)?;
            }
            let Self { cluster, clients, operator, nemesis } = self;
            let (in_cluster, node) = cluster.due();
            let next = in_cluster.min(clients.due()).min(operator.due()).min(nemesis.due());
            cluster.world.now = next.min(end);
            if next > end {
                return Ok(None);
            }
            if next == in_cluster
                && node.is_none()
                && let Some(arrival) = stops_at(cluster)
            {
                return Ok(Some(arrival));
            }
            cluster.world.events += 1;
            ensure!(
                cluster.world.events < MAX_EVENTS,
                "events",
                "more than {MAX_EVENTS} events: probably a busy loop"
            );
            if next == in_cluster {
                cluster.step(node)?;
            } else if next == clients.due() {
                clients.step(cluster);
            } else if next == operator.due() {
                operator.step(cluster);
            } else {
                nemesis.step(cluster, operator)?;
            }
        }
    }

    /// Processes events for this many election timeouts.
    pub(super) fn run_for_elections(&mut self, count: u64) -> Check {
        self.run_for(count * self.cluster.world.plan.election())
    }

    /// Processes events until the condition holds or the time limit has passed, which is not an error.
    pub(super) fn run_until(&mut self, condition: impl Fn(&Cluster<'_>) -> bool) -> Check {
        for _ in 0..TIMEOUT_STEPS {
            if condition(&self.cluster) {
                break;
            }
            self.run_for(100 * MS)?;
        }
        Ok(())
    }

    /// Processes events for at most `duration`, and returns true soon after the condition has become true.
    pub(super) fn runs_into(
        &mut self,
        duration: u64,
        condition: impl Fn(&Cluster<'_>) -> bool,
    ) -> Result<bool, Violation> {
        let end = self.cluster.world.now + duration;
        while !condition(&self.cluster) {
            if self.cluster.world.now >= end {
                return Ok(false);
            }
            self.run_for(10 * MS)?;
        }
        Ok(true)
    }

    fn react(&mut self, notice: Notice) -> Check {
        let Self { cluster, clients, operator, nemesis } = self;
        match notice {
            Notice::Ended { token, reply, leader } => {
                clients.ended(&mut cluster.world, token, reply.as_ref(), leader);
            }
            Notice::Transferred { node, group, token, result } => {
                operator.transfers.ended(cluster, (node, group), token, result)?;
            }
            Notice::ChangeEnded { node, group, result } => {
                changes::ended(cluster, node, group, result)?;
            }
            Notice::MembershipChosen { group, before, after } => {
                operator.membership_chosen(cluster, group, &before, &after);
            }
            Notice::Inherited { node, group } => operator.inherited(&mut cluster.world, node, group),
            Notice::SyncFailed { node } => nemesis.crash_for_a_while(cluster, node)?,
            Notice::Exposed(exposure) => nemesis.exploit(cluster, exposure),
        }
        Ok(())
    }
}

/// Estimates how large the workload's commands get. Uses its own generator, so the run is not affected.
fn largest_sampled_command(workload: &dyn AnyWorkload) -> usize {
    let mut random = Random::new(0);
    (1..=32)
        .map(|unique| workload.command(&mut random, unique))
        .chain(workload.setup())
        .map(|it| it.len())
        .max()
        .unwrap_or(0)
}
