//! `SLOWLOG`, `LATENCY`, `MEMORY` and `MONITOR`.

use std::time::Duration;

use kvstore_engine::{CommandError::Syntax, Flags};
use paxos_server::internal::resident_bytes;

use super::reply::{list, number_field, texts};
use crate::{
    coordinator::invalid,
    resp::{is, number, write},
    server::context::{ALWAYS, Context, HandlerResult, Row, Run, run_async},
    services::catalog::Subcommand,
};

pub(super) const ROWS: &[Row] = &[
    Row::new("latency", -2, ALWAYS.and(Flags::NOSCRIPT), Run::Sync(latency), "Reports command latencies")
        .subcommands(LATENCY),
    Row::new("memory", -2, Flags::NONE, run_async!(memory), "Reports memory usage").subcommands(MEMORY),
    Row::new(
        "monitor",
        1,
        ALWAYS.and(Flags::NOSCRIPT).and(Flags::ADMIN),
        Run::Sync(monitor),
        "Streams this node's commands",
    ),
    Row::new("slowlog", -2, ALWAYS, Run::Sync(slow_log), "Returns this node's slow commands")
        .subcommands(SLOWLOG),
];

const SLOWLOG: &[Subcommand] = &[
    Subcommand::new("get", -2, "[<count>]", "Return the newest entries").admin(),
    Subcommand::new("len", 2, "", "Return the number of entries").admin(),
    Subcommand::new("reset", 2, "", "Remove all entries").admin(),
];

const LATENCY: &[Subcommand] = &[
    Subcommand::new("doctor", 2, "", "Return advice on what to check").admin(),
    Subcommand::new("graph", 3, "<event>", "Not supported: see HISTORY").admin(),
    Subcommand::new("histogram", -2, "[<command> ...]", "Return this node's command latencies").admin(),
    Subcommand::new("history", 3, "<event>", "Return the recent latency spikes of an event").admin(),
    Subcommand::new("latest", 2, "", "Return the latest and the highest latency spike of each event").admin(),
    Subcommand::new("reset", -2, "[<event> ...]", "Remove the latency spikes of these events, or of all")
        .admin(),
];

const MEMORY: &[Subcommand] = &[
    Subcommand::new("doctor", 2, "", "Return whether memory or disk is full"),
    Subcommand::new("malloc-stats", 2, "", "Not supported: see STATS"),
    Subcommand::new("purge", 2, "", "Accepted, but has no effect: memory is released automatically"),
    Subcommand::new("stats", 2, "", "Return this node's memory usage"),
    Subcommand::new("usage", -3, "<key> [SAMPLES <count>]", "Return the size of a key and its value")
        .of_key(Flags::READONLY),
];

fn slow_log(cx: &mut Context<'_>) -> HandlerResult {
    let mut entries = cx.env.services.slow_log.entries();
    let reply = &mut *cx.reply;
    match cx.subcommand {
        "get" => {
            let count = if cx.args.len() == 2 { Some(10) } else { number::integer(cx.args.get(2)) };
            let count = count.filter(|count| *count >= -1);
            let count = count.ok_or_else(|| invalid!("count should be greater than or equal to -1"))?;
            let newest = entries.iter().take(usize::try_from(count).unwrap_or(usize::MAX));
            write::array(reply, newest.len());
            for entry in newest {
                write::array(reply, 6);
                [entry.id, entry.at, entry.duration.as_micros() as u64]
                    .into_iter()
                    .for_each(|it| write::count(reply, it));
                list(reply, &entry.args);
                texts(reply, &[&entry.client, &entry.client_name]);
            }
        }
        "len" => write::count(reply, entries.len() as u64),
        _ => {
            entries.clear();
            return cx.ok();
        }
    }
    Ok(())
}

fn monitor(cx: &mut Context<'_>) -> HandlerResult {
    cx.env.services.monitors.add(cx.session);
    cx.session.is_monitor = true;
    cx.session_changed()
}

fn latency(cx: &mut Context<'_>) -> HandlerResult {
    const EVENT: &str = "command";
    let monitor = &cx.env.services.latency;
    let is_selected = cx.args.len() == 2 || cx.args.from(2).any(|event| is(event, EVENT));
    match cx.subcommand {
        "histogram" => histograms(cx),
        "latest" => {
            let spikes = monitor.spikes();
            let Some(&[at, millis]) = spikes.samples.back() else { return cx.raw(b"*0\r\n") };
            write::array(cx.reply, 1);
            write::array(cx.reply, 4);
            texts(cx.reply, &[EVENT]);
            [at, millis, spikes.max_millis].into_iter().for_each(|number| write::count(cx.reply, number));
        }
        "history" if is_selected => {
            let samples = &monitor.spikes().samples;
            write::array(cx.reply, samples.len());
            for sample in samples {
                write::array(cx.reply, 2);
                sample.iter().for_each(|number| write::count(cx.reply, *number));
            }
        }
        "history" => write::array(cx.reply, 0),
        "reset" => {
            let had_spikes = is_selected && !std::mem::take(&mut *monitor.spikes()).samples.is_empty();
            write::integer(cx.reply, had_spikes.into());
        }
        "doctor" => {
            let advice = format!(
                "The slow log has {} entries: see SLOWLOG GET. /metrics has the latency of the disk \
                 (paxos_log_sync_duration_seconds) and of the peers (paxos_peer_rtt_seconds).",
                cx.env.services.slow_log.entries().len()
            );
            texts(cx.reply, &[&advice]);
        }
        _ => return Err(invalid!("LATENCY GRAPH is not supported; use LATENCY HISTORY")),
    }
    Ok(())
}

/// For each command that was called: the number of calls, and the cumulative count per latency bucket.
fn histograms(cx: &mut Context<'_>) {
    let is_wanted = |name: &str| {
        let container = name.split_once('|').map_or(name, |(container, _)| container);
        cx.args.len() == 2 || cx.args.from(2).any(|wanted| is(wanted, name) || is(wanted, container))
    };
    let commands = cx.env.services.stats.commands(&cx.env.services.metrics.commands).into_iter();
    let commands = commands.filter(|(name, _)| is_wanted(name)).map(|(name, stats)| (name, stats.durations));
    let called: Vec<_> = commands.filter(|(_, histogram)| histogram.count > 0).collect();
    write::map(cx.reply, called.len());
    for (name, mut histogram) in called {
        histogram.buckets.retain(|(_, count)| *count > 0);
        histogram.buckets.dedup_by_key(|(_, count)| *count);
        texts(cx.reply, &[&name]);
        write::map(cx.reply, 2);
        number_field(cx.reply, "calls", histogram.count);
        texts(cx.reply, &["histogram_usec"]);
        write::map(cx.reply, histogram.buckets.len());
        for (bound, count) in histogram.buckets {
            write::integer(
                cx.reply,
                Duration::try_from_secs_f64(bound).map_or(i64::MAX, |it| it.as_micros() as i64),
            );
            write::count(cx.reply, count);
        }
    }
}

async fn memory(cx: &mut Context<'_>) -> HandlerResult {
    let env = cx.env;
    let args = cx.args;
    match cx.subcommand {
        "usage" => {
            let has_samples =
                is(args.get(3), "SAMPLES") && number::integer(args.get(4)).is_some_and(|count| count >= 0);
            if args.len() != if has_samples { 5 } else { 3 } {
                return Err(Syntax.into());
            }
            let group = env.coordinator.route(cx.caller(), cx.spec.resolved(args).keys, args, true)?;
            let database = cx.session.database;
            let key = args.get(2).to_vec();
            match cx.inspect(group, move |it| it.database(database, None).memory_usage(&key)).await? {
                Some(bytes) => write::count(cx.reply, bytes as u64),
                None => write::null(cx.reply),
            }
            Ok(())
        }
        "stats" => {
            let tracker = &env.services.quota.memory.tracker;
            let keys = tracker.keys();
            let bytes = tracker.used_memory();
            write::map(cx.reply, 5);
            number_field(cx.reply, "total.allocated", resident_bytes().unwrap_or_default());
            number_field(cx.reply, "clients.normal", env.services.clients.memory() as u64);
            number_field(cx.reply, "keys.count", keys);
            number_field(cx.reply, "keys.bytes-per-key", bytes.checked_div(keys).unwrap_or_default());
            number_field(cx.reply, "dataset.bytes", bytes);
            Ok(())
        }
        "purge" => cx.ok(),
        "doctor" => {
            let problem = env.services.quota.error().map(|error| error.to_string());
            texts(cx.reply, &[problem.as_deref().unwrap_or("Neither memory nor disk is full.")]);
            Ok(())
        }
        _ => Err(invalid!("the allocator keeps no statistics; see MEMORY STATS")),
    }
}
