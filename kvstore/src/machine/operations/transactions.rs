//! Transactions: commands that are carried out as one, if what they rely on is as it was.
//!
//! The operands are the number of guards, then for each of them a database, a key and its revision, and then the commands, each
//! in the form that it has on the log. The reply is an array of the commands' replies, errors among them, or a null if a
//! guard does not hold. An error undoes nothing, as in Redis.
//!
//! However much a client asks for, the other replicas and the next start have to do it too. So a transaction that touches
//! too much is undone and refused, by a count that is the same everywhere.

use bytes::BytesMut;

use super::{
    super::{
        Record, Refused, State,
        codec::{self, Operands},
        settle, settle_gaps,
    },
    Action, COMMAND_STEPS, Known, MAX_REPLY_BYTES, Operation, Outcome, known, not_an_integer, reads, writes,
};
use crate::resp::{number, write};

operations! {
    /// Carries commands out as one, if keys still have these revisions: `guards (key revision)* command*`.
    EXEC = writes(260, exec).stores().timed();
    /// As `EXEC`, for commands that only read.
    EXEC_READ = reads(261, exec_read).timed();
}

/// How many bytes of keys, values and replies a transaction may touch.
const MAX_TOUCHED_BYTES: usize = 256 << 20;
/// What a command costs that touches nothing.
const COMMAND_BYTES: usize = 64;

/// Runs a transaction that writes.
fn exec(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let Some(commands) = guarded(state, operands)? else {
        write::null(reply);
        return Ok(());
    };
    let span = state.begin();
    let mut replies = Replies::new(reply, commands.len());
    for command in &commands {
        let done = state.in_database(command.database, |state| {
            replies.add(touched(state, &command.operands), |reply| {
                state.run(command.known, command.operands.clone(), reply)?;
                settle_gaps(reply);
                Ok(())
            })?;
            check_steps(state)
        });
        if done.is_err() {
            state.undo(&span);
            return done;
        }
    }
    state.keep(&span);
    Ok(())
}

/// Runs a transaction that only reads.
fn exec_read(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let Some(commands) = guarded(state, operands)? else {
        write::null(reply);
        return Ok(());
    };
    let mut replies = Replies::new(reply, commands.len());
    let mut seen = state.seen_from(state.selected());
    for command in &commands {
        if command.database != seen.selected() {
            seen = state.seen_from(command.database);
        }
        seen.work(COMMAND_STEPS);
        replies.add(touched(&seen, &command.operands), |reply| match command.known.action {
            Action::Read(run) => run(&seen, command.operands.clone(), reply),
            Action::Write(_) => Err(Refused::new("ERR this operation writes; it must be proposed")),
        })?;
        state.count_work_of(&seen);
        check_steps(state)?;
    }
    Ok(())
}

struct Command<'a> {
    known: &'static Known,
    database: u8,
    operands: Operands<'a>,
}

impl<'a> Command<'a> {
    fn read(bytes: &'a [u8]) -> Result<Self, Refused> {
        let (code, operands) = codec::decode(bytes)?;
        if [EXEC.code, EXEC_READ.code].contains(&code) {
            return Err(Refused::new("ERR a transaction cannot be part of another one"));
        }
        let known = known(code).ok_or_else(|| Refused::new("ERR unknown operation in a transaction"))?;
        Ok(Self { known, database: codec::facts(bytes).database, operands })
    }
}

/// The commands, unless something that they rely on has changed.
fn guarded<'a>(state: &State, mut operands: Operands<'a>) -> Result<Option<Vec<Command<'a>>>, Refused> {
    let number = |operand: &[u8]| number::integer(operand).ok_or_else(not_an_integer);
    for _ in 0..number(operands.required()?)? {
        let database = u8::try_from(number(operands.required()?)?).map_err(|_| not_an_integer())?;
        let (key, revision) = (operands.required()?, operands.required()?);
        let now = state.record(database, key).map_or(0, Record::revision);
        if u64::try_from(number(revision)?) != Ok(now) {
            return Ok(None);
        }
    }
    Ok(Some(operands.map(Command::read).collect::<Result<_, _>>()?))
}

/// How many bytes a command touches: its operands, and the values of those that are keys.
fn touched(state: &State, operands: &Operands<'_>) -> usize {
    let of = |operand: &[u8]| {
        let value = state.space.get(operand).map_or(0, |record| record.value().len());
        operand.len() + value
    };
    COMMAND_BYTES + operands.clone().map(of).sum::<usize>()
}

fn too_much(what: &str) -> Refused {
    Refused(format!("ERR the transaction {what}; nothing of it has happened, divide it"))
}

/// An error says that the commands so far have taken too long.
fn check_steps(state: &State) -> Outcome {
    if state.steps() > 0 { Ok(()) } else { Err(too_much("takes too long")) }
}

/// The replies to the commands, and how much these have touched.
struct Replies<'a> {
    all: &'a mut BytesMut,
    touched_bytes: usize,
}

impl<'a> Replies<'a> {
    fn new(all: &'a mut BytesMut, commands: usize) -> Self {
        write::array(all, commands);
        Self { all, touched_bytes: 0 }
    }

    /// Runs a command that touches so much; an error says that it was too much for all of them.
    fn add(&mut self, touches: usize, run: impl FnOnce(&mut BytesMut) -> Outcome) -> Outcome {
        let mut own = self.all.split_off(self.all.len());
        let outcome = run(&mut own);
        settle(outcome, &mut own);
        self.touched_bytes += touches + own.len();
        self.all.unsplit(own);
        if self.touched_bytes <= MAX_TOUCHED_BYTES && self.all.len() <= MAX_REPLY_BYTES {
            return Ok(());
        }
        Err(too_much(&format!(
            "touches more than {MAX_TOUCHED_BYTES} bytes, or answers more than {MAX_REPLY_BYTES}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{
        Level,
        codec::Code,
        operations::{GEOPOS, GET, SETRANGE},
    };

    #[test]
    fn a_place_that_is_missing_is_a_missing_array_and_in_the_log_a_null() {
        let mut state = State::default();
        state.level = Level::NEWEST;
        let geopos = codec::encoded(0, GEOPOS.code, [&b"k"[..], b"a"]);
        for (run, expected) in [(EXEC_READ, "*1\r\n^1\r\n*-1\r\n"), (EXEC, "*1\r\n*1\r\n_\r\n")] {
            let transaction = codec::encoded(0, run.code, [&b"0"[..], &geopos]);
            let (code, operands) = codec::decode(&transaction).unwrap();
            let mut reply = BytesMut::new();
            state.start(None);
            state.run(known(code).unwrap(), operands, &mut reply).unwrap();
            assert_eq!(reply, expected);
        }
    }

    #[test]
    fn a_transaction_that_answers_too_much_leaves_nothing_behind() {
        let mut state = State::default();
        state.level = Level::NEWEST;
        let command = |code: Code, args: &[&[u8]]| codec::encoded(0, code, args.iter().copied());
        // A large value of a few bytes, read until the replies are too long.
        let grow = command(SETRANGE.code, &[b"k", b"15000000", b"x"]);
        let get = command(GET.code, &[b"k"]);
        let transaction = command(EXEC.code, &[b"0", &grow, &get, &get, &get, &get, &get]);
        let (_, operands) = codec::decode(&transaction).unwrap();
        let refused = exec(&mut state, operands, &mut BytesMut::new()).unwrap_err();
        assert!(refused.0.contains("nothing of it has happened"), "{}", refused.0);
        assert!(state.space.get(b"k").is_none(), "and that is so");
    }
}
