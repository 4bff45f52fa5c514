//! Messages: who listens to which channel, and what is published there.

use super::{
    ALWAYS, Context, Flags, Keys, Row, Run, Told,
    subcommands::{Subcommand, named},
};
use crate::{
    resp::{Args, write},
    server::{Session, pubsub::subscriptions::Kind, texts::shown},
};

const fn row(
    name: &'static str,
    arity: isize,
    flags: Flags,
    run: fn(&mut Context<'_>) -> Told,
    summary: &'static str,
) -> Row {
    Row::new(name, arity, ALWAYS.and(Flags::PUBSUB).and(flags), Run::Now(run), summary).group("pubsub")
}

pub(super) const ROWS: &[Row] = &[
    row(
        "psubscribe",
        -2,
        Flags::NOSCRIPT,
        |cx| subscribe(Kind::Pattern, cx),
        "Listens to channels by patterns",
    ),
    row("publish", 3, Flags::FAST, |cx| publish(false, cx), "Sends a message to a channel"),
    row("pubsub", -2, Flags::NONE, pubsub, "Tells which channels have subscribers on this node")
        .subcommands(KNOWN),
    row("punsubscribe", -1, Flags::NOSCRIPT, |cx| unsubscribe(Kind::Pattern, cx), "Ends PSUBSCRIBE"),
    row("spublish", 3, Flags::FAST, |cx| publish(true, cx), "Sends a message to a sharded channel")
        .keys(Keys::ONE),
    row("ssubscribe", -2, Flags::NOSCRIPT, |cx| subscribe(Kind::Shard, cx), "Listens to sharded channels")
        .keys(Keys::ALL),
    row("subscribe", -2, Flags::NOSCRIPT, |cx| subscribe(Kind::Channel, cx), "Listens to channels"),
    row("sunsubscribe", -1, Flags::NOSCRIPT, |cx| unsubscribe(Kind::Shard, cx), "Ends SSUBSCRIBE")
        .keys(Keys::ALL),
    row("unsubscribe", -1, Flags::NOSCRIPT, |cx| unsubscribe(Kind::Channel, cx), "Ends SUBSCRIBE"),
];

/// What a client may send while it listens, in version 2 of the protocol: there messages look like replies.
const WHILE_LISTENING: [&str; 9] = [
    "ping",
    "psubscribe",
    "punsubscribe",
    "quit",
    "reset",
    "ssubscribe",
    "subscribe",
    "sunsubscribe",
    "unsubscribe",
];

/// The error for a client that may not send this command now.
pub(in crate::server) fn refusal(session: &Session, row: &Row, args: Args<'_>) -> Option<String> {
    let is_bound = !session.resp3 && session.line.subscriptions.are_there();
    (is_bound && !WHILE_LISTENING.contains(&row.name)).then(|| {
        let mut name = row.name.to_owned();
        if !row.subcommands.is_empty() {
            name = format!("{name}|{}", shown(args.get(1)).to_lowercase());
        }
        format!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
             context"
        )
    })
}

fn subscribe(kind: Kind, cx: &mut Context<'_>) -> Told {
    for name in cx.args.from(1) {
        if let Err(why) = cx.shared.pubsub.add(cx.session, kind, name) {
            // Those before it count.
            write::error(cx.reply, &why);
            break;
        }
        confirm(cx, kind, "subscribe", Some(name));
    }
    Ok(())
}

fn unsubscribe(kind: Kind, cx: &mut Context<'_>) -> Told {
    let all = if cx.args.len() == 1 { cx.shared.pubsub.names(cx.session.id, kind) } else { Vec::new() };
    let names: Vec<&[u8]> = cx.args.from(1).chain(all.iter().map(|name| &name[..])).collect();
    for name in &names {
        cx.shared.pubsub.remove(cx.session, kind, name);
        // Nothing comes from there once the client has heard that.
        cx.session.line.outbox.take_all(cx.ahead);
        confirm(cx, kind, "unsubscribe", Some(name));
    }
    if names.is_empty() {
        confirm(cx, kind, "unsubscribe", None);
    }
    Ok(())
}

/// Tells what was done, and to how many names the client listens now.
fn confirm(cx: &mut Context<'_>, kind: Kind, what: &str, name: Option<&[u8]>) {
    write::push(cx.reply, 3);
    write::bulk(cx.reply, format!("{}{what}", kind.prefix()).as_bytes());
    match name {
        Some(name) => write::bulk(cx.reply, name),
        None => write::null(cx.reply),
    }
    write::count(cx.reply, cx.session.line.subscriptions.shown(kind) as u64);
}

fn publish(is_sharded: bool, cx: &mut Context<'_>) -> Told {
    let receivers = cx.shared.publish(is_sharded, cx.args.get(1), cx.args.get(2));
    write::count(cx.reply, receivers);
    Ok(())
}

const KNOWN: &[Subcommand] = &[
    Subcommand::new("channels", -2, "[<pattern>]", "Return the channels that have subscribers on this node"),
    Subcommand::new("numpat", 2, "", "Return how many patterns this node's clients listen to"),
    Subcommand::new(
        "numsub",
        -2,
        "[<channel> ...]",
        "Return how many subscribers channels have on this node",
    ),
    Subcommand::new("shardchannels", -2, "[<pattern>]", "As CHANNELS, for sharded channels"),
    Subcommand::new("shardnumsub", -2, "[<channel> ...]", "As NUMSUB, for sharded channels"),
];

fn pubsub(cx: &mut Context<'_>) -> Told {
    let Context { shared, args, reply, .. } = cx;
    let Some(name) = named("pubsub", KNOWN, *args, reply) else {
        return Ok(());
    };
    let kind = if name.starts_with("shard") { Kind::Shard } else { Kind::Channel };
    match name {
        "channels" | "shardchannels" if args.len() > 3 => {
            let given = shown(args.get(1));
            return Err(format!(
                "ERR unknown subcommand or wrong number of arguments for '{given}'. Try PUBSUB HELP."
            ));
        }
        "channels" | "shardchannels" => {
            let names = shared.pubsub.active(kind, args.from(2).next());
            write::array(reply, names.len());
            names.iter().for_each(|name| write::bulk(reply, name));
        }
        "numpat" => write::count(reply, shared.pubsub.len(Kind::Pattern) as u64),
        _ => {
            write::array(reply, 2 * (args.len() - 2));
            for name in args.from(2) {
                write::bulk(reply, name);
                write::count(reply, shared.pubsub.count(kind, name) as u64);
            }
        }
    }
    Ok(())
}
