//! The state of the specification during a run, and the first step that it has not allowed.

use std::{collections::HashMap, format, string::String, sync::LazyLock, vec, vec::Vec};

use crate::{
    support::SmallMap,
    testing::sim::{
        oracle::{Acceptor, Check, Violation},
        spec::{
            PROTOCOL,
            eval::{Key, State, key},
            parse::parse,
            syntax::Specification,
        },
    },
    types::{Ballot, Entry, Membership, NodeId},
};

static SPECIFICATION: LazyLock<Specification> = LazyLock::new(|| parse(PROTOCOL));

/// An enum whose variants stand for names in the specification.
macro_rules! names {
    ($enum:ident, $find:ident: $($variant:ident = $name:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum $enum { $($variant),* }

        impl $enum {
            fn index(self) -> usize {
                static INDEXES: LazyLock<Vec<usize>> = LazyLock::new(|| vec![$(SPECIFICATION.$find($name)),*]);
                INDEXES[self as usize]
            }
        }
    };
}

names! {
    Action, action:
    Promise = "promise", Report = "report", Support = "support", Propose = "propose", Vote = "vote",
    Acknowledge = "acknowledge", Choose = "choose", Commit = "commit", SaveSnapshot = "save_snapshot", Trim = "trim",
    Damage = "damage", ReplaceDisk = "replace_disk", Remove = "remove", Fence = "fence", BeginRead = "begin_read",
    Confirm = "confirm", AnswerRead = "answer_read", Grant = "grant", HoldLease = "hold_lease",
    Tick = "tick", Restart = "restart", GiveUpLease = "give_up_lease", Release = "release", Campaign = "campaign",
    Lead = "lead", LeaderLearns = "leader_learns", LeaderRecalls = "leader_recalls", Repair = "repair",
    LearnFromLeader = "learn_from_leader", LearnFromPeer = "learn_from_peer",
}

names! {
    Table, table:
    Voter = "voter", Admitted = "admitted", Succeeds = "succeeds", Disk = "disk", Promised = "promised",
    Record = "record", Damaged = "damaged", Last = "last", Committed = "committed", Trimmed = "trimmed",
    EmptyAfter = "empty_after", HasReported = "has_reported", Reported = "reported", Supports = "supports",
    Acknowledged = "acknowledged", BoundSince = "bound_since", Value = "value", Basis = "basis", Lease = "lease",
    Top = "top", Epoch = "epoch", LastRead = "last_read", Floor = "floor", Index = "index", Learned = "learned",
    Now = "now", Elapsed = "elapsed", LeaseSince = "lease_since",
}

names! { Sort, sort: Node = "Node", Ballot = "Ballot", }

/// A table, a key and a value.
type Assignment = (usize, Key, u64);

pub(super) const NODE_BITS: u32 = 16;

/// Keeps the order of ballots, given the small node ids and rounds of a simulation.
pub(super) const fn number(ballot: Ballot) -> u64 {
    ballot.round << NODE_BITS | ballot.node.0
}

pub(super) const fn ballot_of(number: u64) -> Ballot {
    Ballot { round: number >> NODE_BITS, node: NodeId(number % (1 << NODE_BITS)) }
}

/// How often each action of the specification has occurred.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StepCounts(Vec<u64>);

impl Default for StepCounts {
    fn default() -> Self {
        Self(vec![0; SPECIFICATION.actions.len()])
    }
}

impl StepCounts {
    pub(crate) fn add(&mut self, other: &Self) {
        self.0.iter_mut().zip(&other.0).for_each(|(count, more)| *count += more);
    }

    pub(crate) fn by_name(&self) -> impl Iterator<Item = (&'static str, u64)> {
        SPECIFICATION.actions.iter().map(|action| action.name).zip(self.0.iter().copied())
    }
}

#[derive(Debug)]
struct Sparse {
    /// The cells that are not zero. The default hasher would take most of a run's time.
    tables: Vec<HashMap<Key, u64, foldhash::fast::FixedState>>,
    /// By sort. Conditions quantify only over voters, and over ballots that have had a grant.
    elements: Vec<Vec<u64>>,
}

impl Sparse {
    fn include(&mut self, sort: Sort, element: u64) {
        let elements = &mut self.elements[sort.index()];
        if let Err(at) = elements.binary_search(&element) {
            elements.insert(at, element);
        }
    }
}

impl State for Sparse {
    fn get(&self, table: usize, key: &Key) -> u64 {
        self.tables[table].get(key).copied().unwrap_or(0)
    }

    fn set(&mut self, table: usize, key: &Key, value: u64) {
        if value == 0 {
            self.tables[table].remove(key);
        } else {
            self.tables[table].insert(*key, value);
        }
    }

    fn clear(&mut self, table: usize, first: u64) {
        self.tables[table].retain(|cell, _| cell[0] != first);
    }

    fn elements(&self, sort: usize) -> &[u64] {
        &self.elements[sort]
    }
}

#[derive(Debug)]
pub(super) struct Behavior {
    state: Sparse,
    pub(super) steps: StepCounts,
    violation: Option<String>,
    last_entry: u64,
    memberships: SmallMap<u64, Membership>,
    /// The number of each disk among those of its node.
    disks: SmallMap<Acceptor, u64>,
    /// The cells of each disk that has been replaced, by node and disk.
    unmounted: SmallMap<(u64, u64), Vec<Assignment>>,
}

/// Steps.
impl Behavior {
    pub(super) fn new(first: Membership) -> Self {
        let mut behavior = Self {
            state: Sparse {
                tables: vec![HashMap::default(); SPECIFICATION.tables.len()],
                elements: vec![Vec::new(); SPECIFICATION.sorts.len()],
            },
            steps: StepCounts::default(),
            violation: None,
            last_entry: 0,
            memberships: SmallMap::from([(0, first)]),
            disks: SmallMap::new(),
            unmounted: SmallMap::new(),
        };
        behavior.define_memberships();
        behavior
    }

    pub(super) fn get(&self, table: Table, arguments: &[u64]) -> u64 {
        self.state.get(table.index(), &key(arguments))
    }

    pub(super) fn has(&self, table: Table, arguments: &[u64]) -> bool {
        self.get(table, arguments) != 0
    }

    /// The cells that are not zero, in no particular order.
    pub(super) fn keys(&self, table: Table) -> Vec<Key> {
        self.state.tables[table.index()].keys().copied().collect()
    }

    fn objection(&self, action: Action, arguments: &[u64]) -> Option<usize> {
        SPECIFICATION.objection(&self.state, action.index(), arguments)
    }

    fn apply(&mut self, action: Action, arguments: &[u64]) {
        self.steps.0[action.index()] += 1;
        SPECIFICATION.apply(&mut self.state, action.index(), arguments);
    }

    /// Takes a step if it is allowed, and returns whether it is.
    pub(super) fn attempt(&mut self, action: Action, arguments: &[u64]) -> bool {
        let is_allowed = self.objection(action, arguments).is_none();
        if is_allowed {
            self.apply(action, arguments);
        }
        is_allowed
    }

    /// Records a violation and returns false, unless a step is allowed.
    pub(super) fn require(&mut self, action: Action, arguments: &[u64]) -> bool {
        let Some(condition) = self.objection(action, arguments) else { return true };
        self.violation.get_or_insert_with(|| describe(action, arguments, condition));
        false
    }

    /// Takes a step or records a violation. Returns whether the step is allowed.
    pub(super) fn take(&mut self, action: Action, arguments: &[u64]) -> bool {
        self.attempt(action, arguments) || self.require(action, arguments)
    }

    /// Like [`Self::take`], but has the effects in any case. A run ignores the violations of a node whose disk it has
    /// altered, and the other nodes believe what that node states.
    pub(super) fn force(&mut self, action: Action, arguments: &[u64]) {
        self.require(action, arguments);
        self.apply(action, arguments);
    }

    /// Forces the first candidate that is allowed, or else the one that satisfies the most conditions.
    pub(super) fn force_any<const N: usize>(
        &mut self,
        action: Action,
        candidates: impl Iterator<Item = [u64; N]>,
    ) {
        let mut best = None;
        for arguments in candidates {
            let Some(condition) = self.objection(action, &arguments) else {
                return self.apply(action, &arguments);
            };
            best = best.max(Some((condition, arguments)));
        }
        self.force(action, &best.map_or([0; N], |(_, arguments)| arguments));
    }

    pub(super) fn grant(&mut self, node: u64, ballot: u64) {
        self.state.include(Sort::Ballot, ballot);
        self.force(Action::Grant, &[node, ballot]);
    }

    /// The first violation since the last call.
    pub(super) fn verdict(&mut self, node: NodeId) -> Check {
        let Some(step) = self.violation.take() else { return Ok(()) };
        Err(Violation::new("specification", format!("at node {node}, {step}")))
    }
}

/// Constants, which a run reveals gradually.
impl Behavior {
    /// Returns a number that no other entry has.
    pub(super) fn define_entry(&mut self, entry: &Entry) -> u64 {
        self.last_entry += 1;
        if let Some(membership) = Membership::from_entry(entry) {
            self.memberships.insert(self.last_entry, membership);
            self.define_memberships();
        }
        self.last_entry
    }

    /// A member without a recorded disk counts with its current one. If that changes, the run has left assumption 3.
    fn define_memberships(&mut self) {
        for (&entry, membership) in &self.memberships {
            for member in membership.voting() {
                let disk = match member.storage {
                    Some(storage) => self.disks.get(&(member.node, storage)).copied().unwrap_or(u64::MAX),
                    None => self.get(Table::Disk, &[member.node.0]),
                };
                self.state.include(Sort::Node, member.node.0);
                self.state.set(Table::Voter.index(), &key(&[entry, member.node.0]), 1);
                self.state.set(Table::Admitted.index(), &key(&[entry, member.node.0]), disk);
            }
            for (&earlier, _) in
                self.memberships.iter().filter(|(_, it)| it.version + 1 == membership.version)
            {
                self.state.set(Table::Succeeds.index(), &key(&[entry, earlier]), 1);
            }
        }
    }

    /// Makes this the node's disk. If the node has had it before, the run leaves the specification, in which no disk
    /// returns.
    pub(super) fn mount(&mut self, acceptor: Acceptor) {
        let node = acceptor.0.0;
        let known = self.disks.keys().filter(|(owner, _)| *owner == acceptor.0).count() as u64;
        let new = *self.disks.entry(acceptor).or_insert(known);
        let old = self.get(Table::Disk, &[node]);
        if new != old {
            let cells =
                SPECIFICATION.actions[Action::ReplaceDisk.index()].effects.iter().flat_map(|effect| {
                    let own = self.state.tables[effect.table].iter().filter(|(cell, _)| cell[0] == node);
                    own.map(|(cell, value)| (effect.table, *cell, *value))
                });
            self.unmounted.insert((node, old), cells.collect());
            self.apply(Action::ReplaceDisk, &[node, new]);
            for (table, key, value) in self.unmounted.remove(&(node, new)).unwrap_or_default() {
                self.state.set(table, &key, value);
            }
        }
        self.define_memberships();
    }
}

fn describe(action: Action, arguments: &[u64], condition: usize) -> String {
    let action = &SPECIFICATION.actions[action.index()];
    let arguments = action.parameters.iter().zip(arguments).map(|(parameter, value)| {
        let letter = char::from(parameter.letter);
        if parameter.sort == Sort::Ballot.index() {
            format!("{letter} = {}", ballot_of(*value))
        } else {
            format!("{letter} = {value}")
        }
    });
    let arguments = arguments.collect::<Vec<_>>().join(", ");
    format!("`{}({arguments})` violates \"{}\"", action.name, action.conditions[condition].name)
}
