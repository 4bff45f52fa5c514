//! What helps to find out why something is slow or large: `SLOWLOG`, `LATENCY`, `MEMORY`.

use std::time::Duration;

use bytes::BytesMut;

use super::{
    ALWAYS, COMMANDS, Context, Flags, Keys, Row, Run, Told, find,
    subcommands::{Subcommand, named},
};
use crate::{
    machine::operations as op,
    resp::{is, number, write},
    server::{
        Shared,
        metrics::process_usage,
        texts::{SYNTAX_ERROR, ok, texts},
    },
};

pub(super) const ROWS: &[Row] = &[
    Row::new("latency", -2, ALWAYS.and(Flags::NOSCRIPT), Run::Now(latency), "Tells how long commands take")
        .subcommands(LATENCY),
    Row::new(
        "memory",
        -2,
        Flags::NONE,
        Run::Later(|cx| Box::pin(memory(cx))),
        "Tells how much memory is used",
    )
    .subcommands(MEMORY),
    Row::new(
        "monitor",
        1,
        ALWAYS.and(Flags::NOSCRIPT).and(Flags::ADMIN),
        Run::Now(monitor),
        "Shows what clients send",
    ),
    Row::new("slowlog", -2, ALWAYS, Run::Now(slow_log), "Returns commands that took long on this node")
        .subcommands(SLOWLOG),
];

const SLOWLOG: &[Subcommand] = &[
    Subcommand::new(
        "get",
        -2,
        "[<count>]",
        "Return the newest entries: id, time, microseconds, command, client, its name",
    )
    .admin(),
    Subcommand::new("len", 2, "", "Return how many there are").admin(),
    Subcommand::new("reset", 2, "", "Forget them").admin(),
];

fn slow_log(cx: &mut Context<'_>) -> Told {
    let Context { shared, args, reply, .. } = cx;
    match named("slowlog", SLOWLOG, *args, reply) {
        Some("get") => {
            let most = if args.len() == 2 { Some(10) } else { number::integer(args.get(2)) };
            let most =
                most.filter(|most| *most >= -1).ok_or("ERR count should be greater than or equal to -1")?;
            let entries = shared.slow_log.entries(usize::try_from(most).unwrap_or(usize::MAX));
            write::array(reply, entries.len());
            for entry in entries {
                write::array(reply, 6);
                write::count(reply, entry.id);
                write::count(reply, entry.at);
                write::count(reply, entry.took.as_micros() as u64);
                write::array(reply, entry.args.len());
                for arg in &entry.args {
                    write::bulk(reply, arg);
                }
                texts(reply, &[&entry.client, &entry.client_name]);
            }
        }
        Some("len") => write::count(reply, shared.slow_log.entries(usize::MAX).len() as u64),
        Some(_) => {
            shared.slow_log.forget();
            ok(reply);
        }
        None => {}
    }
    Ok(())
}

fn monitor(cx: &mut Context<'_>) -> Told {
    cx.shared.monitors.add(cx.session);
    ok(cx.reply);
    Ok(())
}

const LATENCY: &[Subcommand] = &[
    Subcommand::new("doctor", 2, "", "Return what to look at").admin(),
    Subcommand::new("graph", 3, "<event>", "Refused: events are not kept, see /metrics").admin(),
    Subcommand::new(
        "histogram",
        -2,
        "[<command> ...]",
        "Return how long commands took since the start of this node",
    )
    .admin(),
    Subcommand::new("history", 3, "<event>", "Return nothing: events are not kept, see /metrics").admin(),
    Subcommand::new("latest", 2, "", "Return nothing: events are not kept, see /metrics").admin(),
    Subcommand::new("reset", -2, "[<event> ...]", "Return 0: events are not kept").admin(),
];

fn latency(cx: &mut Context<'_>) -> Told {
    let Context { shared, args, reply, .. } = cx;
    match named("latency", LATENCY, *args, reply) {
        Some("histogram") => {
            let all = || (0..COMMANDS.len()).collect::<Vec<_>>();
            let wanted = if args.len() == 2 { all() } else { args.from(2).filter_map(find).collect() };
            histograms(shared, &wanted, reply);
        }
        Some("latest" | "history") => write::array(reply, 0),
        Some("reset") => write::integer(reply, 0),
        Some("doctor") => {
            let slow = shared.slow_log.entries(usize::MAX).len();
            let told = format!(
                "{slow} slow commands are remembered, see SLOWLOG GET; /metrics has how long the disk takes \
                 (paxos_log_sync_duration_seconds) and the others (paxos_peer_rtt_seconds)"
            );
            write::bulk(reply, told.as_bytes());
        }
        Some(_) => return Err("ERR events are not kept; /metrics has the times of all commands".into()),
        None => {}
    }
    Ok(())
}

/// For each command that was called: how often, and how many calls took at most so many microseconds.
fn histograms(shared: &Shared, wanted: &[usize], reply: &mut BytesMut) {
    let called = wanted.iter().map(|index| (index, shared.metrics.commands[*index].duration.snapshot()));
    let called: Vec<_> = called.filter(|(_, taken)| taken.count > 0).collect();
    write::map(reply, called.len());
    for (index, taken) in called {
        texts(reply, &[COMMANDS[*index].name]);
        write::map(reply, 2);
        texts(reply, &["calls"]);
        write::count(reply, taken.count);
        texts(reply, &["histogram_usec"]);
        let mut before = 0;
        let steps =
            taken.buckets.iter().filter(|(_, count)| std::mem::replace(&mut before, *count) != *count);
        let steps: Vec<_> = steps.collect();
        write::map(reply, steps.len());
        for (bound, count) in steps {
            let micros =
                Duration::try_from_secs_f64(*bound).map_or(i64::MAX, |bound| bound.as_micros() as i64);
            write::integer(reply, micros);
            write::count(reply, *count);
        }
    }
}

const MEMORY: &[Subcommand] = &[
    Subcommand::new("doctor", 2, "", "Return what to look at"),
    Subcommand::new("malloc-stats", 2, "", "Refused: see STATS"),
    Subcommand::new("purge", 2, "", "Accepted, and has no effect: memory is given back by itself"),
    Subcommand::new("stats", 2, "", "Return what this node uses"),
    Subcommand::new("usage", -3, "<key> [SAMPLES <count>]", "Return how many bytes a key and its value take")
        .of_key(Flags::READONLY),
];

async fn memory(cx: &mut Context<'_>) -> Told {
    let Context { shared, args, reply, session, .. } = cx;
    match named("memory", MEMORY, *args, reply) {
        Some("usage") => {
            let is_right = match args.len() {
                3 => true,
                5 => {
                    is(args.get(3), "SAMPLES") && number::integer(args.get(4)).is_some_and(|count| count >= 0)
                }
                _ => false,
            };
            if !is_right {
                return Err(SYNTAX_ERROR.into());
            }
            let group = shared.group_for(Keys::between(2, 2, 1), *args, session, true)?;
            let query = shared.query(&op::MEMORY_USAGE, session.database, [args.get(2)]);
            shared.gate.wait_for(&op::MEMORY_USAGE, shared.settings.request_timeout).await;
            let answer = shared.ask(group, shared.settings.read, query).await?;
            reply.extend_from_slice(&answer);
        }
        Some("stats") => {
            let used = process_usage().map_or(0, |(_, bytes)| bytes);
            let sizes = shared.sizes().await;
            let (keys, bytes) = sizes
                .iter()
                .flatten()
                .fold((0, 0), |(keys, bytes), sizes| (keys + sizes.keys, bytes + sizes.bytes));
            let facts = [
                ("total.allocated", used),
                ("clients.normal", shared.clients.waiting_bytes() as u64),
                ("keys.count", keys),
                ("keys.bytes-per-key", bytes.checked_div(keys).unwrap_or_default()),
                ("dataset.bytes", bytes),
            ];
            write::map(reply, facts.len());
            for (name, value) in facts {
                texts(reply, &[name]);
                write::count(reply, value);
            }
        }
        Some("purge") => ok(reply),
        Some("doctor") => {
            let told = shared.room.refusal_text().unwrap_or_else(|| "there is room for more data".into());
            write::bulk(reply, told.as_bytes());
        }
        Some(_) => return Err("ERR the allocator keeps no statistics; see MEMORY STATS".into()),
        None => {}
    }
    Ok(())
}
