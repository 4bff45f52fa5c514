//! A whole cluster in one thread: nodes, clients, a network, and virtual time.

mod alteration;
mod apply;
mod calm;
mod clients;
mod damage;
mod drive;
mod leadership;
mod nemesis;
mod node;
mod observe;
mod reconfigure;
mod snapshots;
mod story;

use std::{
    boxed::Box,
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    vec,
    vec::Vec,
};

use self::{clients::Client, leadership::Asked, node::Node, observe::waker};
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

/// One group, seen from above all its replicas.
struct Group {
    oracle: Oracle,
    history: History,
    /// What the promises to the latest candidate have reported: for each slot the first ballot.
    reported: (crate::Ballot, BTreeMap<Slot, crate::Ballot>),
    /// Commands that have been forwarded: node, life, sequence number.
    forwarded: BTreeSet<(NodeId, Incarnation, u64)>,
    auditor: Option<Box<dyn Auditor>>,
    /// The last slot that the auditor has seen.
    audited: Slot,
    /// Requests for other memberships that have not ended, each with the node that was asked.
    changes: BTreeMap<Token, NodeId>,
    memberships_seen: usize,
}

/// What clients ask for.
struct Calls {
    are_made: bool,
    /// Clients ask for little until then.
    lull_until: u64,
    /// Of each client one for each group, if the workload has them.
    scripts: Vec<Box<dyn Script>>,
    last_token: u64,
}

/// Who leads, or shall.
#[derive(Default)]
struct Leaderships {
    transfers: BTreeMap<Token, Asked>,
    /// Who was last seen to hold a lease in each group, and when.
    last_lease: BTreeMap<usize, (usize, u64)>,
}

/// The faults of a while.
#[derive(Default)]
struct Storm {
    epoch: u64,
    /// Whether this storm changes memberships; else it may take disks away. Both at once could leave no quorum.
    reconfigures: bool,
}

/// What a report says of a failure beside what is wrong.
#[derive(Clone, Copy, Debug)]
pub(super) enum Explain {
    Nothing,
    /// The fewest commands that led to it, if a machine is to blame; to find them takes a while.
    Story,
}

/// What is told of the run.
struct Record {
    messages: u64,
    /// The group with a machine that said something wrong, and up to which slot it had applied the log.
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
/// How many inputs a paused node's inbox holds before the network drops what comes in.
const MAX_INBOX: usize = 20_000;

/// Estimates how large the workload's commands get. Uses its own generator, so the run is not affected.
fn largest_sampled_command<W: Workload>(workload: &W) -> usize {
    let mut random = Random::new(0);
    (1..=32).map(|unique| workload.command(&mut random, unique).len()).max().unwrap_or(0)
}

impl<'a, W: Workload> Cluster<'a, W> {
    /// The whole life of a cluster.
    pub(super) fn run(seed: u64, options: &Options, workload: &'a W, explain: Explain) -> Report {
        let mut cluster = Self::new(seed, options, workload);
        let failure = cluster.live().err().map(|violation| {
            let violation = match explain {
                Explain::Story => cluster.explain(violation),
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
        });
        let calls = Calls {
            are_made: false,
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

    /// Mixes something that happened into the fingerprint of the run.
    fn note(&mut self, what: u64) {
        self.record.hash = (self.record.hash.rotate_left(23) ^ what).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    const fn is_traced(&self) -> bool {
        self.record.trace.is_some()
    }

    fn say(&self, line: impl FnOnce() -> String) {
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

    /// Lives through a stretch of time.
    fn run_for(&mut self, duration: u64) -> Result<(), Violation> {
        let end = self.now + duration;
        while let Some((at, event)) = self.queue.pop_until(end) {
            self.now = at;
            ensure!(
                self.queue.happened() < MAX_EVENTS,
                "events",
                "more than {MAX_EVENTS} events: something spins"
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
            Event::Round { node, life } if self.lives(node, life) => {
                return self.round(node).or_else(|violation| self.halt_if_provoked(node, violation));
            }
            Event::Tick { node, life, group, at } if self.lives(node, life) => self.tick(node, group, at),
            Event::Synced { node, life } if self.lives(node, life) => return self.synced(node),
            Event::Loaded { node, life, group, from, upto, max_bytes } if self.lives(node, life) => {
                return self.loaded(node, group, (from, upto), max_bytes);
            }
            Event::Snapshot { node, life, group, work } if self.lives(node, life) => {
                let outcome = self.snapshot_work(node, group, work);
                return outcome.or_else(|violation| self.halt_if_provoked(node, violation));
            }
            Event::Hint { node, group, input } => self.input(node, group, input),
            Event::Watch { node, life } if self.lives(node, life) => self.watch(node),
            Event::Heard { to, from, beat } => self.heard(to, from, beat),
            Event::Client(client) => self.client_acts(client),
            Event::Impatient(token) => self.client_gives_up(token),
            Event::Fault => return self.next_fault(),
            Event::Reconfigure { node, group } => self.ask_for_change(group, node),
            Event::StrikeNode { node, fault } => return self.strike(fault, node),
            Event::Strike { group } => return self.strike_leader(group),
            Event::Answer { node, life, group, token, queried } if self.lives(node, life) => {
                self.resume(node);
                return self.answer_by_lease(node, group, token, queried);
            }
            Event::Succeed { epoch, group, past } if epoch == self.storm.epoch && !self.network.calm => {
                self.succeed(group, past);
            }
            Event::Undo { epoch, undo } if epoch == self.storm.epoch => return self.undo(undo),
            // Events of an earlier life or epoch.
            _ => {}
        }
        Ok(())
    }

    fn lives(&self, node: usize, life: u64) -> bool {
        self.nodes[node].life.as_ref().is_some_and(|now| now.number == life)
    }

    fn deliver(
        &mut self,
        (from, to): (usize, usize),
        group: usize,
        (message, storage): (Message, StorageId),
        sent_under: Option<crate::Ballot>,
    ) {
        if self.network.is_cut(from, to) {
            self.coverage.meet(Sometimes::Cut);
            return;
        }
        let highest = self.groups[group].oracle.highest_ballot();
        let late = sent_under.is_some_and(|ballot| highest > ballot);
        self.coverage.meet_if(late, Sometimes::ReplayAcrossElection);
        let input = Input::Message { from: self.nodes[from].id, storage, message };
        self.input(to, group, input);
    }

    /// Puts an input into a node's inbox, if it is alive.
    fn input(&mut self, node: usize, group: usize, input: Input) {
        let paused = self.nodes[node].paused;
        let Some(life) = &mut self.nodes[node].life else {
            return;
        };
        let droppable = matches!(input, Input::Message { .. });
        if droppable && life.inbox.len() >= MAX_INBOX {
            return;
        }
        life.inbox.push_back((group, input));
        if !paused && !life.round_due {
            life.round_due = true;
            let life = life.number;
            let delay = self.random.below(100);
            self.after(delay, Event::Round { node, life });
        }
    }

    fn tick(&mut self, node: usize, group: usize, at: u64) {
        if let Some(seat) = self.nodes[node].seat_mut(group)
            && seat.tick_at == Some(at)
        {
            seat.tick_at = None;
            self.input(node, group, Input::Tick);
        }
    }

    /// One round of a node: steps all that waits, then does all that comes out. What its groups write is one write.
    fn round(&mut self, node: usize) -> Result<(), Violation> {
        if self.nodes[node].paused {
            return Ok(());
        }
        let now = self.nodes[node].clock(self.now);
        let Some(life) = &mut self.nodes[node].life else {
            return Ok(());
        };
        life.round_due = false;
        let inputs = core::mem::take(&mut life.inbox);
        let mut stepped = vec![None; self.groups.len()];
        for (group, input) in inputs {
            let ticked = matches!(input, Input::Tick);
            stepped[group] = Some(ticked || stepped[group] == Some(true));
            if let Input::Cancel { token } = &input {
                self.give_up_parked(node, group, *token)?;
            }
            self.observe_input(node, group, &input);
            let Some(seat) = self.nodes[node].seat_mut(group) else {
                continue;
            };
            if let Some(durable) = seat.durable.take() {
                seat.replica.step(now, Input::Persisted(durable));
            }
            let waker = seat.replica.is_resting().then(|| waker(&input)).flatten();
            seat.replica.step(now, input);
            if let Some(waker) = waker
                && !seat.replica.is_resting()
            {
                self.coverage.meet(waker);
            }
        }
        for (group, ticked) in stepped.into_iter().enumerate() {
            let (Some(ticked), Some(seat)) = (ticked, self.nodes[node].seat_mut(group)) else {
                continue;
            };
            let outputs: Vec<_> = core::iter::from_fn(|| seat.replica.poll()).collect();
            let undone = seat.replica.left_undone();
            ensure!(undone.is_none(), "contract", "n{} has left undone {undone:?}", node + 1);
            for output in outputs {
                self.carry_out(node, group, output)?;
            }
            self.end_round(node, group, now, ticked)?;
        }
        self.sync(node);
        Ok(())
    }

    /// Checks what the replica says of itself, and arranges its next tick.
    fn end_round(&mut self, node: usize, group: usize, now: Time, ticked: bool) -> Result<(), Violation> {
        let (id, lateness) = (self.nodes[node].id, self.plan.tick_lateness);
        let newest = self.nodes[node].files[group].newest();
        let (acceptor, altered) = (self.nodes[node].acceptor(), self.nodes[node].altered);
        let Some(life) = self.nodes[node].seat_mut(group) else {
            return Ok(());
        };
        let status = life.replica.status(now);
        if !altered {
            let oracle = &mut self.groups[group].oracle;
            oracle.status(id, &status, Some(&life.status))?;
            oracle.snapshots(acceptor, &status, newest)?;
            oracle.hashed(id, status.checkpoint)?;
        }
        within_bounds(id, &status, &life.status, &self.plan.config)?;
        let before = core::mem::replace(&mut life.status, status);
        let (deadline, tick_at) = (life.replica.deadline(), life.tick_at);
        self.observe_status(node, group, &before);
        self.one_lease_at_a_time(node, group, &before)?;
        let Some(deadline) = deadline else { return Ok(()) };
        ensure!(
            !ticked || deadline > now,
            "deadline",
            "{id} wants another tick at {deadline}, although it is {now} and was just ticked"
        );
        let at = self.nodes[node].when(deadline).max(self.now + 1) + self.random.below(lateness);
        if tick_at.is_none_or(|before| before > at) {
            let Some(life) = &mut self.nodes[node].life else {
                return Ok(());
            };
            life.seats[group].tick_at = Some(at);
            let life = life.number;
            let tick = Event::Tick { node, life, group, at };
            self.at(at, tick);
        }
        Ok(())
    }

    /// Which group a line of the trace is about, if there are several.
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

    /// How an operation has ended, if it has.
    fn outcome(&self, token: Token) -> Option<Outcome> {
        let operation = self.operation(token)?;
        (operation.outcome != Outcome::Open).then_some(operation.outcome)
    }
}
