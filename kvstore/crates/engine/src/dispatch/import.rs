//! The operations of `kvstore import --follow`, which applies another server's replication stream.
//!
//! The importer numbers its commands, and sends a batch only after the previous one is complete. A group
//! skips the numbers that it has executed, so a batch can be retried through any node.

use super::changes;
use crate::commands::prelude::*;
use crate::exec::{Dispatch, Handler, Operation, writes_nested};
use crate::op::{EXEC, FLUSHALL, FLUSHDB};
use crate::spec::codec;
use crate::store::{Import, Store};

operations! {
    group = "";

    /// Starts an import into an empty group, and suspends expiry: `id`.
    IMPORT_BEGIN = writes(620, begin).timed();
    /// Executes commands, each encoded as in the log, and renews the lease: `id (sequence command)*`. Replies
    /// with 1, or with 0 if it ran out of budget and must be repeated.
    IMPORT_APPLY = writes_nested(621, apply).deny_oom().timed().slow();
    /// Ends an import, if it is still running, and resumes expiry: `id`.
    IMPORT_END = writes(622, end).timed();
}

/// How long an import lasts after its last operation.
const LEASE_MILLIS: u64 = 10 * 60 * 1_000;

/// Checks the operation of a log entry. From cluster version 5 on, clients cannot change keys during an
/// import. A flush ends the import instead, so that the cluster can be reused after an importer was killed.
#[inline]
pub(super) fn admit(store: &mut Store, operation: &Operation, operands: &Operands<'_>) -> Outcome {
    let Some(import) = store.import().filter(|_| store.behavior().import_locks_keys) else { return Ok(()) };
    if [FLUSHALL.code, FLUSHDB.code].contains(&operation.code) {
        store.set_import(Import { lease_end: 0, ..import });
        return Ok(());
    }
    let concerns_keys = match operation.command.group {
        "" => operation.code == EXEC.code,
        "scripting" => matches!(operation.handler, Handler::Nested(_)),
        _ => !changes::only_consumes(store, operation, operands),
    };
    if concerns_keys && operation.is_write() {
        return Err(CommandError::Verbatim(format!(
            "READONLY only 'kvstore import --follow' can write until its cutover; if it was killed, run \
             FLUSHALL, or keep its keys with KV.IMPORT END {}",
            import.id
        )));
    }
    Ok(())
}

fn unsigned(operand: &[u8]) -> Outcome<u64> {
    integer_in(operand).ok_or(CommandError::NotAnInteger)
}

fn running(ctx: &Context<'_>, id: u64) -> Option<Import> {
    ctx.store().import().filter(|import| import.id == id)
}

fn begin(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let id = unsigned(operands.required()?)?;
    if running(ctx, id).is_none() {
        // Stopping the clock would bring back expired keys that are still stored.
        if ctx.store().totals().keys > 0 {
            return Err(invalid("the cluster is not empty"));
        }
        let lease_end = ctx.time()?.saturating_add(LEASE_MILLIS);
        ctx.store_mut().begin_import(id, lease_end);
    }
    reply_ok(reply)
}

fn apply(
    dispatch: &dyn Dispatch,
    ctx: &mut Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let Some(mut import) = running(ctx, unsigned(operands.required()?)?) else {
        return Err(invalid(if ctx.behavior().import_locks_keys {
            "this import has ended: it was idle for 10 minutes, or a client flushed the cluster or ended it"
        } else {
            "this import has ended: it was idle for 10 minutes, or another one replaced it"
        }));
    };
    import.lease_end = ctx.time()?.saturating_add(LEASE_MILLIS);
    ctx.store_mut().set_import(import);
    // Stop once 1/16 of the budget is spent, so that each command has nearly a full budget to itself.
    let min_budget = ctx.budget() - ctx.budget() / 16;
    while let Some(sequence) = operands.next() {
        let sequence = unsigned(sequence)?;
        let command = operands.required()?;
        if sequence < import.next {
            continue;
        }
        if ctx.budget() < min_budget {
            return reply_integer(reply, false);
        }
        execute(dispatch, ctx, command)?;
        import.next = sequence + 1;
        ctx.store_mut().set_import(import);
    }
    reply_integer(reply, true)
}

/// The source sends only commands that succeeded, so any error means that the target has diverged.
fn execute(dispatch: &dyn Dispatch, ctx: &mut Context<'_>, command: &[u8]) -> Outcome {
    let (header, code, operands) = codec::decode_with_header(command)?;
    let operation = dispatch.by_opcode(code).filter(|operation| !operation.command.name.is_empty());
    let operation = operation.ok_or_else(|| invalid("unknown operation in an import"))?;
    ctx.charge(cost::COMMAND, 1);
    let outcome = ctx.in_database(header.database, |ctx| {
        ctx.charging_growth(|ctx| dispatch.execute(ctx, operation, operands.clone(), &mut BytesMut::new()))
    });
    outcome.map_err(|error| {
        let name = operation.command.name.to_uppercase();
        let first = kvstore_resp::excerpt(operands.clone().next().unwrap_or_default());
        invalid(format!("'{name} {first}' failed in database {}: {error}", header.database))
    })
}

fn end(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    if running(ctx, unsigned(operands.required()?)?).is_some() {
        ctx.store_mut().end_import();
    }
    reply_ok(reply)
}

#[cfg(test)]
mod tests {
    use paxos::StateMachine;

    use super::*;
    use crate::{op, testing::Replica};

    fn call(replica: &mut Replica, operation: Operation, operands: &[&[u8]]) -> String {
        let reply = replica.apply(replica.encode(&operation, operands));
        String::from_utf8_lossy(&reply).trim_end().to_owned()
    }

    fn importing() -> Replica {
        let mut replica = Replica::new();
        assert_eq!(call(&mut replica, IMPORT_BEGIN, &[b"7"]), "+OK");
        replica
    }

    /// Applies commands that are separated by semicolons, and numbered from `first` on.
    fn apply(replica: &mut Replica, first: u64, commands: &str) -> String {
        let mut operands = vec![b"7".to_vec()];
        for (command, sequence) in commands.split("; ").zip(first..) {
            let mut words = command.split(' ').map(str::as_bytes);
            let code = op::named(words.next().unwrap()).unwrap().code;
            operands.extend([sequence.to_string().into_bytes(), codec::encoded(0, code, words).to_vec()]);
        }
        call(replica, IMPORT_APPLY, &operands.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }

    #[test]
    fn a_repeated_or_late_batch_changes_nothing_even_after_a_snapshot() {
        let mut replica = importing();
        assert_eq!(apply(&mut replica, 0, "FLUSHALL; INCR n"), ":1");
        assert_eq!(apply(&mut replica, 2, "INCR n; INCR n"), ":1");
        let mut restored = replica.restored();
        assert_eq!(restored.machine.digest(), replica.machine.digest());
        assert_eq!(call(&mut restored, IMPORT_BEGIN, &[b"7"]), "+OK");
        assert_eq!(apply(&mut restored, 2, "INCR n; INCR n"), ":1");
        assert_eq!(apply(&mut restored, 0, "FLUSHALL; INCR n"), ":1");
        assert_eq!(restored.ask("GET n"), "$1 3");
    }

    #[test]
    fn a_batch_stops_at_a_command_that_fails() {
        let mut replica = importing();
        for _ in 0..2 {
            let reply = apply(&mut replica, 0, "INCR n; LPUSH n x; INCR n");
            assert!(reply.starts_with("-ERR 'LPUSH n' failed in database 0: WRONGTYPE"), "{reply}");
        }
        assert_eq!(replica.ask("GET n"), "$1 1");
    }

    #[test]
    fn an_expensive_batch_takes_several_log_entries() {
        let mut replica = importing();
        let commands = "SETRANGE a 200000000 x; INCR n; SETRANGE b 200000000 x; INCR n";
        let replies = [(); 3].map(|()| apply(&mut replica, 0, commands));
        assert_eq!(replies, [":0", ":0", ":1"]);
        assert_eq!(replica.ask("GET n"), "$1 2");
    }

    #[test]
    fn nothing_expires_until_the_import_ends() {
        let mut replica = importing();
        let past = "SET kept v PXAT 5; SET gone v; PEXPIREAT gone 5; HSET h f v; HPEXPIREAT h 5 FIELDS 1 f";
        assert_eq!(apply(&mut replica, 0, past), ":1");
        replica.now += 1_000;
        assert_eq!(replica.tick(), ":0\r\n");
        assert_eq!(apply(&mut replica, 5, "PERSIST kept; HPERSIST h FIELDS 1 f"), ":1");
        call(&mut replica, IMPORT_END, &[b"8"]);
        assert_eq!(replica.ask("EXISTS gone"), ":1");
        call(&mut replica, IMPORT_END, &[b"7"]);
        replica.check(&[("EXISTS gone", ":0"), ("GET kept", "$1 v"), ("HGET h f", "$1 v")]);
    }

    #[test]
    fn clients_cannot_write_during_an_import_but_a_flush_ends_it() {
        let mut replica = importing();
        apply(&mut replica, 0, "SET n 2");
        for write in ["INCRBY n 100", "DEL n", "SWAPDB 0 1", "EVAL return(1) 0"] {
            assert!(replica.ask(write).starts_with("-READONLY"), "{write}");
        }
        replica.check(&[("GET n", "$1 2"), ("FLUSHALL", "+OK"), ("INCR n", ":1")]);
        assert!(apply(&mut replica, 1, "INCR n").starts_with("-ERR this import has ended"));
    }

    #[test]
    fn only_deletions_pass_while_memory_is_full() {
        let mut replica = importing();
        apply(&mut replica, 0, "SET a 1; SET b 1");
        call(&mut replica, op::LIMIT_MEMORY, &[b"1", b"1", b"1", b"0"]);
        assert!(apply(&mut replica, 2, "DEL a; SET c 1").starts_with("-OOM"));
        assert_eq!(apply(&mut replica, 2, "DEL a"), ":1");
    }

    #[test]
    fn nothing_is_evicted_during_an_import() {
        assert!(
            call(&mut importing(), op::EVICT, &[b"9", b"0", b""]).starts_with("-ERR keys cannot be evicted")
        );
    }

    #[test]
    fn an_abandoned_import_ends_by_itself() {
        let mut replica = importing();
        apply(&mut replica, 0, "SET k v PXAT 5");
        assert_eq!(call(&mut replica, IMPORT_BEGIN, &[b"8"]), "-ERR the cluster is not empty");
        assert_eq!(replica.machine.store().next_expiry(), Some(replica.now + LEASE_MILLIS));
        replica.now += LEASE_MILLIS + 1;
        assert_eq!(replica.tick(), ":1\r\n");
        assert!(apply(&mut replica, 1, "PERSIST k").starts_with("-ERR this import has ended"));
    }
}
