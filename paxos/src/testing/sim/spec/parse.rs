//! The notation of the specification: first-order logic with guarded actions.
//!
//! | declaration | meaning |
//! |---|---|
//! | `sort Name: x y` | a total order with a first element `0`, and the letters of its variables |
//! | `const name(Sort, ..): Sort` | an arbitrary function that never changes |
//! | `var name(Sort, ..): Sort` | a function that starts as `0` or `false` everywhere |
//! | `def name(x, ..) = term` | an abbreviation |
//! | `action name(x, ..)` | an atomic step with any arguments, followed by its conditions and effects |
//! | `require "name": formula` | a condition |
//! | `name(term, ..) := term [when formula]` | an effect; all terms refer to the state before the step |
//! | `clear name .. of term` | resets these variables wherever their first argument is `term` |
//! | `safety name: formula`, `lemma name: formula` | holds in every reachable state |
//!
//! From the weakest to the strongest, the operators are `implies`, `or`, `and`, `not`, and `=`, `!=`, `<`, `<=`.
//! `forall x ..:`, `exists x ..:`, `quorum n of entry:` and `if .. then .. else` extend as far right as possible.
//! `previous(0)` is `0`. A comment begins with `#`.

use std::{boxed::Box, collections::BTreeMap, vec, vec::Vec};

use super::syntax::{Action, Claim, Effect, Expression, MAX_ARITY, Operator, Specification, Table, Variable};

/// Panics at a mistake, because the text is part of the source code. The prover checks the sorts.
pub(crate) fn parse(text: &'static str) -> Specification {
    let mut parser = Parser { rest: text, ..Parser::default() };
    parser.specification.sorts.push("Bool");
    while !parser.peek().is_empty() {
        parser.declaration();
    }
    parser.specification
}

fn not(formula: Expression) -> Expression {
    Expression::Not(Box::new(formula))
}

fn binary(operator: Operator, left: Expression, right: Expression) -> Expression {
    Expression::Binary(operator, Box::new([left, right]))
}

#[derive(Default)]
struct Parser {
    rest: &'static str,
    specification: Specification,
    variables: BTreeMap<&'static str, Variable>,
    definitions: BTreeMap<&'static str, (Vec<Variable>, Expression)>,
    scope: Vec<Variable>,
}

/// Tokens.
impl Parser {
    fn peek(&mut self) -> &'static str {
        self.rest = self.rest.trim_start();
        while self.rest.starts_with('#') {
            self.rest = self.rest.split_once('\n').unwrap_or_default().1.trim_start();
        }
        let rest = self.rest;
        let length = match rest.as_bytes() {
            [b'"', ..] => rest[1..].find('"').map(|end| end + 2),
            [b':' | b'<' | b'!', b'=', ..] => Some(2),
            _ => rest.find(|it: char| !it.is_alphanumeric() && it != '_').map(|end| end.max(1)),
        };
        &rest[..length.unwrap_or(rest.len())]
    }

    fn next(&mut self) -> &'static str {
        let token = self.peek();
        self.rest = &self.rest[token.len()..];
        token
    }

    fn accept(&mut self, token: &str) -> bool {
        self.peek() == token && self.next() == token
    }

    fn expect(&mut self, token: &str) {
        let is_next = self.accept(token);
        self.ensure(is_next, token);
    }

    fn ensure(&self, holds: bool, expected: &str) {
        assert!(holds, "expected {expected} before `{:.80}`", self.rest);
    }

    /// An optional list in parentheses.
    fn list<T>(&mut self, item: fn(&mut Self) -> T) -> Vec<T> {
        let mut items = Vec::new();
        if self.accept("(") {
            while items.is_empty() || self.accept(",") {
                items.push(item(self));
            }
            self.expect(")");
        }
        items
    }
}

/// Declarations.
impl Parser {
    fn declaration(&mut self) {
        self.scope.clear();
        let keyword = self.next();
        let name = self.next();
        match keyword {
            "sort" => {
                self.expect(":");
                while let [letter @ b'a'..=b'z'] = *self.peek().as_bytes() {
                    let token = self.next();
                    self.variables.insert(token, Variable { letter, sort: self.specification.sorts.len() });
                }
                self.specification.sorts.push(name);
            }
            "const" | "var" => {
                let keys = self.list(Self::sort);
                self.ensure(keys.len() <= MAX_ARITY, "fewer arguments");
                self.expect(":");
                let table = Table { name, keys, sort: self.sort(), is_constant: keyword == "const" };
                self.specification.tables.push(table);
            }
            "def" => {
                let parameters = self.list(Self::bind);
                self.expect("=");
                let body = self.expression();
                self.definitions.insert(name, (parameters, body));
            }
            "action" => {
                let action = self.action(name);
                self.specification.actions.push(action);
            }
            "safety" | "lemma" => {
                let claim = self.claim(name);
                self.specification.claims.push(claim);
            }
            _ => self.ensure(false, "a declaration"),
        }
    }

    fn sort(&mut self) -> usize {
        let name = self.next();
        self.specification.sort(name)
    }

    fn bind(&mut self) -> Variable {
        let name = self.next();
        self.ensure(
            self.variables.get(name).is_some_and(|it| !self.scope.contains(it)),
            "an unused variable",
        );
        self.scope.push(self.variables[name]);
        self.variables[name]
    }

    fn claim(&mut self, name: &'static str) -> Claim {
        self.expect(":");
        Claim { name, formula: self.expression() }
    }

    fn action(&mut self, name: &'static str) -> Action {
        let mut action =
            Action { name, parameters: self.list(Self::bind), conditions: vec![], effects: vec![] };
        while self.accept("require") {
            let name = self.next().trim_matches('"');
            action.conditions.push(self.claim(name));
        }
        while let Some(table) = self.assigned() {
            let keys = self.arguments(self.specification.tables[table].keys.len());
            self.expect(":=");
            let value = self.expression();
            let when = self.accept("when").then(|| self.expression());
            action.effects.push(Effect { table, keys, value, when });
        }
        if self.accept("clear") {
            let tables: Vec<_> = core::iter::from_fn(|| self.assigned()).collect();
            self.expect("of");
            let keys = vec![self.expression()];
            for table in tables {
                action.effects.push(Effect {
                    table,
                    keys: keys.clone(),
                    value: Expression::Zero,
                    when: None,
                });
            }
        }
        action.effects.sort_by_key(|effect| effect.table);
        self.ensure(
            action.effects.is_sorted_by(|one, next| one.table < next.table),
            "one effect per variable",
        );
        action
    }

    fn assigned(&mut self) -> Option<usize> {
        let name = self.peek();
        let table = self.specification.tables.iter().position(|it| it.name == name && !it.is_constant)?;
        self.next();
        Some(table)
    }
}

/// Formulas and terms.
impl Parser {
    fn expression(&mut self) -> Expression {
        let left = self.disjunction();
        if self.accept("implies") { binary(Operator::Or, not(left), self.expression()) } else { left }
    }

    fn disjunction(&mut self) -> Expression {
        let left = self.conjunction();
        if self.accept("or") { binary(Operator::Or, left, self.disjunction()) } else { left }
    }

    fn conjunction(&mut self) -> Expression {
        let left = self.comparison();
        if self.accept("and") { binary(Operator::And, left, self.conjunction()) } else { left }
    }

    fn comparison(&mut self) -> Expression {
        let left = self.term();
        match ["=", "!=", "<=", "<"].into_iter().find(|operator| self.accept(operator)) {
            Some("=") => binary(Operator::Equal, left, self.term()),
            Some("!=") => not(binary(Operator::Equal, left, self.term())),
            Some("<=") => binary(Operator::AtMost, left, self.term()),
            Some(_) => not(binary(Operator::AtMost, self.term(), left)),
            None => left,
        }
    }

    fn term(&mut self) -> Expression {
        match self.next() {
            "0" | "false" => Expression::Zero,
            "true" => not(Expression::Zero),
            "not" => not(self.comparison()),
            "previous" => Expression::Previous(Box::new(self.term())),
            "(" => self.until(")"),
            "if" => Expression::If(Box::new([self.until("then"), self.until("else"), self.expression()])),
            "forall" => self.for_all(|body| body),
            "exists" => not(self.for_all(not)),
            "quorum" => {
                let node = self.bind();
                self.expect("of");
                self.scope.pop();
                let membership = self.until(":");
                self.scope.push(node);
                let body = self.expression();
                self.scope.pop();
                Expression::Quorum(self.specification.table("voter"), node, Box::new([membership, body]))
            }
            name => self.named(name),
        }
    }

    fn until(&mut self, end: &str) -> Expression {
        let expression = self.expression();
        self.expect(end);
        expression
    }

    fn for_all(&mut self, wrap: fn(Expression) -> Expression) -> Expression {
        let variable = self.bind();
        let body = if self.accept(":") { wrap(self.expression()) } else { self.for_all(wrap) };
        self.scope.pop();
        Expression::ForAll(variable, Box::new(body))
    }

    fn named(&mut self, name: &str) -> Expression {
        if let Some(variable) = self.variables.get(name) {
            self.ensure(self.scope.contains(variable), "a bound variable");
            return Expression::Variable(*variable);
        }
        if let Some((parameters, body)) = self.definitions.get(name).cloned() {
            let arguments = self.arguments(parameters.len());
            return Expression::Let(parameters.into_iter().zip(arguments).collect(), Box::new(body));
        }
        let table = self.specification.table(name);
        Expression::Lookup(table, self.arguments(self.specification.tables[table].keys.len()))
    }

    fn arguments(&mut self, count: usize) -> Vec<Expression> {
        let arguments = self.list(Self::expression);
        self.ensure(arguments.len() == count, "another number of arguments");
        arguments
    }
}
