//! `CLIENT`.

use std::{net::SocketAddr, time::Duration};

use kvstore_engine::{
    CommandError::{NotAnInteger, Syntax},
    Flags,
};

use super::tracking;
use crate::{
    coordinator::{RequestError, invalid},
    resp::{Args, excerpt, is, number, write},
    server::context::{ALWAYS, Context, HandlerResult, Row, Run},
    services::{
        catalog::{Subcommand, Traits},
        clients::{ReplyMode, Session, Unblock},
    },
};

pub(super) const ROWS: &[Row] =
    &[Row::new("client", -2, ALWAYS.and(Flags::NOSCRIPT), Run::Sync(client), "Manages client connections")
        .group("connection")
        .traits(Traits::SENTINEL.and(Traits::NOT_PAUSED).and(Traits::KEEPS_CACHING))
        .subcommands(SUBCOMMANDS)];

const KILL: &str = "<ip:port> | (ID <id> | ADDR <ip:port> | LADDR <ip:port> | TYPE <type> | USER <name> | \
                    MAXAGE <seconds> | SKIPME (YES|NO)) ...";
const LIST: &str = "[TYPE (NORMAL|MASTER|REPLICA|PUBSUB) | ID <id> ...]";
const TRACKING: &str = "(ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN] [OPTOUT] [NOLOOP]";

const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand::new("caching", 3, "(YES|NO)", "Choose whether the next command's keys are tracked")
        .sets_context(),
    Subcommand::new("getname", 2, "", "Return this connection's name"),
    Subcommand::new("getredir", 2, "", "Return the client that receives this connection's invalidations"),
    Subcommand::new("id", 2, "", "Return this connection's ID"),
    Subcommand::new("info", 2, "", "Return information about this connection"),
    Subcommand::new("kill", -3, KILL, "Disconnect clients of this node").admin(),
    Subcommand::new("list", -2, LIST, "Return the clients of this node").admin(),
    Subcommand::new("no-evict", 3, "(ON|OFF)", "Accepted, but has no effect").admin(),
    Subcommand::new("no-touch", 3, "(ON|OFF)", "Accepted, but has no effect"),
    Subcommand::new("pause", -3, "<timeout> [WRITE|ALL]", "Suspend this node's clients for <timeout> ms")
        .admin(),
    Subcommand::new("reply", 3, "(ON|OFF|SKIP)", "Choose whether commands get replies").sets_context(),
    Subcommand::new(
        "setinfo",
        4,
        "(LIB-NAME|LIB-VER) <value>",
        "Set the name or version of the client library",
    ),
    Subcommand::new("setname", 3, "<name>", "Set this connection's name"),
    Subcommand::new("tracking", -3, TRACKING, "Control invalidations for client-side caching").sets_context(),
    Subcommand::new("trackinginfo", 2, "", "Return this connection's tracking options"),
    Subcommand::new("unblock", -3, "<id> [TIMEOUT|ERROR]", "Unblock a client in a blocking command").admin(),
    Subcommand::new("unpause", 2, "", "End CLIENT PAUSE").admin(),
];

/// Libraries whose cluster clients reload the slot map only when they fail to connect to a node.
const NEED_FAILED_CONNECT: [&str; 2] = ["jedis", "node-redis"];

fn client(cx: &mut Context<'_>) -> HandlerResult {
    let (services, options) = (cx.env.services, cx.args.skip(2));
    match cx.subcommand {
        "caching" => return tracking::caching(cx),
        "getname" if cx.session.name.is_empty() => write::null(cx.reply),
        "getname" => write::bulk(cx.reply, cx.session.name.as_bytes()),
        "getredir" => write::integer(cx.reply, cx.session.tracking_redirect()),
        "id" => write::count(cx.reply, cx.session.id),
        "info" => write::bulk(cx.reply, cx.session.describe(&cx.env.table.catalog).as_bytes()),
        "kill" => return kill(cx, options),
        "list" => return list(cx, options),
        "pause" => return pause(cx, options),
        "reply" => return set_reply_mode(cx, options.get(0)),
        "setinfo" => return set_info(cx, options.get(0), options.get(1)),
        "setname" => return cx.session.set_name(options.get(0)).and_then(|()| cx.session_changed()),
        "tracking" => return tracking::tracking(cx),
        "trackinginfo" => tracking::info(cx),
        "unblock" => return unblock(cx, options),
        "unpause" => {
            services.pause.end();
            return cx.ok();
        }
        // `NO-EVICT` and `NO-TOUCH`.
        _ if is(options.get(0), "ON") || is(options.get(0), "OFF") => return cx.ok(),
        _ => return Err(Syntax.into()),
    }
    Ok(())
}

fn set_info(cx: &mut Context<'_>, attribute: &[u8], value: &[u8]) -> HandlerResult {
    let field = if is(attribute, "LIB-NAME") {
        &mut cx.session.library
    } else if is(attribute, "LIB-VER") {
        &mut cx.session.library_version
    } else {
        return Err(invalid!("Unrecognized option '{}'", excerpt(attribute)));
    };
    *field = Session::label(&excerpt(attribute).to_lowercase(), value)?;
    if !cx.env.cluster.availability.is_serving() && cx.session.uses_library(&NEED_FAILED_CONNECT) {
        // Close without a reply, because libraries ignore an error from this command.
        cx.session.close();
        return Ok(());
    }
    cx.session_changed()
}

fn pause(cx: &mut Context<'_>, options: Args<'_>) -> HandlerResult {
    let millis = number::integer(options.get(0))
        .ok_or_else(|| invalid!("timeout is not an integer or out of range"))?;
    let millis = u64::try_from(millis).map_err(|_| invalid!("timeout is negative"))?;
    let only_writes = match (options.len(), options.get(1)) {
        (1, _) => false,
        (2, mode) if is(mode, "WRITE") || is(mode, "ALL") => is(mode, "WRITE"),
        _ => return Err(invalid!("CLIENT PAUSE mode must be WRITE or ALL")),
    };
    cx.env.services.pause.begin(Duration::from_millis(millis), only_writes);
    cx.ok()
}

fn unblock(cx: &mut Context<'_>, options: Args<'_>) -> HandlerResult {
    let how = match (options.len(), options.get(1)) {
        (1, _) => Unblock::Timeout,
        (2, how) if is(how, "TIMEOUT") => Unblock::Timeout,
        (2, how) if is(how, "ERROR") => Unblock::Error,
        (2, _) => return Err(invalid!("CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        _ => return Err(Syntax.into()),
    };
    let id = u64::try_from(number::integer(options.get(0)).ok_or(NotAnInteger)?).unwrap_or_default();
    let was_blocked = cx.env.services.clients.with(id, |session| session.handle.unblock(how));
    write::integer(cx.reply, was_blocked.unwrap_or_default().into());
    Ok(())
}

fn set_reply_mode(cx: &mut Context<'_>, mode: &[u8]) -> HandlerResult {
    let modes = [("ON", ReplyMode::On), ("OFF", ReplyMode::Off), ("SKIP", ReplyMode::SkipTwo)];
    cx.session.reply_mode = modes.into_iter().find(|(name, _)| is(mode, name)).ok_or(Syntax)?.1;
    if cx.session.reply_mode == ReplyMode::On { cx.ok() } else { Ok(()) }
}

/// One condition of `CLIENT KILL` or `CLIENT LIST`.
type Filter<'a> = Box<dyn Fn(&Session) -> bool + 'a>;

fn type_filter(name: &[u8]) -> Result<Filter<'static>, RequestError> {
    if is(name, "NORMAL") || is(name, "PUBSUB") {
        let is_subscribed = is(name, "PUBSUB");
        Ok(Box::new(move |session| session.handle.is_subscribed() == is_subscribed))
    } else if ["MASTER", "REPLICA", "SLAVE"].iter().any(|known| is(name, known)) {
        // Nodes do not connect to each other as clients.
        Ok(Box::new(|_| false))
    } else {
        Err(invalid!("Unknown client type '{}'", excerpt(name)))
    }
}

fn positive(arg: &[u8]) -> Option<u64> {
    number::integer(arg).and_then(|number| u64::try_from(number).ok()).filter(|number| *number > 0)
}

fn list(cx: &mut Context<'_>, options: Args<'_>) -> HandlerResult {
    let filter: Filter<'_> = match options.len() {
        0 => Box::new(|_| true),
        2 if is(options.get(0), "TYPE") => type_filter(options.get(1))?,
        2.. if is(options.get(0), "ID") => {
            let ids: Option<Vec<u64>> = options.from(1).map(positive).collect();
            let ids = ids.ok_or_else(|| invalid!("Invalid client ID"))?;
            Box::new(move |session| ids.contains(&session.id))
        }
        _ => return Err(Syntax.into()),
    };
    let catalog = &cx.env.table.catalog;
    let lines = cx.env.services.clients.collect(|session| filter(session).then(|| session.describe(catalog)));
    write::bulk(cx.reply, lines.concat().as_bytes());
    Ok(())
}

fn kill(cx: &mut Context<'_>, options: Args<'_>) -> HandlerResult {
    // An invalid address matches no client.
    let address = |text| str::from_utf8(text).ok().and_then(|text| text.parse::<SocketAddr>().ok());
    let clients = &cx.env.services.clients;
    if options.len() == 1 {
        let peer = address(options.get(0));
        let killed = clients.kill(|session| Some(session.endpoints.peer) == peer);
        return if killed == 0 { Err(invalid!("No such client")) } else { cx.ok() };
    }
    let (mut filters, mut skipped) = (Vec::<Filter<'_>>::new(), Some(cx.session.id));
    let mut rest = options.from(0);
    while let Some(option) = rest.next() {
        let value = rest.next().ok_or(Syntax)?;
        match &option.to_ascii_uppercase()[..] {
            b"ID" => {
                let id = positive(value).ok_or_else(|| invalid!("client-id should be greater than 0"))?;
                filters.push(Box::new(move |session| session.id == id));
            }
            b"MAXAGE" => {
                number::integer(value).ok_or_else(|| invalid!("maxage is not an integer or out of range"))?;
                let seconds = positive(value).ok_or_else(|| invalid!("maxage should be greater than 0"))?;
                filters.push(Box::new(move |session| session.age().as_secs() >= seconds));
            }
            b"ADDR" => filters.push(Box::new(move |session| Some(session.endpoints.peer) == address(value))),
            b"LADDR" => filters
                .push(Box::new(move |it| it.endpoints.local.is_some_and(|it| Some(it) == address(value)))),
            b"TYPE" => filters.push(type_filter(value)?),
            b"USER" => filters.push(Box::new(move |session| session.access.name().as_bytes() == value)),
            b"SKIPME" if is(value, "YES") || is(value, "NO") => {
                skipped = is(value, "YES").then_some(cx.session.id);
            }
            _ => return Err(Syntax.into()),
        }
    }
    let killed =
        clients.kill(|session| Some(session.id) != skipped && filters.iter().all(|filter| filter(session)));
    write::count(cx.reply, killed as u64);
    Ok(())
}
