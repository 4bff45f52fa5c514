//! Has Z3 check that the safety properties and the lemmas are inductive, and that every condition is needed for that.

use std::{
    collections::BTreeMap,
    io::Write,
    process::{Command, Stdio},
};

use super::{
    language::{PROTOCOL, syntax::Action},
    smt::{AFTER, BEFORE, Scope, Translator},
    specification,
};

/// The solver's limit in its own units, which do not depend on the machine.
const EFFORT: u64 = 1_000_000;

fn solve(query: &str, options: &[&str]) -> String {
    let mut command = Command::new("z3");
    command.arg("-in").args(options).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut solver = command.spawn().expect("z3 is installed; `.ci/helpers/tools z3` does that");
    write!(solver.stdin.take().unwrap(), "{query}(check-sat)").unwrap();
    let answer = String::from_utf8(solver.wait_with_output().unwrap().stdout).unwrap();
    assert!(["sat", "unsat", "unknown"].contains(&answer.trim()), "{answer}");
    answer.trim().into()
}

/// Whether the solver refutes one of the queries. Its time varies widely with its seed, so it gets many tries.
fn refutes_any(queries: &[String]) -> bool {
    (0..12).any(|seed| {
        let limit = format!("rlimit={}", EFFORT << (seed / 3));
        let strategy = format!("smt.ematching={}", seed % 3 != 2);
        queries
            .iter()
            .any(|query| solve(query, &[&limit, &strategy, &format!("smt.random_seed={seed}")]) == "unsat")
    })
}

fn whole_invariant(translator: &Translator<'_>, state: &str) -> String {
    let claims: Vec<_> =
        translator.0.claims.iter().map(|claim| translator.formula(&claim.formula, state)).collect();
    format!("(and {})", claims.join(" "))
}

/// The claims that have hints for this action, in order, each with its premises.
fn hints(action: &str) -> Vec<(&'static str, Vec<&'static str>)> {
    let (_, hints) = include_str!("../../../spec/hints").split_once("\n\n").unwrap();
    let parsed = hints.split(';').filter_map(|hint| {
        let (claim, premises) = hint.trim().strip_prefix(action)?.strip_prefix(' ')?.split_once(':')?;
        Some((claim, premises.split_whitespace().collect()))
    });
    parsed.collect()
}

/// The formulas that may be assumed, by name. A failed claim gets in too, so that one run reports all failures.
#[derive(Clone)]
struct Known(BTreeMap<String, String>);

impl Known {
    /// Proves `goal` in `context` from one of the sets of premises.
    fn prove(&mut self, context: &str, name: String, goal: String, premises: &[&[&str]]) -> bool {
        let assume = |premise: &&str| {
            let formula =
                self.0.get(*premise).unwrap_or_else(|| panic!("`{premise}` is not proved before `{name}`"));
            format!("(assert {formula})")
        };
        let query = |set: &&[&str]| {
            format!("{context}{}(assert (not {goal}))", set.iter().map(assume).collect::<String>())
        };
        let is_proved = refutes_any(&premises.iter().map(query).collect::<Vec<_>>());
        self.0.insert(name, goal);
        is_proved
    }
}

#[test]
#[ignore = ".ci/full proof"]
fn the_invariant_is_inductive_for_any_number_of_nodes_ballots_and_slots() {
    let specification = specification(PROTOCOL);
    let translator = Translator(&specification, Scope::Unbounded);
    let formula = |name: &str, state| {
        let claim = specification.claims.iter().find(|claim| claim.name == name).expect(name);
        translator.formula(&claim.formula, state)
    };
    let corollaries = hints("corollary");
    let mut all: Vec<&str> = specification.claims.iter().map(|claim| claim.name).collect();
    all.retain(|name| corollaries.iter().all(|(claim, _)| claim != name));
    let initial = translator.step(None);
    assert!(refutes_any(&[format!("{initial}(assert (not {}))", whole_invariant(&translator, AFTER))]));

    let mut open = Vec::new();
    let mut before = Known(all.iter().map(|name| ((*name).into(), formula(name, BEFORE))).collect());
    for (name, premises) in corollaries {
        if !before.prove(&initial, name.into(), formula(name, BEFORE), &[&premises]) {
            open.push(name.into());
        }
    }
    for action in &specification.actions {
        let step = translator.step(Some(action));
        let hinted = hints(action.name);
        let plain = all.iter().filter(|name| hinted.iter().all(|(claim, _)| claim != *name));
        let mut known = before.clone();
        for (name, mut premises) in plain.map(|name| (*name, all.clone())).chain(hinted.clone()) {
            premises.push(name);
            if !known.prove(&step, format!("{name}'"), formula(name, AFTER), &[&[name], &premises]) {
                open.push(format!("{} {name}", action.name));
            }
        }
    }
    assert!(open.is_empty(), "not proved, so either false or in need of a hint: {open:#?}");
}

/// Contradictory axioms or conditions would prove anything.
#[test]
#[ignore = ".ci/full proof"]
fn the_axioms_have_a_model_in_which_each_action_can_occur() {
    let specification = specification(PROTOCOL);
    assert_eq!(solve(&Translator::violation_of_axioms(&specification), &[]), "unsat");
    let translator = Translator(&specification, Scope::Small);
    let invariant = whole_invariant(&translator, BEFORE);
    for action in &specification.actions {
        let query = format!("{}(assert {invariant})", translator.step(Some(action)));
        assert_eq!(solve(&query, &[]), "sat", "{}", action.name);
    }
}

#[test]
#[ignore = ".ci/full proof"]
fn without_any_one_condition_a_step_violates_the_invariant() {
    let specification = specification(PROTOCOL);
    let translator = Translator(&specification, Scope::Small);
    let [before, after] = [BEFORE, AFTER].map(|state| whole_invariant(&translator, state));
    let violation = |action: &Action| {
        solve(&format!("{}(assert {before})(assert (not {after}))", translator.step(Some(action))), &[])
    };
    let mut needless = Vec::new();
    for action in &specification.actions {
        assert_eq!(violation(action), "unsat", "{}", action.name);
        for at in 0..action.conditions.len() {
            let mut weaker = action.clone();
            let condition = weaker.conditions.remove(at);
            if violation(&weaker) != "sat" {
                needless.push((action.name, condition.name));
            }
        }
    }
    // This one lets the proof proceed slot by slot.
    assert_eq!(needless, [("leader_recalls", "the slot follows the leader's commit index")]);
}
