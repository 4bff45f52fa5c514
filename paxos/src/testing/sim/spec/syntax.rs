//! A parsed specification. Sorts and tables are referred to by their positions.

use std::{boxed::Box, vec::Vec};

/// The most arguments of a table.
pub(crate) const MAX_ARITY: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Variable {
    /// From `a` to `z`.
    pub(crate) letter: u8,
    pub(crate) sort: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operator {
    And,
    Or,
    Equal,
    AtMost,
}

#[derive(Clone, Debug)]
pub(crate) enum Expression {
    /// The first element of any sort, which for `Bool` is false.
    Zero,
    Variable(Variable),
    Lookup(usize, Vec<Self>),
    Previous(Box<Self>),
    Not(Box<Self>),
    Binary(Operator, Box<[Self; 2]>),
    If(Box<[Self; 3]>),
    /// A use of a definition, whose body has no other free variables.
    Let(Vec<(Variable, Self)>, Box<Self>),
    ForAll(Variable, Box<Self>),
    /// The table of voters, a node, and the membership and what a majority of its voters satisfy.
    Quorum(usize, Variable, Box<[Self; 2]>),
}

/// A `const` or a `var`.
#[derive(Clone, Debug)]
#[allow(dead_code, reason = "only the prover and the model checker need the sorts")]
pub(crate) struct Table {
    pub(crate) name: &'static str,
    pub(crate) keys: Vec<usize>,
    pub(crate) sort: usize,
    pub(crate) is_constant: bool,
}

/// A condition or a property.
#[derive(Clone, Debug)]
pub(crate) struct Claim {
    pub(crate) name: &'static str,
    pub(crate) formula: Expression,
}

/// If `when` holds, sets all cells whose keys begin with `keys`. Only `clear` omits keys, and its value is zero.
#[derive(Clone, Debug)]
pub(crate) struct Effect {
    pub(crate) table: usize,
    pub(crate) keys: Vec<Expression>,
    pub(crate) value: Expression,
    pub(crate) when: Option<Expression>,
}

#[derive(Clone, Debug)]
pub(crate) struct Action {
    pub(crate) name: &'static str,
    pub(crate) parameters: Vec<Variable>,
    pub(crate) conditions: Vec<Claim>,
    /// At most one per table.
    pub(crate) effects: Vec<Effect>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Specification {
    /// The first is `Bool`.
    pub(crate) sorts: Vec<&'static str>,
    pub(crate) tables: Vec<Table>,
    pub(crate) actions: Vec<Action>,
    /// The safety properties and the lemmas.
    pub(crate) claims: Vec<Claim>,
}

/// These panic at a name that the specification lacks.
impl Specification {
    pub(crate) fn sort(&self, name: &str) -> usize {
        self.sorts.iter().position(|it| *it == name).unwrap_or_else(|| panic!("unknown sort `{name}`"))
    }

    pub(crate) fn table(&self, name: &str) -> usize {
        self.tables.iter().position(|it| it.name == name).unwrap_or_else(|| panic!("unknown name `{name}`"))
    }

    pub(crate) fn action(&self, name: &str) -> usize {
        self.actions
            .iter()
            .position(|it| it.name == name)
            .unwrap_or_else(|| panic!("unknown action `{name}`"))
    }
}
