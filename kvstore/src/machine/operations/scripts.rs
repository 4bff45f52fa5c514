//! Scripts, and the texts that a group keeps of them.

mod answers;
mod caller;
mod grant;
mod running;

use bytes::BytesMut;

use self::{caller::Rules, grant::Grant, running::Arguments};
use super::{
    super::{
        Refused, State,
        codec::{Code, Operands},
    },
    Flags, Keys, Operation, Outcome, ok, reads, writes,
};
use crate::resp::{number, write};

operations! {
    /// As a script's own operation, of a client who may not do everything: `rights code operand*`.
    ASK_AS = reads(360, ask_as).timed();
    /// Runs a script: its text, the number of keys, the keys, other arguments.
    EVAL = script("eval", writes(350, |state, operands, reply| run(state, By::Text, FREE, operands, reply)));
    /// As EVAL, of a script that only reads.
    EVAL_RO = script("eval_ro", reads(352, |state, operands, reply| ask(state, By::Text, FREE, operands, reply)));
    /// As EVAL while there is no room: commands that would store more are refused.
    EVAL_WITHOUT_ROOM = script("", writes(357, |state, operands, reply| run(state, By::Text, FULL, operands, reply)));
    /// Runs a script that the server knows, by the SHA-1 of its text.
    EVALSHA = script("evalsha", writes(351, |state, operands, reply| run(state, By::Sha, FREE, operands, reply)));
    /// As EVALSHA, of a script that only reads.
    EVALSHA_RO = script("evalsha_ro", reads(353, |state, operands, reply| ask(state, By::Sha, FREE, operands, reply)));
    /// As EVALSHA while there is no room.
    EVALSHA_WITHOUT_ROOM = script("", writes(358, |state, operands, reply| run(state, By::Sha, FULL, operands, reply)));
    /// As a script's own operation, of a client who may not do everything: `rights code operand*`.
    RUN_AS = writes(359, run_as).timed();
    /// Whether scripts are kept: 1 or 0 for each SHA-1.
    SCRIPT_EXISTS = reads(355, exists);
    /// Forgets all scripts.
    SCRIPT_FLUSH = writes(356, flush);
    /// Keeps a script; replies with the SHA-1 of its text.
    SCRIPT_LOAD = writes(354, load);
}

const fn script(name: &'static str, operation: Operation) -> Operation {
    let operation = operation.named(name, -3, Keys::counted(2)).group("scripting").timed();
    operation.flags(Flags::NOSCRIPT.and(Flags::MOVABLEKEYS))
}

/// Whether a script may call the command `name`, permissions aside.
pub(crate) fn is_callable(name: &str) -> bool {
    let operation = super::named(name.as_bytes());
    operation.is_some_and(|operation| !operation.command.flags.has(Flags::NOSCRIPT))
        || answers::find(name.as_bytes()).is_some()
}

const FREE: Rules<'_> = Rules { has_room: true, grant: None };
const FULL: Rules<'_> = Rules { has_room: false, grant: None };

/// How an operation names its script.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Text,
    Sha,
}

fn run(
    state: &mut State,
    by: By,
    rules: Rules<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let name = operands.required()?;
    let arguments = Arguments::read(operands)?;
    let script = match by {
        By::Text => state.script(name)?,
        By::Sha => {
            state.scripts.note_use(name, state.space.revision);
            state.script_named(name)?
        }
    };
    state.run_script(&script, &arguments, rules, reply)
}

fn ask(state: &State, by: By, rules: Rules<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let name = operands.required()?;
    let arguments = Arguments::read(operands)?;
    let script = if by == By::Text { state.script_to_read(name)? } else { state.script_named(name)? };
    state.ask_script(&script, &arguments, rules, reply)
}

/// What stands before the operands of a script's own operation.
fn rights<'a>(state: &State, operands: &mut Operands<'a>) -> Result<(Grant<'a>, Code), Refused> {
    let grant = Grant::parse(operands.required()?, state.level)?;
    let code = number::integer(operands.required()?).and_then(|code| Code::try_from(code).ok());
    Ok((grant, code.ok_or_else(not_a_script)?))
}

fn not_a_script() -> Refused {
    Refused::new("ERR this operation runs no script")
}

fn run_as(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (grant, code) = rights(state, &mut operands)?;
    let (by, rules) = match code {
        code if code == EVAL.code => (By::Text, FREE),
        code if code == EVAL_WITHOUT_ROOM.code => (By::Text, FULL),
        code if code == EVALSHA.code => (By::Sha, FREE),
        code if code == EVALSHA_WITHOUT_ROOM.code => (By::Sha, FULL),
        _ => return Err(not_a_script()),
    };
    run(state, by, Rules { grant: Some(&grant), ..rules }, operands, reply)
}

fn ask_as(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (grant, code) = rights(state, &mut operands)?;
    let by = match code {
        code if code == EVAL_RO.code => By::Text,
        code if code == EVALSHA_RO.code => By::Sha,
        _ => return Err(not_a_script()),
    };
    ask(state, by, Rules { grant: Some(&grant), ..FREE }, operands, reply)
}

fn load(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let script = state.script(operands.required()?)?;
    write::bulk(reply, script.sha().as_bytes());
    Ok(())
}

fn exists(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    write::array(reply, operands.clone().count());
    operands.for_each(|sha| write::integer(reply, i64::from(state.scripts.get(sha).is_some())));
    Ok(())
}

fn flush(state: &mut State, _: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    state.scripts.clear();
    ok(reply)
}
