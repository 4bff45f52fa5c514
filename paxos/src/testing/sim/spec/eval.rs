//! Evaluates a specification on a concrete state, in which all values are numbers.

use super::syntax::{Action, Effect, Expression, MAX_ARITY, Operator, Specification, Variable};

/// The arguments of a table, padded with zeros.
pub(crate) type Key = [u64; MAX_ARITY];

pub(crate) fn key(arguments: &[u64]) -> Key {
    let mut key = Key::default();
    key[..arguments.len()].copy_from_slice(arguments);
    key
}

pub(crate) trait State {
    fn get(&self, table: usize, key: &Key) -> u64;
    fn set(&mut self, table: usize, key: &Key, value: u64);
    /// Sets the cells with this first argument to zero.
    fn clear(&mut self, table: usize, first: u64);
    /// The values over which a quantifier ranges.
    fn elements(&self, sort: usize) -> &[u64];
}

/// The values of the variables.
#[derive(Default)]
pub(crate) struct Bindings([u64; 26]);

impl Bindings {
    fn of(action: &Action, arguments: &[u64]) -> Self {
        assert_eq!(action.parameters.len(), arguments.len(), "the arguments of `{}`", action.name);
        let mut bindings = Self::default();
        for (parameter, argument) in action.parameters.iter().zip(arguments) {
            *bindings.at(*parameter) = *argument;
        }
        bindings
    }

    const fn at(&mut self, variable: Variable) -> &mut u64 {
        &mut self.0[(variable.letter - b'a') as usize]
    }

    pub(crate) fn holds(&mut self, state: &impl State, formula: &Expression) -> bool {
        self.value(state, formula) != 0
    }

    fn key(&mut self, state: &impl State, arguments: &[Expression]) -> Key {
        let mut key = Key::default();
        for (part, argument) in key.iter_mut().zip(arguments) {
            *part = self.value(state, argument);
        }
        key
    }

    /// A quantifier never shadows a variable, so it need not restore one.
    fn holds_for(
        &mut self,
        state: &impl State,
        variable: Variable,
        value: u64,
        formula: &Expression,
    ) -> bool {
        *self.at(variable) = value;
        self.holds(state, formula)
    }

    fn value(&mut self, state: &impl State, expression: &Expression) -> u64 {
        match expression {
            Expression::Zero => 0,
            Expression::Variable(variable) => *self.at(*variable),
            Expression::Lookup(table, arguments) => state.get(*table, &self.key(state, arguments)),
            Expression::Previous(term) => self.value(state, term).saturating_sub(1),
            Expression::Not(formula) => (!self.holds(state, formula)).into(),
            Expression::Binary(operator, operands) => {
                let [left, right] = &**operands;
                u64::from(match operator {
                    Operator::And => self.holds(state, left) && self.holds(state, right),
                    Operator::Or => self.holds(state, left) || self.holds(state, right),
                    Operator::Equal => self.value(state, left) == self.value(state, right),
                    Operator::AtMost => self.value(state, left) <= self.value(state, right),
                })
            }
            Expression::If(parts) => {
                let [condition, then, otherwise] = &**parts;
                let taken = if self.holds(state, condition) { then } else { otherwise };
                self.value(state, taken)
            }
            Expression::Let(arguments, body) => {
                let mut inner = Self::default();
                for (parameter, argument) in arguments {
                    *inner.at(*parameter) = self.value(state, argument);
                }
                inner.value(state, body)
            }
            Expression::ForAll(variable, body) => state
                .elements(variable.sort)
                .iter()
                .all(|it| self.holds_for(state, *variable, *it, body))
                .into(),
            Expression::Quorum(voters, node, parts) => {
                let [membership, body] = &**parts;
                let membership = self.value(state, membership);
                let mut lead = 0;
                for it in state.elements(node.sort) {
                    if state.get(*voters, &[membership, *it, 0, 0]) != 0 {
                        lead += if self.holds_for(state, *node, *it, body) { 1 } else { -1 };
                    }
                }
                (lead > 0).into()
            }
        }
    }

    /// The recursion evaluates all effects before it changes anything.
    fn apply(&mut self, specification: &Specification, state: &mut impl State, effects: &[Effect]) {
        let [Effect { table, keys, value, when }, rest @ ..] = effects else { return };
        let applies = when.as_ref().is_none_or(|when| self.holds(state, when));
        let key = self.key(state, keys);
        let value = self.value(state, value);
        self.apply(specification, state, rest);
        if keys.len() < specification.tables[*table].keys.len() {
            state.clear(*table, key[0]);
        } else if applies {
            state.set(*table, &key, value);
        }
    }
}

impl Specification {
    /// The position of the first condition that forbids this step.
    pub(crate) fn objection(&self, state: &impl State, action: usize, arguments: &[u64]) -> Option<usize> {
        let action = &self.actions[action];
        let mut bindings = Bindings::of(action, arguments);
        action.conditions.iter().position(|condition| !bindings.holds(state, &condition.formula))
    }

    pub(crate) fn apply(&self, state: &mut impl State, action: usize, arguments: &[u64]) {
        let action = &self.actions[action];
        Bindings::of(action, arguments).apply(self, state, &action.effects);
    }
}
