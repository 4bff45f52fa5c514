//! The arguments of commands, from which `redis-cli` builds its hints.
//!
//! `syntax.txt` and the usage of subcommands have the same notation: `WORD`, `<value>`, `[optional]`, `(one|other)`,
//! and `...` after something that may be repeated.

use std::iter::{self, Peekable};

use super::lookup::Catalog;

/// Each line has the names of commands, a colon, and their arguments.
const SYNTAX: &str = include_str!("syntax.txt");

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Argument {
    pub(crate) form: Form,
    /// The word that precedes it.
    pub(crate) token: Option<&'static str>,
    pub(crate) is_optional: bool,
    pub(crate) is_repeated: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// Only the token.
    Word,
    Value(&'static str),
    Sequence(Vec<Argument>),
    Choice(Vec<Argument>),
}

impl Argument {
    const fn new(form: Form) -> Self {
        Self { form, token: None, is_optional: false, is_repeated: false }
    }

    /// Joins `parts`, unless there is only one.
    fn of(parts: Vec<Self>, join: fn(Vec<Self>) -> Form) -> Self {
        <[Self; 1]>::try_from(parts).map_or_else(|parts| Self::new(join(parts)), |[only]| only)
    }
}

/// `name` is that of a command, or the full name of a subcommand.
pub(crate) fn arguments(catalog: &Catalog, name: &str) -> Vec<Argument> {
    let usage = if let Some((command, part)) = name.split_once('|') {
        catalog
            .find(command.as_bytes())
            .and_then(|spec| spec.subcommands.iter().find(|it| it.name == part))
            .map(|it| it.usage)
    } else {
        let mut lines = SYNTAX.lines().filter_map(|line| line.split_once(": "));
        lines.find(|(names, _)| names.split(' ').any(|known| known == name)).map(|(_, usage)| usage)
    };
    match group(&mut words(usage.unwrap_or_default()).peekable()) {
        Argument { form: Form::Sequence(parts), token: None, is_optional: false, is_repeated: false } => {
            parts
        }
        only => vec![only],
    }
}

fn words(mut rest: &str) -> impl Iterator<Item = &str> {
    iter::from_fn(move || {
        let text = rest.trim_start();
        let end = if text.starts_with('<') {
            text.find('>').map(|at| at + 1)
        } else {
            text.find([' ', '[', ']', '(', ')', '|'])
        };
        let word;
        (word, rest) = text.split_at_checked(end.unwrap_or(text.len()).max(1))?;
        Some(word)
    })
}

/// Parses alternatives, up to and including a closing bracket.
fn group(words: &mut Peekable<impl Iterator<Item = &'static str>>) -> Argument {
    let mut choices = Vec::new();
    loop {
        choices.push(Argument::of(iter::from_fn(|| argument(words)).collect(), Form::Sequence));
        if words.next() != Some("|") {
            return Argument::of(choices, Form::Choice);
        }
    }
}

fn argument(words: &mut Peekable<impl Iterator<Item = &'static str>>) -> Option<Argument> {
    let mut found = match words.next_if(|word| !["|", ")", "]"].contains(word))? {
        "(" => group(words),
        "[" => Argument { is_optional: true, ..group(words) },
        value if value.starts_with('<') => Argument::new(Form::Value(value.trim_matches(['<', '>']))),
        word if words.peek().is_some_and(|next| next.starts_with('<')) => {
            Argument { token: Some(word), ..argument(words)? }
        }
        word => Argument { token: Some(word), ..Argument::new(Form::Word) },
    };
    found.is_repeated |= words.next_if_eq(&"...").is_some();
    Some(found)
}
