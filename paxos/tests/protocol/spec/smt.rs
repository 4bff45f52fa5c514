//! Translates a specification into SMT-LIB.
//!
//! As in *Paxos Made EPR* (Padon, Losa, Sagiv and Shoham, 2017), numbers become total orders and majorities become a
//! sort of sets that intersect, so that the solver need not count.

use super::language::syntax::{Action, Effect, Expression, Operator, Specification};

const BOOL: usize = 0;

const ORDER: &str = "
(declare-sort @ 0)
(declare-const @.zero @)
(declare-fun @.le (@ @) Bool)
(assert (forall ((x @)) (and (@.le @.zero x) (@.le x x))))
(assert (forall ((x @) (y @)) (and (or (@.le x y) (@.le y x)) (=> (and (@.le x y) (@.le y x)) (= x y)))))
(assert (forall ((x @) (y @) (z @)) (=> (and (@.le x y) (@.le y z)) (@.le x z))))
";

const AXIOMS: &str = "
(declare-fun previous (Slot) Slot)
(assert (forall ((x Slot)) (!
  (and (Slot.le (previous x) x)
       (= (= (previous x) x) (= x Slot.zero))
       (forall ((y Slot)) (or (Slot.le x y) (Slot.le y (previous x)))))
  :pattern ((previous x)))))
(declare-sort Quorum 0)
(declare-fun is_quorum (Quorum Entry) Bool)
(declare-fun contains (Quorum Node) Bool)
(assert (forall ((p Quorum) (q Quorum) (v Entry))
  (=> (and (is_quorum p v) (is_quorum q v)) (exists ((n Node)) (and (contains p n) (contains q n))))))
";

/// A model of the axioms: a membership has one or both of two nodes, and its only majority is all of them.
const SMALL_MODEL: &str = "
(define-fun previous ((x Slot)) Slot (ite (= x Slot.zero) x (bvsub x #b01)))
(declare-const voters (_ BitVec 8))
(define-fun is_quorum ((q Quorum) (v Entry)) Bool
  (and (distinct q #b00) (= q ((_ extract 1 0) (bvlshr voters (concat #b00000 v #b0))))))
(define-fun contains ((q Quorum) (n Node)) Bool (= #b1 ((_ extract 0 0) (bvlshr q (concat #b0 n)))))
";

/// The size of a sort in the small model.
fn bits(sort: &str) -> u32 {
    if ["Node", "Disk", "Read", "Time"].contains(&sort) { 1 } else { 2 }
}

fn elements(sort: &str) -> impl Iterator<Item = String> {
    let bits = bits(sort);
    (0..1 << bits).map(move |element| format!("(_ bv{element} {bits})"))
}

/// The suffixes of the tables before and after a step.
pub(super) const BEFORE: &str = ".before";
pub(super) const AFTER: &str = ".after";

fn joined<T>(items: impl IntoIterator<Item = T>, show: impl FnMut(T) -> String) -> String {
    items.into_iter().map(show).collect::<Vec<_>>().join(" ")
}

fn call(function: &str, arguments: &str) -> String {
    if arguments.is_empty() { function.into() } else { format!("({function} {arguments})") }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// For proofs.
    Unbounded,
    /// For counterexamples: a few elements per sort, and no quantifiers, so that the solver always decides.
    Small,
}

pub(super) struct Translator<'a>(pub(super) &'a Specification, pub(super) Scope);

impl Translator<'_> {
    fn sorts(&self) -> String {
        let sorts = &self.0.sorts[BOOL + 1..];
        if self.1 == Scope::Unbounded {
            return joined(sorts, |sort| ORDER.replace('@', sort)) + AXIOMS;
        }
        let order = "(define-sort @ () (_ BitVec %)) (define-fun @.zero () @ (_ bv0 %))
            (define-fun @.le ((x @) (y @)) Bool (bvule x y))";
        joined(sorts.iter().chain(&["Quorum"]), |sort| {
            order.replace('@', sort).replace('%', &bits(sort).to_string())
        }) + SMALL_MODEL
    }

    /// A query that is satisfiable if the small model violates an axiom.
    pub(super) fn violation_of_axioms(specification: &Specification) -> String {
        let unbounded = Translator(specification, Scope::Unbounded).sorts();
        let assertions = unbounded.lines().filter(|line| !line.starts_with("(declare-"));
        let axioms = joined(assertions, |line| {
            line.replace("(assert ", "(and ").replace(":pattern ((previous x))", ":weight 1")
        });
        format!("{}(assert (not (and {axioms})))", Translator(specification, Scope::Small).sorts())
    }

    fn for_all(&self, variables: &[(char, &str)], body: String) -> String {
        if self.1 == Scope::Unbounded {
            return format!(
                "(forall ({}) {body})",
                joined(variables, |(letter, sort)| format!("({letter} {sort})"))
            );
        }
        variables.iter().fold(body, |body, (letter, sort)| {
            call("and", &joined(elements(sort), |it| format!("(let (({letter} {it})) {body})")))
        })
    }

    /// Declares an arbitrary state, and the one after `action`. Without an action, that is the initial state.
    pub(super) fn step(&self, action: Option<&Action>) -> String {
        let tables = &self.0.tables;
        let name = |sort: usize| self.0.sorts[sort];
        let mut lines = vec![self.sorts()];
        for table in tables {
            let keys = joined(&table.keys, |sort| name(*sort).into());
            lines.push(format!("(declare-fun {}{BEFORE} ({keys}) {})", table.name, name(table.sort)));
        }
        if let Some(Action { parameters, conditions, .. }) = action {
            lines.extend(
                parameters
                    .iter()
                    .map(|it| format!("(declare-const {} {})", char::from(it.letter), name(it.sort))),
            );
            lines.extend(
                conditions.iter().map(|it| format!("(assert {})", self.formula(&it.formula, BEFORE))),
            );
        }
        for (index, table) in tables.iter().enumerate() {
            let old =
                call(&format!("{}{BEFORE}", table.name), &joined(0..table.keys.len(), |at| format!("x{at}")));
            let keys = joined(0..table.keys.len(), |at| format!("(x{at} {})", name(table.keys[at])));

            let new = match action.map(|action| action.effects.iter().find(|it| it.table == index)) {
                None if !table.is_constant => self.term(&Expression::Zero, table.sort, BEFORE),
                Some(Some(effect)) => self.effect(effect, &old),
                _ => old,
            };
            lines.push(format!("(define-fun {}{AFTER} ({keys}) {} {new})", table.name, name(table.sort)));
        }
        lines.join("\n")
    }

    fn effect(&self, Effect { table, keys, value, when }: &Effect, old: &str) -> String {
        let table = &self.0.tables[*table];
        let matches = joined(keys.iter().enumerate(), |(at, key)| {
            format!("(= x{at} {})", self.term(key, table.keys[at], BEFORE))
        });
        let when = when.as_ref().map_or("true".into(), |when| self.formula(when, BEFORE));
        format!("(ite (and {when} {matches}) {} {old})", self.term(value, table.sort, BEFORE))
    }

    /// `None` for a zero, whose sort depends on its context.
    fn sort_of(&self, expression: &Expression) -> Option<usize> {
        match expression {
            Expression::Zero => None,
            Expression::Variable(variable) => Some(variable.sort),
            Expression::Lookup(table, _) => Some(self.0.tables[*table].sort),
            Expression::Previous(inner) | Expression::Let(_, inner) => self.sort_of(inner),
            Expression::If(parts) => parts[1..].iter().find_map(|part| self.sort_of(part)),
            _ => Some(BOOL),
        }
    }

    pub(super) fn formula(&self, formula: &Expression, state: &str) -> String {
        self.term(formula, BOOL, state)
    }

    fn term(&self, expression: &Expression, sort: usize, state: &str) -> String {
        let term = |expression, sort| self.term(expression, sort, state);
        match expression {
            Expression::Zero if sort == BOOL => "false".into(),
            Expression::Zero => format!("{}.zero", self.0.sorts[sort]),
            Expression::Variable(variable) => char::from(variable.letter).into(),
            Expression::Lookup(table, keys) => {
                let table = &self.0.tables[*table];
                let keys = joined(keys.iter().zip(&table.keys), |(key, sort)| term(key, *sort));
                call(&format!("{}{state}", table.name), &keys)
            }
            Expression::Previous(inner) => call("previous", &term(inner, sort)),
            Expression::Not(inner) => call("not", &term(inner, BOOL)),
            Expression::Binary(operator, operands) => {
                let sort = operands.iter().find_map(|it| self.sort_of(it)).unwrap_or(BOOL);
                let function = match operator {
                    Operator::And => "and",
                    Operator::Or => "or",
                    Operator::Equal => "=",
                    Operator::AtMost => &format!("{}.le", self.0.sorts[sort]),
                };
                call(function, &joined(operands.iter(), |it| term(it, sort)))
            }
            Expression::If(parts) => {
                call("ite", &joined(parts.iter().zip([BOOL, sort, sort]), |(part, sort)| term(part, sort)))
            }
            Expression::Let(arguments, body) => {
                let bindings = joined(arguments, |(it, value)| {
                    format!("({} {})", char::from(it.letter), term(value, it.sort))
                });
                format!("(let ({bindings}) {})", term(body, sort))
            }
            Expression::ForAll(..) => {
                let mut variables = Vec::new();
                let mut body = expression;
                while let Expression::ForAll(variable, inner) = body {
                    variables.push((char::from(variable.letter), self.0.sorts[variable.sort]));
                    body = inner;
                }
                self.for_all(&variables, term(body, BOOL))
            }
            Expression::Quorum(_, node, parts) => {
                let node = char::from(node.letter);
                let all = self.for_all(
                    &[(node, "Node")],
                    format!("(=> (contains Q {node}) {})", term(&parts[1], BOOL)),
                );
                let membership = term(&parts[0], self.0.sort("Entry"));
                call(
                    "not",
                    &self
                        .for_all(&[('Q', "Quorum")], format!("(not (and (is_quorum Q {membership}) {all}))")),
                )
            }
        }
    }
}
