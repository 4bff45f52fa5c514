//! `EVAL` and the script cache.
//!
//! The log carries the script, not its effects, and every replica runs it. [`kvstore_lua`] makes the language
//! deterministic and bounds whatever a script does.

use std::cell::RefCell;

use kvstore_lua::{Dialect, Interpreter, Script, sha1};

use super::{fcall, grant::Grant, run::Run};
use crate::commands::prelude::*;
use crate::exec::{Dispatch, reads_nested, writes_nested};
use crate::spec::Opcode;

operations! {
    group = "scripting";

    /// Runs a Lua script.
    EVAL = writes_nested(350, eval::<350>).script("eval");
    /// Runs a script or function for a restricted user: `grant opcode operand*`, with the actual opcode.
    EVAL_AS = writes_nested(359, eval_as).timed().slow();
    /// Like EVAL, while memory or disk is full: commands that add data fail.
    EVAL_OOM = writes_nested(357, eval::<357>).script("");
    /// Runs a read-only Lua script.
    EVAL_RO = reads_nested(352, eval::<352>).script("eval_ro");
    /// Runs a read-only script for a restricted user: `grant opcode operand*`.
    EVAL_RO_AS = reads_nested(360, eval_as).timed().slow();
    /// Runs a cached script by its SHA-1.
    EVALSHA = writes_nested(351, eval::<351>).script("evalsha");
    /// Like EVALSHA, while memory or disk is full.
    EVALSHA_OOM = writes_nested(358, eval::<358>).script("");
    /// Runs a cached read-only script by its SHA-1.
    EVALSHA_RO = reads_nested(353, eval::<353>).script("evalsha_ro");
    /// Replies with 1 or 0 for each SHA-1, depending on whether the script is cached.
    SCRIPT_EXISTS = reads(355, script_exists);
    /// Empties the script cache.
    SCRIPT_FLUSH = writes(356, script_flush);
    /// Caches a script and replies with its SHA-1.
    SCRIPT_LOAD = writes(354, script_load);
}

thread_local! {
    /// The interpreter of the most recent dialect. It keeps no state between scripts, so all groups on a thread
    /// can share it.
    static INTERPRETER: RefCell<Option<(Dialect, Interpreter)>> = const { RefCell::new(None) };
}

fn eval<const CODE: Opcode>(
    dispatch: &dyn Dispatch,
    ctx: &mut Context<'_>,
    operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    run(dispatch, ctx, CODE, None, operands, reply)
}

fn eval_as(
    dispatch: &dyn Dispatch,
    ctx: &mut Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let grant = Grant::parse(operands.required()?, ctx.behavior())?;
    let code = integer_in::<Opcode>(operands.required()?);
    let operation = code.and_then(|code| dispatch.by_opcode(code)).filter(|it| it.since <= ctx.version());
    let operation =
        operation.filter(|operation| operation.is_script() && operation.is_write() != ctx.is_read_only());
    let operation = operation.ok_or_else(|| invalid("this operation runs no script"))?;
    let run = if fcall::OPERATIONS.iter().any(|it| it.code == operation.code) { fcall::run } else { run };
    run(dispatch, ctx, operation.code, Some(&grant), operands, reply)
}

/// Runs the member of the `EVAL` family that has the opcode `code`.
fn run(
    dispatch: &dyn Dispatch,
    ctx: &mut Context<'_>,
    code: Opcode,
    grant: Option<&Grant<'_>>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let source = operands.required()?;
    let run = Run::new(dispatch, grant, integer(operands.required()?)?, operands)?;
    let script = if [EVAL.code, EVAL_OOM.code, EVAL_RO.code].contains(&code) {
        load(ctx, source)?
    } else {
        cached(ctx, source).ok_or(CommandError::NoScript)??
    };
    let is_out_of_memory = [EVAL_OOM.code, EVALSHA_OOM.code].contains(&code);
    let dialect = ctx.behavior().script_dialect;
    run.execute(ctx, script.flags(), is_out_of_memory, reply, |invocation, host, reply| {
        with_interpreter(dialect, |it| (it.run(&script, invocation, host, reply), it.steps_left()))
    })
}

fn with_interpreter<T>(dialect: Dialect, work: impl FnOnce(&mut Interpreter) -> T) -> T {
    INTERPRETER.with_borrow_mut(|cached| {
        cached.take_if(|(other, _)| *other != dialect);
        work(&mut cached.get_or_insert_with(|| (dialect, Interpreter::with_dialect(dialect))).1)
    })
}

/// The cached script with this SHA-1. Unless the context is read-only, marks it as recently used.
fn cached(ctx: &mut Context<'_>, sha: &[u8]) -> Option<Outcome<Script>> {
    if !ctx.is_read_only() {
        let revision = ctx.store().revision();
        ctx.store_mut().scripts.touch(sha, revision);
    }
    ctx.store().scripts.get(sha)
}

/// The script with this source. Unless the context is read-only, caches it.
fn load(ctx: &mut Context<'_>, source: &[u8]) -> Outcome<Script> {
    if let Some(script) = cached(ctx, sha1::hex(source).as_bytes()) {
        return script;
    }
    ctx.try_charge(cost::SCRIPT_COMPILATION, 1)?;
    ctx.try_charge(cost::SCRIPT_SOURCE_BYTE, source.len())?;
    let max = ctx.limits().script_source_bytes;
    if source.len() > max {
        return Err(invalid(format!("a script has at most {max} bytes")));
    }
    let script = Script::compile_as(source, ctx.behavior().script_dialect)
        .map_err(|error| CommandError::Verbatim(error.to_string()))?;
    if !ctx.is_read_only() {
        let revision = ctx.store().revision();
        ctx.store_mut().scripts.add(source, revision, Some(&script));
    }
    Ok(script)
}

fn script_load(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_bulk(reply, load(ctx, operands.required()?)?.sha().as_bytes())
}

fn script_exists(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    write::array(reply, operands.clone().count());
    operands.for_each(|sha| write::integer(reply, ctx.store().has_script(sha).into()));
    Ok(())
}

fn script_flush(ctx: &mut Context<'_>, _: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    ctx.store_mut().scripts.clear();
    reply_ok(reply)
}
