//! A cluster in one thread: nodes, clients, a network and virtual time.

mod alteration;
mod apply;
mod calm;
mod clients;
mod damage;
mod databases;
mod drive;
mod explain;
mod leadership;
mod nemesis;
mod node;
mod observe;
mod promotion;
mod reconfigure;
mod snapshots;

use std::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    vec,
    vec::Vec,
};

use self::{clients::Client, leadership::TransferRequest, node::Node, observe::waker, promotion::Promotions};
use super::{
    Failure, Options, Report,
    coverage::{Coverage, Event as Sometimes},
    event::{Event, Queue},
    faults::{Plan, SECOND},
    history::{History, Operation, Outcome},
    machine::{Auditor, Script, Workload},
    network::Network,
    oracle::{Oracle, Violation, ensure, within_bounds},
    random::Random,
};
use crate::{
    core::{Input, Message, Token},
    types::{ClusterId, Incarnation, Member, Membership, NodeId, Slot, StorageId, Time},
};

/// The simulator's global view of one group.
struct Group {
    oracle: Oracle,
    history: History,
    /// The latest candidate's ballot, and for each slot the first ballot reported in a promise to it.
    reported: (crate::Ballot, BTreeMap<Slot, crate::Ballot>),
    /// The forwarded commands, by node, incarnation and sequence number.
    forwarded: BTreeSet<(NodeId, Incarnation, u64)>,
    auditor: Option<Box<dyn Auditor>>,
    /// The last slot that the auditor has seen.
    audited: Slot,
    /// The pending membership changes, each with the node that received the request.
    changes: BTreeMap<Token, NodeId>,
    memberships_seen: usize,
    promotions: Promotions,
}

/// The state shared by all clients.
struct Calls {
    are_enabled: bool,
    /// Clients are mostly idle until this time.
    lull_until: u64,
    /// One script per client and group, if the workload has scripts.
    scripts: Vec<Box<dyn Script>>,
    last_token: u64,
}

#[derive(Default)]
struct Leaderships {
    transfers: BTreeMap<Token, TransferRequest>,
    /// For each group, the node last seen holding a lease, and when.
    last_lease: BTreeMap<usize, (usize, u64)>,
}

/// The current period of faults.
#[derive(Default)]
struct Storm {
    epoch: u64,
    /// A storm either changes memberships (`true`) or destroys disks. Doing both could leave a group without
    /// a quorum.
    reconfigures: bool,
}

/// Whether a failure report includes an explanation.
#[derive(Clone, Copy, Debug)]
pub(super) enum Explain {
    Nothing,
    /// If the state machine is at fault, search for a minimal sequence of commands. This takes a while.
    Commands,
}

/// Data for the report and the trace.
struct Record {
    messages: u64,
    /// The group whose state machine gave a wrong result, and the slot at which it did.
    disputed: Option<(usize, Slot)>,
    hash: u64,
    trace: Option<fn(&str)>,
}

pub(super) struct Cluster<'a, W: Workload> {
    workload: &'a W,
    plan: Plan,
    random: Random,
    now: u64,
    queue: Queue,
    membership: Membership,
    nodes: Vec<Node<W::Machine>>,
    network: Network,
    groups: Vec<Group>,
    clients: Vec<Client>,
    calls: Calls,
    leaderships: Leaderships,
    storm: Storm,
    coverage: Coverage,
    record: Record,
}

const CLUSTER: ClusterId = ClusterId(0x7e57);
/// More events than any healthy run has.
const MAX_EVENTS: u64 = 3_000_000;
/// The inbox size at which messages to a paused node are dropped.
const MAX_INBOX: usize = 20_000;

/// Estimates how large the workload's commands get. Uses its own generator, so the run is not affected.
fn largest_sampled_command<W: Workload>(workload: &W) -> usize {
    let mut random = Random::new(0);
    (1..=32).map(|unique| workload.command(&mut random, unique).len()).max().unwrap_or(0)
}

impl<'a, W: Workload> Cluster<'a, W> {
    /// Runs one seed from start to end.
    pub(super) fn run(seed: u64, options: &Options, workload: &'a W, explain: Explain) -> Report {
        let mut cluster = Self::new(seed, options, workload);
        let failure = cluster.run_phases().err().map(|violation| {
            let violation = match explain {
                Explain::Commands => cluster.explain(violation),
                Explain::Nothing => violation,
            };
            Failure { seed, violation, at: Some(cluster.now) }
        });
        Report {
            hash: cluster.record.hash,
            failure,
            nodes: cluster.plan.nodes,
            groups: cluster.groups.len(),
            messages: cluster.record.messages,
            chosen: cluster.groups.iter().map(|group| group.oracle.chosen().0).sum(),
            answered: cluster.groups.iter().map(|group| group.history.answered()).sum(),
            virtual_micros: cluster.now,
            coverage: cluster.coverage,
        }
    }

    fn new(seed: u64, options: &Options, workload: &'a W) -> Self {
        let mut random = Random::new(seed);
        let mut plan = Plan::draw(&mut random, options);
        plan.fit_commands(largest_sampled_command(workload));
        let members = (1..=plan.nodes as u64).map(|id| Member::voter(NodeId(id), format!("{}", NodeId(id))));
        let membership = Membership::new(members);
        let nodes = plan
            .clock_rates
            .iter()
            .zip(1..)
            .map(|(rate, id)| {
                let joins = id > plan.nodes as u64;
                let clock_base = Self::clock_base(&mut random);
                Node::new(NodeId(id), plan.groups, clock_base, *rate, joins)
            })
            .collect();
        let groups = (0..plan.groups).map(|_| Group {
            oracle: Oracle::new(membership.clone()),
            history: History::default(),
            reported: Default::default(),
            forwarded: BTreeSet::new(),
            auditor: workload.auditor(),
            audited: Slot::ZERO,
            changes: BTreeMap::new(),
            memberships_seen: 1,
            promotions: Promotions::default(),
        });
        let calls = Calls {
            are_enabled: false,
            lull_until: 0,
            scripts: (0..plan.clients * plan.groups).map_while(|_| workload.script()).collect(),
            last_token: 0,
        };
        Self {
            workload,
            network: Network::new(plan.nodes + plan.spares),
            groups: groups.collect(),
            clients: vec![Client::default(); plan.clients],
            calls,
            leaderships: Leaderships::default(),
            storm: Storm::default(),
            plan,
            random,
            now: 0,
            queue: Queue::default(),
            membership,
            nodes,
            coverage: Coverage::default(),
            record: Record { messages: 0, disputed: None, hash: 0, trace: options.trace },
        }
    }

    /// Mixes a value into the fingerprint of the run.
    fn note(&mut self, what: u64) {
        self.record.hash = (self.record.hash.rotate_left(23) ^ what).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    const fn is_traced(&self) -> bool {
        self.record.trace.is_some()
    }

    fn trace(&self, line: impl FnOnce() -> String) {
        if let Some(print) = self.record.trace {
            print(&format!("{:>4}.{:06} {}", self.now / SECOND, self.now % SECOND, line()));
        }
    }

    fn after(&mut self, delay: u64, event: Event) {
        self.at(self.now + delay, event);
    }

    fn at(&mut self, at: u64, event: Event) {
        self.queue.push(at, event);
    }

    /// Processes the events of the next `duration` microseconds.
    fn run_for(&mut self, duration: u64) -> Result<(), Violation> {
        let end = self.now + duration;
        while let Some((at, event)) = self.queue.pop_until(end) {
            self.now = at;
            ensure!(
                self.queue.happened() < MAX_EVENTS,
                "events",
                "more than {MAX_EVENTS} events: probably a busy loop"
            );
            self.happen(event)?;
        }
        self.now = end;
        Ok(())
    }

    fn happen(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Deliver { to, from, group, message, storage, sent_under } => {
                self.deliver((from, to), group, (message, storage), sent_under);
            }
            Event::Round { node, incarnation } if self.is_current(node, incarnation) => {
                return self.round(node).or_else(|violation| self.halt_if_provoked(node, violation));
            }
            Event::Tick { node, incarnation, group, at } if self.is_current(node, incarnation) => {
                self.tick(node, group, at);
            }
            Event::Synced { node, incarnation } if self.is_current(node, incarnation) => {
                return self.synced(node);
            }
            Event::Loaded { node, incarnation, group, from, upto, max_bytes }
                if self.is_current(node, incarnation) =>
            {
                return self.loaded(node, group, (from, upto), max_bytes);
            }
            Event::Snapshot { node, incarnation, group, work } if self.is_current(node, incarnation) => {
                let outcome = self.snapshot_work(node, group, work);
                return outcome.or_else(|violation| self.halt_if_provoked(node, violation));
            }
            Event::Hint { node, group, input } => self.input(node, group, input),
            Event::Watch { node, incarnation } if self.is_current(node, incarnation) => self.watch(node),
            Event::Heard { to, from, beat } => self.heard(to, from, beat),
            Event::Client(client) => self.client_acts(client),
            Event::ClientTimeout(token) => self.client_times_out(token),
            Event::Fault => return self.next_fault(),
            Event::Promote { group, learner } => self.promote_early(group, learner),
            Event::Reconfigure { node, group } => self.ask_for_change(group, node),
            Event::StrikeNode { node, fault } => return self.strike(fault, node),
            Event::Strike { group } => return self.strike_leader(group),
            Event::Answer { node, incarnation, group, token, queried }
                if self.is_current(node, incarnation) =>
            {
                self.resume(node);
                return self.answer_by_lease(node, group, token, queried);
            }
            Event::Succeed { epoch, group, past } if epoch == self.storm.epoch && !self.network.calm => {
                self.isolate_successive_leaders(group, past);
            }
            Event::Undo { epoch, undo } if epoch == self.storm.epoch => return self.undo(undo),
            // The event belongs to an earlier incarnation or storm.
            _ => {}
        }
        Ok(())
    }

    fn is_current(&self, node: usize, incarnation: u64) -> bool {
        self.nodes[node].process.as_ref().is_some_and(|now| now.incarnation == incarnation)
    }

    fn deliver(
        &mut self,
        (from, to): (usize, usize),
        group: usize,
        (message, storage): (Message, StorageId),
        sent_under: Option<crate::Ballot>,
    ) {
        if self.network.is_cut(from, to) {
            self.coverage.record(Sometimes::Cut);
            return;
        }
        let highest = self.groups[group].oracle.highest_ballot();
        let late = sent_under.is_some_and(|ballot| highest > ballot);
        self.coverage.record_if(late, Sometimes::ReplayAcrossElection);
        let input = Input::Message { from: self.nodes[from].id, storage, message };
        self.input(to, group, input);
    }

    /// Puts an input into a node's inbox, if the node is running.
    fn input(&mut self, node: usize, group: usize, input: Input) {
        let paused = self.nodes[node].paused;
        let Some(process) = &mut self.nodes[node].process else {
            return;
        };
        let droppable = matches!(input, Input::Message { .. });
        if droppable && process.inbox.len() >= MAX_INBOX {
            return;
        }
        process.inbox.push_back((group, input));
        if !paused && !process.round_due {
            process.round_due = true;
            let incarnation = process.incarnation;
            let delay = self.random.below(100);
            self.after(delay, Event::Round { node, incarnation });
        }
    }

    fn tick(&mut self, node: usize, group: usize, at: u64) {
        if let Some(instance) = self.nodes[node].instance_mut(group)
            && instance.tick_at == Some(at)
        {
            instance.tick_at = None;
            self.input(node, group, Input::Tick);
        }
    }

    /// One event-loop iteration of a node: steps all queued inputs, then executes all outputs. The writes of
    /// all its groups are merged into one.
    fn round(&mut self, node: usize) -> Result<(), Violation> {
        if self.nodes[node].paused {
            return Ok(());
        }
        let now = self.nodes[node].clock(self.now);
        let Some(process) = &mut self.nodes[node].process else {
            return Ok(());
        };
        process.round_due = false;
        let inputs = core::mem::take(&mut process.inbox);
        let mut stepped = vec![None; self.groups.len()];
        for (group, input) in inputs {
            let ticked = matches!(input, Input::Tick);
            stepped[group] = Some(ticked || stepped[group] == Some(true));
            if let Input::Cancel { token } = &input {
                self.cancel_waiting_read(node, group, *token)?;
            }
            self.observe_input(node, group, &input);
            let Some(instance) = self.nodes[node].instance_mut(group) else {
                continue;
            };
            if let Some(durable) = instance.durable.take() {
                instance.replica.step(now, Input::Persisted(durable));
            }
            let waker = instance.replica.is_quiesced().then(|| waker(&input)).flatten();
            instance.replica.step(now, input);
            if let Some(waker) = waker
                && !instance.replica.is_quiesced()
            {
                self.coverage.record(waker);
            }
        }
        for (group, ticked) in stepped.into_iter().enumerate() {
            let (Some(ticked), Some(instance)) = (ticked, self.nodes[node].instance_mut(group)) else {
                continue;
            };
            let outputs: Vec<_> = core::iter::from_fn(|| instance.replica.poll()).collect();
            let undone = instance.replica.left_undone();
            ensure!(undone.is_none(), "contract", "n{} left work undone: {undone:?}", node + 1);
            for output in outputs {
                self.execute(node, group, output)?;
            }
            self.poll_snapshots(node, group)?;
            self.end_round(node, group, now, ticked)?;
        }
        self.sync(node);
        Ok(())
    }

    /// Checks the replica's status, and schedules its next tick.
    fn end_round(&mut self, node: usize, group: usize, now: Time, ticked: bool) -> Result<(), Violation> {
        let (id, lateness) = (self.nodes[node].id, self.plan.tick_lateness);
        let newest = self.nodes[node].files[group].covered();
        let (acceptor, altered) = (self.nodes[node].acceptor(), self.nodes[node].altered);
        let Some(instance) = self.nodes[node].instance_mut(group) else {
            return Ok(());
        };
        let status = instance.replica.status(now);
        if !altered {
            let oracle = &mut self.groups[group].oracle;
            oracle.status(id, &status, Some(&instance.status))?;
            oracle.snapshots(acceptor, &status, newest)?;
            oracle.hashed(id, status.checkpoint)?;
        }
        within_bounds(id, &status, &instance.status, &self.plan.config)?;
        let before = core::mem::replace(&mut instance.status, status);
        let (deadline, tick_at) = (instance.replica.deadline(), instance.tick_at);
        self.observe_status(node, group, &before);
        self.one_lease_at_a_time(node, group, &before)?;
        let Some(deadline) = deadline else { return Ok(()) };
        ensure!(
            !ticked || deadline > now,
            "deadline",
            "{id} was ticked at {now}, but still has the deadline {deadline}"
        );
        let at = self.nodes[node].when(deadline).max(self.now + 1) + self.random.below(lateness);
        if tick_at.is_none_or(|before| before > at) {
            let Some(process) = &mut self.nodes[node].process else {
                return Ok(());
            };
            process.instances[group].tick_at = Some(at);
            let incarnation = process.incarnation;
            let tick = Event::Tick { node, incarnation, group, at };
            self.at(at, tick);
        }
        Ok(())
    }

    /// The group's label in the trace; empty if there is only one group.
    fn tag(&self, group: usize) -> String {
        if self.groups.len() > 1 { format!(" g{}", group + 1) } else { String::new() }
    }

    /// The group that an operation belongs to.
    fn group_of(&self, token: Token) -> Option<usize> {
        self.groups.iter().position(|group| group.history.operation(token).is_some())
    }

    fn is_open(&self, token: Token) -> bool {
        self.groups.iter().any(|group| group.history.is_open(token))
    }

    fn operation(&self, token: Token) -> Option<&Operation> {
        self.groups.iter().find_map(|group| group.history.operation(token))
    }

    /// The outcome of an operation, unless it is pending.
    fn outcome(&self, token: Token) -> Option<Outcome> {
        let operation = self.operation(token)?;
        (operation.outcome != Outcome::Open).then_some(operation.outcome)
    }
}
