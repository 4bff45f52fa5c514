//! `CLIENT`.

use kvstore_engine::{CommandError::Syntax, Flags};

use super::{client_admin, tracking};
use crate::{
    coordinator::invalid,
    resp::{excerpt, is, write},
    server::context::{ALWAYS, Context, HandlerResult, Row, run_async},
    services::{
        catalog::{Subcommand, Traits},
        clients::{ReplyMode, Session},
    },
};

pub(super) const ROWS: &[Row] =
    &[Row::new("client", -2, ALWAYS.and(Flags::NOSCRIPT), run_async!(client), "Manages client connections")
        .group("connection")
        .traits(Traits::SENTINEL.and(Traits::NOT_PAUSED).and(Traits::KEEPS_CACHING))
        .subcommands(SUBCOMMANDS)];

const FILTERS: &str = "[ID <id> ...] [TYPE (NORMAL|MASTER|PRIMARY|REPLICA|SLAVE|PUBSUB)] [USER <user>] \
    [ADDR <ip:port>] [LADDR <ip:port>] [IP <ip>] [SKIPME (YES|NO)] [MAXAGE <seconds>] [IDLE <seconds>] [NAME <name>] \
    [FLAGS <flags>] [LIB-NAME <name>] [LIB-VER <version>] [DB <database>] [CAPA <letters>] [<NOT-filter> <value>]";
const TRACKING: &str = "(ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN] [OPTOUT] [NOLOOP]";

const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand::new("caching", 3, "(YES|NO)", "Choose whether the next command's keys are tracked")
        .sets_context(),
    Subcommand::new("capa", -3, "<capability> ...", "Declare what this client supports"),
    Subcommand::new("getname", 2, "", "Return this connection's name"),
    Subcommand::new("getredir", 2, "", "Return the client that receives this connection's invalidations"),
    Subcommand::new("id", 2, "", "Return this connection's ID"),
    Subcommand::new("info", 2, "", "Return information about this connection"),
    Subcommand::new("kill", -3, FILTERS, "Disconnect the clients that match, or the one at <ip:port>")
        .admin(),
    Subcommand::new("list", -2, FILTERS, "Return the connected clients").admin(),
    Subcommand::new("no-evict", 3, "(ON|OFF)", "Exempt this connection from maxmemory-clients").admin(),
    Subcommand::new("no-touch", 3, "(ON|OFF)", "Keep this connection's reads from affecting eviction"),
    Subcommand::new("pause", -3, "<timeout> [WRITE|ALL]", "Suspend all clients for <timeout> ms").admin(),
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

async fn client(cx: &mut Context<'_>) -> HandlerResult {
    let options = cx.args.skip(2);
    match cx.subcommand {
        "caching" => return tracking::caching(cx),
        "capa" => {
            cx.session.follows_redirects |= options.from(0).any(|capability| is(capability, "REDIRECT"));
            return cx.session_changed();
        }
        "getname" if cx.session.name.is_empty() => write::null(cx.reply),
        "getname" => write::bulk(cx.reply, cx.session.name.as_bytes()),
        "getredir" => write::integer(cx.reply, cx.session.tracking_redirect()),
        "id" => write::count(cx.reply, cx.session.id),
        "info" => write::bulk(cx.reply, cx.session.describe(&cx.env.table.catalog).as_bytes()),
        "kill" | "list" | "pause" | "unblock" | "unpause" => return client_admin::run_on_all_nodes(cx).await,
        "no-evict" if is(options.get(0), "ON") || is(options.get(0), "OFF") => {
            cx.session.no_evict = is(options.get(0), "ON");
            return cx.session_changed();
        }
        "reply" => return set_reply_mode(cx, options.get(0)),
        "setinfo" => return set_info(cx, options.get(0), options.get(1)),
        "setname" => return cx.session.set_name(options.get(0)).and_then(|()| cx.session_changed()),
        "tracking" => return tracking::tracking(cx).await,
        "trackinginfo" => tracking::info(cx),
        "no-touch" if is(options.get(0), "ON") || is(options.get(0), "OFF") => {
            cx.session.no_touch = is(options.get(0), "ON");
            return cx.ok();
        }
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

fn set_reply_mode(cx: &mut Context<'_>, mode: &[u8]) -> HandlerResult {
    let modes = [("ON", ReplyMode::On), ("OFF", ReplyMode::Off), ("SKIP", ReplyMode::SkipTwo)];
    cx.session.reply_mode = modes.into_iter().find(|(name, _)| is(mode, name)).ok_or(Syntax)?.1;
    if cx.session.reply_mode == ReplyMode::On { cx.ok() } else { Ok(()) }
}
