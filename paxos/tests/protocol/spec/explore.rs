//! Enumerates the states of a small instance, with the evaluator that also checks the simulator's runs.

use stateright::{Checker, Model, Property};

use super::{
    language::{
        PROTOCOL,
        eval::{Bindings, Key, State, key},
        syntax::{Claim, Expression, Specification},
    },
    specification,
};

/// These actions only state facts, which forbid no other step. Each is taken once, as early as possible.
const EAGER: [&str; 4] = ["report", "support", "acknowledge", "learn_from_leader"];

#[derive(Clone, Copy)]
pub(super) struct Instance {
    /// Entry `i` is the `i`th membership: its voters with their disks. The later entries are commands, one per ballot.
    pub(super) memberships: &'static [&'static [(u64, u64)]],
    pub(super) ballots: u64,
    pub(super) slots: u64,
    /// Whether the instance includes an action with these arguments.
    pub(super) includes: fn(&str, &[u64]) -> bool,
    /// A formula that some state must satisfy.
    pub(super) goal: &'static str,
}

impl Instance {
    /// Checks the safety properties in every state. The lemmas too, which tests the evaluator against the proof.
    pub(super) fn check(self) {
        let specification = specification(&format!("{PROTOCOL} safety goal: {}\n", self.goal));
        let checker = Explorer::new(self, specification).checker().spawn_dfs().join();
        if let Some(path) = checker.discovery("claims") {
            let claim = checker.model().violated(path.last_state());
            panic!("{claim:?} is violated after {:?}", checker.model().names(path.into_actions()));
        }
        assert!(checker.discovery("goal").is_some(), "unreachable: {}", self.goal);
        println!("{} states", checker.unique_state_count());
    }

    /// The shortest run of an altered protocol that violates `property`, without its eager steps.
    pub(super) fn counterexample(self, protocol: &str, property: &str) -> Vec<String> {
        let mut specification = specification(protocol);
        specification.claims.retain(|claim| claim.name == property);
        let checker = Explorer::new(self, specification).checker().spawn_bfs().join();
        checker.model().names(checker.discovery("claims").expect("a counterexample").into_actions())
    }

    fn elements(&self, sort: &str) -> Vec<u64> {
        let voters = self.memberships.iter().copied().flatten();
        let last = match sort {
            "Node" => voters.map(|(node, _)| *node).max().unwrap(),
            "Disk" => voters.map(|(_, disk)| *disk).max().unwrap(),
            "Ballot" => self.ballots,
            "Slot" => self.slots,
            "Entry" => self.memberships.len() as u64 - 1 + self.ballots,
            _ => 1,
        };
        (0..=last).collect()
    }
}

struct Step {
    action: usize,
    arguments: Vec<u64>,
}

struct Explorer {
    instance: Instance,
    specification: Specification,
    goal: Option<Claim>,
    /// By sort.
    elements: Vec<Vec<u64>>,
    /// For each table, the position of its first cell, and the stride of each argument.
    layout: Vec<(usize, Key)>,
    cells: usize,
    steps: Vec<Step>,
    eager: Vec<Step>,
}

struct Dense<'a> {
    explorer: &'a Explorer,
    cells: Vec<u8>,
}

impl Dense<'_> {
    fn position(&self, table: usize, key: &Key) -> usize {
        let (first, stride) = &self.explorer.layout[table];
        first + (key[0] * stride[0] + key[1] * stride[1] + key[2] * stride[2] + key[3] * stride[3]) as usize
    }

    fn allows(&self, step: &Step) -> bool {
        self.explorer.specification.objection(self, step.action, &step.arguments).is_none()
    }

    fn take(&mut self, step: &Step) {
        self.explorer.specification.apply(self, step.action, &step.arguments);
    }
}

impl State for Dense<'_> {
    fn get(&self, table: usize, key: &Key) -> u64 {
        self.cells[self.position(table, key)].into()
    }

    fn set(&mut self, table: usize, key: &Key, value: u64) {
        let at = self.position(table, key);
        self.cells[at] = value as u8;
    }

    fn clear(&mut self, table: usize, first: u64) {
        let row = self.position(table, &key(&[first]))..self.position(table, &key(&[first + 1]));
        self.cells[row].fill(0);
    }

    fn elements(&self, sort: usize) -> &[u64] {
        &self.explorer.elements[sort]
    }
}

impl Explorer {
    fn new(instance: Instance, mut specification: Specification) -> Self {
        let goal = specification.claims.extract_if(.., |claim| claim.name == "goal").next();
        let elements: Vec<_> = specification.sorts.iter().map(|sort| instance.elements(sort)).collect();
        let mut layout = Vec::new();
        let mut cells = 0;
        for table in &specification.tables {
            let size =
                |from| table.keys.iter().skip(from).map(|sort| elements[*sort].len()).product::<usize>();
            layout.push((cells, std::array::from_fn(|at| size(at + 1) as u64)));
            cells += size(0);
        }
        let mut steps = Vec::new();
        let mut eager = Vec::new();
        for (index, action) in specification.actions.iter_mut().enumerate() {
            let all = action.parameters.iter().fold(vec![vec![]], |lists: Vec<Vec<u64>>, parameter| {
                let values = &elements[parameter.sort];
                lists
                    .iter()
                    .flat_map(|list| values.iter().map(move |it| [&list[..], &[*it]].concat()))
                    .collect()
            });
            let all = all.into_iter().map(|arguments| Step { action: index, arguments });
            if EAGER.contains(&action.name) {
                let fact = Expression::Lookup(action.effects[0].table, action.effects[0].keys.clone());
                action
                    .conditions
                    .insert(0, Claim { name: "the fact is new", formula: Expression::Not(fact.into()) });
                eager.extend(all);
            } else {
                steps.extend(all.filter(|step| (instance.includes)(action.name, &step.arguments)));
            }
        }
        Self { instance, specification, goal, elements, layout, cells, steps, eager }
    }

    fn open(&self, cells: &[u8]) -> Dense<'_> {
        Dense { explorer: self, cells: cells.to_vec() }
    }

    fn holds(&self, cells: &[u8], claim: &Claim) -> bool {
        Bindings::default().holds(&self.open(cells), &claim.formula)
    }

    fn violated(&self, cells: &[u8]) -> Option<&'static str> {
        self.specification.claims.iter().find(|claim| !self.holds(cells, claim)).map(|claim| claim.name)
    }

    fn names(&self, path: Vec<usize>) -> Vec<String> {
        let steps = path.into_iter().map(|step| &self.steps[step]);
        steps
            .map(|step| format!("{}{:?}", self.specification.actions[step.action].name, step.arguments))
            .collect()
    }
}

impl Model for Explorer {
    type State = Vec<u8>;
    type Action = usize;

    fn init_states(&self) -> Vec<Vec<u8>> {
        let mut state = self.open(&vec![0; self.cells]);
        let [voter, admitted, succeeds] =
            ["voter", "admitted", "succeeds"].map(|it| self.specification.table(it));
        for (entry, voters) in (0_u64..).zip(self.instance.memberships) {
            for (node, disk) in *voters {
                state.set(voter, &key(&[entry, *node]), 1);
                state.set(admitted, &key(&[entry, *node]), *disk);
            }
            if let Some(previous) = entry.checked_sub(1) {
                state.set(succeeds, &key(&[entry, previous]), 1);
            }
        }
        vec![state.cells]
    }

    fn actions(&self, cells: &Vec<u8>, actions: &mut Vec<usize>) {
        let state = self.open(cells);
        actions.extend((0..self.steps.len()).filter(|step| state.allows(&self.steps[*step])));
    }

    fn next_state(&self, cells: &Vec<u8>, step: usize) -> Option<Vec<u8>> {
        let step = &self.steps[step];
        let mut state = self.open(cells);
        state.take(step);
        if state.cells == *cells {
            return None;
        }
        // Apart from time, only the steps of a node or ballot enable its eager ones. It is the first argument of both.
        let is_tick = self.specification.actions[step.action].name == "tick";
        for eager in self.eager.iter().filter(|eager| is_tick || eager.arguments[0] == step.arguments[0]) {
            if state.allows(eager) {
                state.take(eager);
            }
        }
        Some(state.cells)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always("claims", |model, cells| model.violated(cells).is_none()),
            Property::<Self>::sometimes("goal", |model, cells| {
                model.goal.iter().all(|it| model.holds(cells, it))
            }),
        ]
    }
}
