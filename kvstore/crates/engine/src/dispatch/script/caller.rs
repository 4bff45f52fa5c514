//! `redis.call`: the checks and costs of the commands that a script calls.

use std::borrow::Cow;

use kvstore_lua::{Host, MemoryGate, Version};

use super::{
    grant::Grant,
    local::{self, Local},
};
use crate::commands::prelude::*;
use crate::exec::{Dispatch, KeyAccess, Operation, ScriptLog};
use crate::spec::{Command, Flags, MAX_VALUE_BYTES, codec, finish_reply, normalize_nulls};

/// Redis commands that are forbidden in scripts. Other commands without an operation are reported as unknown.
const FORBIDDEN: &str = "acl auth bgrewriteaof bgsave client config debug discard eval evalsha exec hello \
    monitor multi psubscribe punsubscribe quit reset script select shutdown ssubscribe subscribe \
    sunsubscribe unsubscribe unwatch wait watch";

/// Further forbidden commands, with `Behavior::forbids_admin_in_scripts`.
const FORBIDDEN_ADMIN: &str =
    "cluster failover latency psync replconf replicaof role save slaveof sync waitaof";

/// The total size of the arguments of a script's calls. While a client monitors the node, they are kept until
/// the script ends.
const MAX_ARGUMENT_BYTES: u64 = 2 << 30;

/// Executes the calls of one script.
pub(super) struct Caller<'a, 's> {
    dispatch: &'a dyn Dispatch,
    ctx: &'a mut Context<'s>,
    /// The group that serves the script's first key.
    group: usize,
    /// The user's permissions, if they are restricted.
    grant: Option<&'a Grant<'a>>,
    /// Whether to reject commands that add data. Cleared by the first write, as in Redis.
    is_out_of_memory: bool,
    /// The cost that the commands have charged to the context, in steps.
    charged: u64,
    /// The selected database. `SELECT` changes it only for the rest of the script.
    database: u8,
    gate: &'static MemoryGate,
    /// The total size of the arguments of all calls.
    argument_bytes: u64,
    log: ScriptLog,
    /// The current command, encoded as in the log.
    command: BytesMut,
}

impl<'a, 's> Caller<'a, 's> {
    pub(super) fn new(
        dispatch: &'a dyn Dispatch,
        ctx: &'a mut Context<'s>,
        keys: &[&[u8]],
        grant: Option<&'a Grant<'a>>,
        gate: &'static MemoryGate,
        is_out_of_memory: bool,
    ) -> Self {
        let group = ctx.store().shards.group_of(keys.first().copied().unwrap_or_default());
        Self {
            dispatch,
            database: ctx.database(),
            ctx,
            group,
            grant,
            is_out_of_memory,
            charged: 0,
            gate,
            argument_bytes: 0,
            log: ScriptLog::default(),
            command: BytesMut::new(),
        }
    }

    /// Charges for the `steps` that the interpreter has counted, minus the commands' costs, which have
    /// already been charged.
    pub(super) fn finish(&self, steps: u64) {
        self.ctx.charge(cost::SCRIPT_STEPS, steps.saturating_sub(self.charged) as usize);
    }

    /// Whether the calls have exceeded [`MAX_ARGUMENT_BYTES`]. Without a limit on live memory, the limit on the
    /// script's total allocations covers their arguments.
    pub(super) fn has_passed_too_much(&self) -> bool {
        self.argument_bytes > MAX_ARGUMENT_BYTES && self.memory_limit().is_some()
    }

    /// Converts cost units to steps of the interpreter.
    fn steps(&self, units: u64) -> u64 {
        units * cost::SCRIPT_STEPS.items_per_unit(self.ctx.version())
    }

    /// Executes a call. Returns the number of bytes that it touched, excluding its reply.
    fn execute(&mut self, arguments: &[&[u8]], reply: &mut BytesMut) -> Outcome<usize> {
        let (name, operands) = arguments.split_first().ok_or(UNKNOWN_COMMAND)?;
        // Clients cannot send a longer argument, and snapshots rely on that limit.
        if arguments.iter().any(|argument| argument.len() > MAX_VALUE_BYTES) {
            return Err(CommandError::ValueTooLong);
        }
        let Some(operation) = self.operation(name) else {
            return self.execute_local(name, arguments, reply).map(|()| 0);
        };
        self.check_command(&operation.command, operation.key_access, arguments)?;
        let keys = operation.command.keys.positions(arguments.len(), |at| arguments[at]);
        let keys: Vec<&[u8]> = keys.map(|at| arguments[at]).collect();
        self.check_data_access(operation, &keys)?;
        self.command.clear();
        codec::encode(&mut self.command, operation.code, operands.iter().copied());
        let (_, operands) = codec::decode(&self.command)?;
        self.is_out_of_memory &= !operation.is_write();
        self.ctx.in_database(self.database, |ctx| {
            ctx.record_script_call(arguments);
            let before = string_bytes(ctx, &keys);
            ctx.charging_growth(|ctx| self.dispatch.execute(ctx, operation, operands, reply))?;
            Ok(before + self.command.len() + if operation.is_write() { string_bytes(ctx, &keys) } else { 0 })
        })
    }

    fn operation(&self, name: &[u8]) -> Option<&'static Operation> {
        self.dispatch.by_name(name).filter(|operation| operation.since <= self.ctx.version())
    }

    fn execute_local(&mut self, name: &[u8], arguments: &[&[u8]], reply: &mut BytesMut) -> Outcome {
        let Some((command, handler)) = self.local(name) else {
            return Err(if self.is_forbidden(name) { NOT_ALLOWED } else { UNKNOWN_COMMAND });
        };
        self.check_command(&command, KeyAccess::Implied, arguments)?;
        self.ctx.in_database(self.database, |ctx| ctx.record_script_call(arguments));
        match handler {
            Local::Reply(handler) => handler(self.ctx, &arguments[1..], reply),
            Local::Select => {
                self.database = database_index(arguments[1])?;
                reply_ok(reply)
            }
        }
    }

    fn local(&self, name: &[u8]) -> Option<(Command, Local)> {
        local::find(name).filter(|(command, _)| match command.name {
            "select" => self.ctx.behavior().scripts_select,
            "info" => self.ctx.behavior().scripts_call_info,
            _ => true,
        })
    }

    fn is_forbidden(&self, name: &[u8]) -> bool {
        let is_in = |names: &str| names.split(' ').any(|forbidden| is(name, forbidden));
        is_in(FORBIDDEN) || self.ctx.behavior().forbids_admin_in_scripts && is_in(FORBIDDEN_ADMIN)
    }

    /// The order of the checks, here and in `check_data_access`, is that of Redis.
    fn check_command(&self, command: &Command, access: KeyAccess, arguments: &[&[u8]]) -> Outcome {
        if !command.takes(arguments.len()) {
            return Err(invalid("Wrong number of args calling Redis command from script"));
        }
        if command.flags.has(Flags::NOSCRIPT) {
            return Err(NOT_ALLOWED);
        }
        self.grant.map_or(Ok(()), |grant| grant.check(command, access, arguments))
    }

    fn check_data_access(&self, operation: &Operation, keys: &[&[u8]]) -> Outcome {
        let Command { name, flags, .. } = operation.command;
        if operation.is_write() && self.ctx.is_read_only() {
            return Err(invalid("Write commands are not allowed from read-only scripts."));
        }
        if flags.has(Flags::DENYOOM) && self.is_out_of_memory {
            return Err(CommandError::OutOfMemory);
        }
        let shards = self.ctx.store().shards;
        if operation.command.keys.is_none() && !flags.has(Flags::PUBSUB) && shards.groups() > 1 {
            return Err(invalid(format!(
                "'{name}' is about all keys, and a script of this cluster sees those of one group; call it \
                 outside of scripts"
            )));
        }
        let Some(key) = keys.iter().find(|key| shards.group_of(key) != self.group) else { return Ok(()) };
        let key = String::from_utf8_lossy(key.get(..64).unwrap_or(key));
        Err(invalid(format!(
            "Script attempted to access the key '{key}', which another group serves than the first key in \
             KEYS; give keys that belong together one hash tag, as in {{tag}}{key}, and name one of them in \
             KEYS"
        )))
    }
}

/// The size of the strings stored at these keys.
fn string_bytes(ctx: &Context<'_>, keys: &[&[u8]]) -> usize {
    keys.iter().filter_map(|key| ctx.get(key)).map(|record| ctx.touched_string_bytes(record)).sum()
}

const UNKNOWN_COMMAND: CommandError =
    CommandError::Invalid(Cow::Borrowed("Unknown Redis command called from script"));
const NOT_ALLOWED: CommandError =
    CommandError::Invalid(Cow::Borrowed("This Redis command is not allowed from script"));

impl Host for Caller<'_, '_> {
    fn call(&mut self, arguments: &[&[u8]], _: Version, reply: &mut BytesMut) -> u64 {
        let before = self.ctx.budget();
        let outcome = self.execute(arguments, reply);
        self.argument_bytes += arguments.iter().map(|argument| argument.len() as u64).sum::<u64>();
        let charged = self.steps(before - self.ctx.budget());
        self.charged += charged;
        let touched = *outcome.as_ref().unwrap_or(&0);
        finish_reply(outcome.map(drop), reply);
        normalize_nulls(reply);
        let call = self.ctx.cost(cost::SCRIPT_CALL, 1)
            + self.ctx.cost(cost::SCRIPT_CALL_ARGUMENT, arguments.len())
            + self.ctx.cost(cost::SCRIPT_CALL_BYTES, touched + reply.len());
        // No budget covers this many steps, so the script ends.
        if self.has_passed_too_much() { u64::MAX } else { charged + self.steps(call) }
    }

    fn is_permitted(&mut self, arguments: &[&[u8]]) -> (Option<bool>, u64) {
        let name = arguments.first().copied().unwrap_or_default();
        let known = self.operation(name).map(|operation| (operation.command, operation.key_access));
        let is_permitted = match known.or_else(|| Some((self.local(name)?.0, KeyAccess::Implied))) {
            Some((command, access)) if !command.flags.has(Flags::NOSCRIPT) => {
                Some(self.grant.is_none_or(|grant| grant.check(&command, access, arguments).is_ok()))
            }
            // A grant lists only the commands that scripts can call. For any other known command, report
            // whether the user is unrestricted.
            known => (known.is_some() || self.is_forbidden(name)).then_some(self.grant.is_none()),
        };
        let call =
            self.ctx.cost(cost::SCRIPT_CALL, 1) + self.ctx.cost(cost::SCRIPT_CALL_ARGUMENT, arguments.len());
        (is_permitted, self.steps(call))
    }

    fn library_call_steps(&self) -> u64 {
        self.steps(self.ctx.cost(cost::SCRIPT_LIBRARY_CALL, 1))
    }

    fn memory_limit(&self) -> Option<u64> {
        self.ctx.limits().script_memory(self.ctx.store().memory_limit())
    }

    fn memory_gate(&self) -> Option<&'static MemoryGate> {
        self.ctx.store().memory_limit().map(|_| self.gate)
    }

    fn log(&mut self, level: u8, message: &[u8]) {
        self.log.write(level, message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        dispatch::dispatcher::Dispatcher,
        testing::{context, store_before_v4},
    };

    /// Replicas with different costs would stop a long script at different points.
    #[test]
    fn a_call_costs_the_same_in_every_release() {
        static GATE: MemoryGate = MemoryGate::new();
        let mut store = store_before_v4();
        let members = ["missing"; 1_000].map(str::as_bytes);
        let positions = [&[&b"GEOPOS"[..], b"key"], &members[..]].concat();
        for (call, steps) in [(&positions[..], 10_348), (&[b"GET", b"key"], 4)] {
            let mut ctx = context(&mut store);
            let mut caller = Caller::new(&Dispatcher, &mut ctx, &[b"key"], None, &GATE, false);
            let mut reply = BytesMut::new();
            let counted = caller.call(call, Version::Two, &mut reply);
            assert_eq!(counted, steps, "{}", String::from_utf8_lossy(&reply));
        }
    }
}
