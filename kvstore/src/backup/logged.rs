//! Recovers what a client sent from a command in the log, for `archive log`.

use std::iter;

use kvstore_engine::{Keys, codec, glob, op};

/// How many of a command's arguments are shown, and how many bytes of each.
pub(crate) const SHOWN_ARGUMENTS: usize = 4;
const SHOWN_BYTES: usize = 48;

/// An import may hold a transaction, which holds commands.
const MAX_NESTING: usize = 2;

/// A client's command.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    /// In lowercase.
    pub(crate) name: &'static str,
    database: u8,
    keys: Keys,
    operands: codec::Operands<'a>,
}

impl<'a> Call<'a> {
    /// The writes in an encoded operation. Internal operations have none: they may hold password hashes.
    pub(crate) fn all_in(operation: &'a [u8]) -> Vec<Self> {
        let mut calls = Vec::new();
        Self::collect(operation, MAX_NESTING, &mut calls);
        calls
    }

    fn collect(operation: &'a [u8], nesting: usize, calls: &mut Vec<Self>) -> Option<()> {
        let (mut code, mut operands) = codec::decode(operation).ok()?;
        if code == op::EXEC.code || code == op::IMPORT_APPLY.code {
            let first = operands.next()?;
            let (skipped, step) =
                if code == op::EXEC.code { (number::<usize>(first)?.saturating_mul(3), 1) } else { (1, 2) };
            for inner in operands.skip(skipped).step_by(step) {
                Self::collect(inner, nesting.checked_sub(1)?, calls);
            }
            return Some(());
        }
        if code == op::EVAL_AS.code {
            code = number(operands.nth(1)?)?;
        }
        let variants = [
            (op::EVAL_OOM.code, op::EVAL.code),
            (op::EVALSHA_OOM.code, op::EVALSHA.code),
            (op::FCALL_OOM.code, op::FCALL.code),
            (op::FUNCTION_IDEMPOTENT.code, op::FUNCTION.code),
        ];
        let code = variants.iter().find(|(variant, _)| *variant == code).map_or(code, |(_, plain)| *plain);
        let command = &op::by_opcode(code).filter(|it| it.is_write() && !it.command.name.is_empty())?.command;
        let database = codec::header(operation).database;
        calls.push(Self { name: command.name, database, keys: command.keys, operands });
        Some(())
    }

    /// Whether it names a key that matches `pattern`, or affects all keys of a database.
    pub(crate) fn touches(&self, pattern: &[u8]) -> bool {
        let arguments: Vec<_> = iter::once(self.name.as_bytes()).chain(self.operands.clone()).collect();
        let argument = |at: usize| arguments.get(at).copied().unwrap_or_default();
        let mut keys = self.keys.positions(arguments.len(), argument).map(argument);
        matches!(self.name, "flushall" | "flushdb" | "swapdb")
            || keys.any(|key| key == pattern || glob::matches(pattern, key))
    }

    /// Its start, as one line of escaped text.
    pub(crate) fn summary(&self) -> String {
        let mut words = vec![self.name.to_uppercase()];
        let mut operands = self.operands.clone();
        words.extend(operands.by_ref().take(SHOWN_ARGUMENTS).map(quote));
        words.extend(operands.next().map(|_| "...".into()));
        words.extend((self.database > 0).then(|| format!("(database {})", self.database)));
        words.join(" ")
    }
}

/// The start of an argument, escaped and in quotes.
pub(crate) fn quote(argument: &[u8]) -> String {
    let (shown, rest) = argument.split_at(argument.len().min(SHOWN_BYTES));
    format!("\"{}{}\"", shown.escape_ascii(), if rest.is_empty() { "" } else { "..." })
}

fn number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}
