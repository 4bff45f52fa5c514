//! The commands that a script calls.

use bytes::BytesMut;

use super::{answers, grant::Grant};
use crate::{
    commands::{Command, Flags},
    lua::{Host, Version},
    machine::{
        Record, Refused, State, codec,
        operations::{self, Action, MAX_VALUE_BYTES, Operation, Outcome, too_long},
        settle, settle_gaps,
    },
    resp::is,
};

/// What the circumstances allow a script.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules<'a> {
    /// There is room for more data; else commands that would store some are refused.
    pub(super) has_room: bool,
    /// What the client may do, if that is not everything.
    pub(super) grant: Option<&'a Grant<'a>>,
}

/// The state, as a script may use it.
pub(super) enum Access<'s> {
    Read(&'s State),
    Write(&'s mut State),
}

impl Access<'_> {
    pub(super) const fn state(&self) -> &State {
        match self {
            Self::Read(state) => state,
            Self::Write(state) => state,
        }
    }
}

/// What Redis has, and forbids to scripts.
const FORBIDDEN: &str = "acl auth bgrewriteaof bgsave client config debug discard eval evalsha exec hello monitor multi psubscribe punsubscribe quit reset \
                         script select shutdown ssubscribe subscribe sunsubscribe unsubscribe unwatch wait watch";

/// What a command costs that touches nothing, in steps.
const CALL_STEPS: usize = 4;
/// So many bytes are copied or compared in a step.
const BYTES_A_STEP: usize = 32;

/// Calls commands for one script.
pub(super) struct Caller<'s> {
    access: Access<'s>,
    /// The group of the keys that the script was called with.
    group: usize,
    rules: Rules<'s>,
    has_written: bool,
    /// How many steps the commands have taken that the state has counted itself.
    counted: u64,
    /// The present command in the form that it has on the log.
    command: BytesMut,
}

impl<'s> Caller<'s> {
    pub(super) fn new(access: Access<'s>, keys: &[&[u8]], rules: Rules<'s>) -> Self {
        let group = access.state().shards.group_of(keys.first().copied().unwrap_or_default());
        Self { access, group, rules, has_written: false, counted: 0, command: BytesMut::new() }
    }

    const fn state(&self) -> &State {
        self.access.state()
    }

    /// The script has taken so many steps.
    pub(super) fn finish(&self, steps: u64) {
        self.state().work(steps.saturating_sub(self.counted));
    }

    /// Carries a command out, and says how many bytes it has touched beside its reply.
    fn execute(&mut self, arguments: &[&[u8]], reply: &mut BytesMut) -> Result<usize, Refused> {
        let (name, operands) = arguments.split_first().ok_or_else(unknown)?;
        // From clients nothing longer comes in, and snapshots hold nothing longer.
        if arguments.iter().any(|argument| argument.len() > MAX_VALUE_BYTES) {
            return Err(too_long());
        }
        let state = self.access.state();
        let Some(operation) = operations::named(name).filter(|operation| operation.since() <= state.level)
        else {
            return self.answer(name, arguments, reply).map(|()| 0);
        };
        if !operation.command.takes(arguments.len()) {
            return Err(wrong_arity());
        }
        let keys = operation.command.keys.places(arguments.len(), |at| arguments[at]);
        let keys: Vec<&[u8]> = keys.map(|at| arguments[at]).collect();
        self.check(operation, &keys, arguments)?;
        let touched = self.bytes(&keys);
        self.command.clear();
        codec::encode(&mut self.command, operation.code, operands.iter().copied());
        let (_, operands) = codec::decode(&self.command)?;
        match (operation.action, &mut self.access) {
            (Action::Read(run), access) => run(access.state(), operands, reply)?,
            (Action::Write(run), Access::Write(state)) => {
                self.has_written = true;
                run(state, operands, reply)?;
            }
            (Action::Write(_), Access::Read(_)) => return Err(read_only()),
        }
        Ok(touched + self.command.len() + if operation.is_write() { self.bytes(&keys) } else { 0 })
    }

    /// Whether the script may run a command on these keys, asked in Redis' order.
    fn check(&self, operation: &Operation, keys: &[&[u8]], arguments: &[&[u8]]) -> Outcome {
        let Command { name, flags, .. } = operation.command;
        if flags.has(Flags::NOSCRIPT) {
            return Err(forbidden());
        }
        let is_about_channels = flags.has(Flags::PUBSUB);
        if let Some(grant) = self.rules.grant {
            grant.check(&operation.command, arguments)?;
        }
        if operation.is_write() && matches!(self.access, Access::Read(_)) {
            return Err(read_only());
        }
        // Who has begun to write may end it.
        if flags.has(Flags::DENYOOM) && !self.rules.has_room && !self.has_written {
            return Err(Refused::new("OOM command not allowed when used memory > 'maxmemory'."));
        }
        let shards = self.state().shards;
        if operation.command.keys.is_none() && !is_about_channels && shards.groups() > 1 {
            return Err(about_all_keys(name));
        }
        keys.iter().find(|key| shards.group_of(key) != self.group).map_or(Ok(()), |key| Err(elsewhere(key)))
    }

    fn answer(&self, name: &[u8], arguments: &[&[u8]], reply: &mut BytesMut) -> Outcome {
        let Some((command, answer)) = answers::find(name) else {
            let is_forbidden = FORBIDDEN.split(' ').any(|known| is(name, known));
            return Err(if is_forbidden { forbidden() } else { unknown() });
        };
        if !command.takes(arguments.len()) {
            return Err(wrong_arity());
        }
        if let Some(grant) = self.rules.grant {
            grant.check(&command, arguments)?;
        }
        answer(self.state(), &arguments[1..], reply)
    }

    /// How many bytes are stored under these keys.
    fn bytes(&self, keys: &[&[u8]]) -> usize {
        let records = keys.iter().filter_map(|key| self.state().space.get(key));
        records.map(|record: &Record| record.value().len()).sum()
    }
}

impl Host for Caller<'_> {
    fn call(&mut self, arguments: &[&[u8]], _: Version, reply: &mut BytesMut) -> u64 {
        let before = self.state().steps();
        let outcome = self.execute(arguments, reply);
        let counted = before - self.state().steps();
        self.counted += counted;
        let touched = *outcome.as_ref().unwrap_or(&0);
        settle(outcome.map(drop), reply);
        settle_gaps(reply);
        counted + (CALL_STEPS + (touched + reply.len()) / BYTES_A_STEP) as u64
    }

    fn log(&mut self, level: u8, message: &[u8]) {
        let message = String::from_utf8_lossy(message);
        match level {
            3 => tracing::warn!(%message, "a script says"),
            2 => tracing::info!(%message, "a script says"),
            _ => tracing::debug!(%message, "a script says"),
        }
    }
}

fn unknown() -> Refused {
    Refused::new("ERR Unknown Redis command called from script")
}

fn wrong_arity() -> Refused {
    Refused::new("ERR Wrong number of args calling Redis command from script")
}

fn forbidden() -> Refused {
    Refused::new("ERR This Redis command is not allowed from script")
}

fn read_only() -> Refused {
    Refused::new("ERR Write commands are not allowed from read-only scripts.")
}

fn about_all_keys(name: &str) -> Refused {
    Refused(format!(
        "ERR '{name}' is about all keys, and a script of this cluster sees those of one group; call it outside of scripts"
    ))
}

fn elsewhere(key: &[u8]) -> Refused {
    let key = String::from_utf8_lossy(key.get(..64).unwrap_or(key));
    Refused(format!(
        "ERR Script attempted to access the key '{key}', which another group serves than the first key in KEYS; \
         give keys that belong together one hash tag, as in {{tag}}{key}, and name one of them in KEYS"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Level;

    /// Replicas that count differently stop a long script at different places.
    #[test]
    fn a_call_costs_the_same_in_every_release() {
        let mut state = State::default();
        state.level = Level::NEWEST;
        state.start(None);
        let members = ["missing"; 1_000].map(str::as_bytes);
        let places = [&[&b"GEOPOS"[..], b"key"], &members[..]].concat();
        for (call, steps) in [(&places[..], 10_348), (&[b"GET", b"key"], 4)] {
            let rules = Rules { has_room: true, grant: None };
            let mut caller = Caller::new(Access::Read(&state), &[b"key"], rules);
            let mut reply = BytesMut::new();
            let counted = caller.call(call, Version::Two, &mut reply);
            assert_eq!(counted, steps, "{}", String::from_utf8_lossy(&reply));
        }
    }
}
