//! Scripts in the replicated state: each replica runs them, and all come to the same.
//!
//! [`crate::lua`] sees to that for the language, and to bounds for whatever a script does. Here is what it calls: the
//! [commands](crate::machine::operations) that everybody else calls too, on the keys of this group.

use std::cell::RefCell;

use bytes::BytesMut;

use super::{
    super::{Outcome, not_an_integer},
    caller::{Access, Caller, Rules},
};
use crate::{
    lua::{Exhausted, Interpreter, Invocation, Limits, Script, sha1},
    machine::{Refused, State, codec::Operands},
    resp::number,
};

/// What a new script costs beside a step for each byte.
const STEPS_A_SCRIPT: u64 = 1_000;

thread_local! {
    /// Keeps nothing of a script, so one serves all groups of a thread.
    static INTERPRETER: RefCell<Interpreter> = RefCell::default();
}

impl State {
    /// The script with this text, which is kept from now on.
    pub(super) fn script(&mut self, text: &[u8]) -> Result<Script, Refused> {
        let sha = sha1::hex(text);
        self.scripts.note_use(sha.as_bytes(), self.space.revision);
        if let Some(script) = self.scripts.get(sha.as_bytes()) {
            return script;
        }
        let script = self.compile(text)?;
        self.scripts.add(text, self.space.revision, Some(&script));
        Ok(script)
    }

    /// The script with this text, for a query: it leaves no trace.
    pub(super) fn script_to_read(&self, text: &[u8]) -> Result<Script, Refused> {
        self.scripts.get(sha1::hex(text).as_bytes()).unwrap_or_else(|| self.compile(text))
    }

    /// The script with this SHA-1.
    pub(super) fn script_named(&self, sha: &[u8]) -> Result<Script, Refused> {
        let missing = || Err(Refused::new("NOSCRIPT No matching script. Please use EVAL."));
        self.scripts.get(sha).unwrap_or_else(missing)
    }

    /// Costs steps: otherwise a transaction full of new scripts would take long.
    fn compile(&self, text: &[u8]) -> Result<Script, Refused> {
        let steps = STEPS_A_SCRIPT + text.len() as u64;
        let is_affordable = self.steps() >= steps;
        self.work(steps);
        if !is_affordable {
            return Err(Refused(Exhausted::Steps.to_string()));
        }
        Script::compile(text).map_err(|error| Refused(error.to_string()))
    }

    /// Runs a script that may write.
    pub(super) fn run_script(
        &mut self,
        script: &Script,
        arguments: &Arguments<'_>,
        rules: Rules<'_>,
        reply: &mut BytesMut,
    ) -> Outcome {
        if script.flags().no_writes {
            return self.ask_script(script, arguments, rules, reply);
        }
        let span = self.begin();
        let outcome = run(Access::Write(self), script, arguments, rules, reply);
        // Other errors take nothing back, as in Redis.
        match outcome {
            Ok(()) => self.keep(&span),
            Err(_) => self.undo(&span),
        }
        outcome.map_err(|exhausted| Refused(exhausted.to_string()))
    }

    /// Runs a script that only reads.
    pub(super) fn ask_script(
        &self,
        script: &Script,
        arguments: &Arguments<'_>,
        rules: Rules<'_>,
        reply: &mut BytesMut,
    ) -> Outcome {
        let outcome = run(Access::Read(self), script, arguments, rules, reply);
        outcome.map_err(|exhausted| Refused(exhausted.to_string()))
    }
}

/// What a script is run with: `KEYS` and `ARGV`.
#[derive(Debug)]
pub(super) struct Arguments<'a> {
    keys: Vec<&'a [u8]>,
    others: Vec<&'a [u8]>,
}

impl<'a> Arguments<'a> {
    /// Of the operands behind the script: the number of keys, the keys, the others.
    pub(super) fn read(mut operands: Operands<'a>) -> Result<Self, Refused> {
        let count = number::integer(operands.required()?).ok_or_else(not_an_integer)?;
        let count =
            usize::try_from(count).map_err(|_| Refused::new("ERR Number of keys can't be negative"))?;
        let mut keys: Vec<_> = operands.collect();
        if count > keys.len() {
            return Err(Refused::new("ERR Number of keys can't be greater than number of args"));
        }
        let others = keys.split_off(count);
        Ok(Self { keys, others })
    }
}

fn run(
    access: Access<'_>,
    script: &Script,
    arguments: &Arguments<'_>,
    rules: Rules<'_>,
    reply: &mut BytesMut,
) -> Result<(), Exhausted> {
    let state = access.state();
    let limits = Limits::default();
    let limits = Limits { steps: limits.steps.min(state.steps()), ..limits };
    let seed = state.space.revision;
    let invocation = Invocation { keys: &arguments.keys, arguments: &arguments.others, seed, limits };
    let rules = Rules { has_room: rules.has_room || script.flags().allow_oom, ..rules };
    let mut caller = Caller::new(access, &arguments.keys, rules);
    INTERPRETER.with_borrow_mut(|interpreter| {
        let outcome = interpreter.run(script, &invocation, &mut caller, reply);
        caller.finish(limits.steps - interpreter.steps_left());
        outcome
    })
}
