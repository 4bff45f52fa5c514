//! `CLIENT`: what a connection says of itself and is told of the others.

use std::{net::SocketAddr, time::Duration};

use bytes::BytesMut;

use super::{
    ALWAYS, COMMANDS, Context, Flags, Row, Run, Told,
    subcommands::{Subcommand, named},
    tracking,
};
use crate::{
    resp::{Args, is, number, write},
    server::{
        Session, Shared, availability,
        pubsub::subscriptions::Kind,
        session::Muted,
        texts::{SYNTAX_ERROR, ok, shown},
        tracking::choice::{Choice, Mode},
        waits::Unblock,
    },
};

pub(super) const ROWS: &[Row] = &[Row::new(
    "client",
    -2,
    ALWAYS.and(Flags::NOSCRIPT),
    Run::Now(client),
    "Names, lists and disconnects connections",
)
.group("connection")
.subcommands(KNOWN)];

const KNOWN: &[Subcommand] = &[
    Subcommand::new(
        "caching",
        3,
        "(YES|NO)",
        "Whether the client keeps what the next command reads, if TRACKING asks",
    ),
    Subcommand::new("getname", 2, "", "Return this connection's name"),
    Subcommand::new("getredir", 2, "", "Return the client that is told of changed keys instead of this one"),
    Subcommand::new("id", 2, "", "Return this connection's id"),
    Subcommand::new("info", 2, "", "Return what is known of this connection"),
    Subcommand::new(
        "kill",
        -3,
        "<ip:port> | (ID <id> | ADDR <ip:port> | LADDR <ip:port> | TYPE <type> | USER <name> | SKIPME (YES|NO)) ...",
        "Disconnect clients of this node",
    ).admin(),
    Subcommand::new(
        "list",
        -2,
        "[TYPE (NORMAL|MASTER|REPLICA|PUBSUB) | ID <id> ...]",
        "Return the clients of this node",
    ).admin(),
    Subcommand::new("no-evict", 3, "(ON|OFF)", "Accepted, and has no effect").admin(),
    Subcommand::new("no-touch", 3, "(ON|OFF)", "Accepted, and has no effect"),
    Subcommand::new(
        "pause",
        -3,
        "<timeout> [WRITE|ALL]",
        "Have the commands of this node's clients wait for so many milliseconds",
    ).admin(),
    Subcommand::new("reply", 3, "(ON|OFF|SKIP)", "Whether commands are answered"),
    Subcommand::new("setinfo", 4, "(LIB-NAME|LIB-VER) <value>", "Tell of the client's library"),
    Subcommand::new("setname", 3, "<name>", "Name this connection"),
    Subcommand::new(
        "tracking",
        -3,
        "(ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> ...] [OPTIN] [OPTOUT] [NOLOOP]",
        "Tell this client when keys change that it has read",
    ),
    Subcommand::new("trackinginfo", 2, "", "Return how keys are tracked for this connection"),
    Subcommand::new("unblock", -3, "<id> [TIMEOUT|ERROR]", "End the wait of a client in a blocking command").admin(),
    Subcommand::new("unpause", 2, "", "End PAUSE").admin(),
];

fn client(cx: &mut Context<'_>) -> Told {
    let Some(name) = named("client", KNOWN, cx.args, cx.reply) else {
        return Ok(());
    };
    let Context { shared, session, args, reply, .. } = cx;
    let is_switch = || is(args.get(2), "ON") || is(args.get(2), "OFF");
    match name {
        "caching" => tracking::caching(cx),
        "getredir" => tracking::getredir(cx),
        "tracking" => tracking::tracking(cx),
        "trackinginfo" => tracking::trackinginfo(cx),
        "kill" => kill(shared, session, args.skip(2), reply),
        "list" => list(shared, args.skip(2), reply),
        "no-evict" | "no-touch" if !is_switch() => Err(SYNTAX_ERROR.into()),
        "pause" => pause(shared, args.skip(2), reply),
        "unblock" => unblock(shared, args.skip(2), reply),
        "unpause" => {
            shared.pause.end();
            ok(reply);
            Ok(())
        }
        "reply" => mute(session, args.get(2), reply),
        "setinfo" => {
            set_info(shared, session, *args, reply)?;
            if availability::fails_handshake(shared, session) {
                // No reply: libraries ignore an error here.
                reply.clear();
                session.close = true;
            }
            Ok(())
        }
        "setname" => set_name(shared, session, args.get(2), reply),
        _ => {
            tell(name, session, reply);
            Ok(())
        }
    }
}

fn tell(name: &str, session: &Session, reply: &mut BytesMut) {
    match name {
        "getname" if session.name.is_empty() => write::null(reply),
        "getname" => write::bulk(reply, session.name.as_bytes()),
        "id" => write::count(reply, session.id),
        "info" => write::bulk(reply, describe(session).as_bytes()),
        _ => ok(reply),
    }
}

/// The longest name that a client may give itself, in bytes.
const MAX_NAME_BYTES: usize = 256;

pub(super) const BAD_NAME: &str = "ERR Client names cannot contain spaces, newlines or special characters.";

/// Whether a client may call itself so.
pub(super) fn is_valid(text: &[u8]) -> bool {
    text.len() <= MAX_NAME_BYTES && text.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

fn set_name(shared: &Shared, session: &mut Session, name: &[u8], reply: &mut BytesMut) -> Told {
    if !is_valid(name) {
        return Err(BAD_NAME.into());
    }
    session.name = String::from_utf8_lossy(name).into_owned();
    shared.clients.update(session);
    ok(reply);
    Ok(())
}

fn set_info(shared: &Shared, session: &mut Session, args: Args<'_>, reply: &mut BytesMut) -> Told {
    let (attribute, value) = (args.get(2), args.get(3));
    let place = if is(attribute, "LIB-NAME") {
        &mut session.library.0
    } else if is(attribute, "LIB-VER") {
        &mut session.library.1
    } else {
        return Err(format!("ERR Unrecognized option '{}'", shown(attribute)));
    };
    if !is_valid(value) {
        let attribute = shown(attribute).to_lowercase();
        return Err(format!("ERR {attribute} cannot contain spaces, newlines or special characters."));
    }
    *place = String::from_utf8_lossy(value).into_owned();
    shared.clients.update(session);
    ok(reply);
    Ok(())
}

fn pause(shared: &Shared, options: Args<'_>, reply: &mut BytesMut) -> Told {
    let millis = number::integer(options.get(0)).ok_or("ERR timeout is not an integer or out of range")?;
    let millis = u64::try_from(millis).map_err(|_| "ERR timeout is negative")?;
    let only_writes = match options.get(1) {
        b"" if options.len() == 1 => false,
        mode if options.len() == 2 && is(mode, "WRITE") => true,
        mode if options.len() == 2 && is(mode, "ALL") => false,
        _ => return Err("ERR CLIENT PAUSE mode must be WRITE or ALL".into()),
    };
    shared.pause.begin(Duration::from_millis(millis), only_writes);
    ok(reply);
    Ok(())
}

fn unblock(shared: &Shared, options: Args<'_>, reply: &mut BytesMut) -> Told {
    let how = match options.get(1) {
        b"" if options.len() == 1 => Unblock::Timeout,
        how if options.len() == 2 && is(how, "TIMEOUT") => Unblock::Timeout,
        how if options.len() == 2 && is(how, "ERROR") => Unblock::Error,
        _ if options.len() > 2 => return Err(SYNTAX_ERROR.into()),
        _ => return Err("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR".into()),
    };
    let id = number::integer(options.get(0)).ok_or("ERR value is not an integer or out of range")?;
    let was_blocked = u64::try_from(id).is_ok_and(|id| shared.clients.unblock(id, how));
    write::integer(reply, was_blocked.into());
    Ok(())
}

fn mute(session: &mut Session, mode: &[u8], reply: &mut BytesMut) -> Told {
    if is(mode, "ON") {
        session.muted = Muted::No;
        ok(reply);
    } else if is(mode, "OFF") {
        session.muted = Muted::All;
    } else if is(mode, "SKIP") {
        session.muted = Muted::ThisAndNext;
    } else {
        return Err(SYNTAX_ERROR.into());
    }
    Ok(())
}

fn client_id(arg: &[u8]) -> Option<u64> {
    number::integer(arg).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0)
}

/// The types of clients, as Redis tells them apart. Nodes are nobody's clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Type {
    Normal,
    PubSub,
    Node,
}

impl Type {
    fn parse(text: &[u8]) -> Result<Self, String> {
        let known = [
            ("NORMAL", Self::Normal),
            ("PUBSUB", Self::PubSub),
            ("MASTER", Self::Node),
            ("REPLICA", Self::Node),
            ("SLAVE", Self::Node),
        ];
        let found = known.into_iter().find(|(name, _)| is(text, name)).map(|(_, kind)| kind);
        found.ok_or_else(|| format!("ERR Unknown client type '{}'", shown(text)))
    }

    fn of(session: &Session) -> Self {
        if session.line.subscriptions.are_there() { Self::PubSub } else { Self::Normal }
    }
}

fn list(shared: &Shared, options: Args<'_>, reply: &mut BytesMut) -> Told {
    let mut found = String::new();
    let mut tell = |session: &Session| {
        found += &describe(session);
    };
    match options.len() {
        0 => shared.clients.for_each(tell),
        2 if is(options.get(0), "TYPE") => {
            let kind = Type::parse(options.get(1))?;
            shared.clients.for_each(|session| {
                if Type::of(session) == kind {
                    tell(session);
                }
            });
        }
        2.. if is(options.get(0), "ID") => {
            let ids: Option<Vec<u64>> = options.from(1).map(client_id).collect();
            let ids = ids.ok_or("ERR Invalid client ID")?;
            shared.clients.for_each(|session| {
                if ids.contains(&session.id) {
                    tell(session);
                }
            });
        }
        _ => return Err(SYNTAX_ERROR.into()),
    }
    write::bulk(reply, found.as_bytes());
    Ok(())
}

/// One line of `CLIENT LIST`.
pub(super) fn describe(session: &Session) -> String {
    let line = &session.line;
    let own = session.own.map(|own| own.to_string()).unwrap_or_default();
    let [requests, answers] = line.waiting();
    let [channels, patterns, shards] = Kind::ALL.map(|kind| line.subscriptions.count(kind));
    let last = line.last_command().and_then(|index| COMMANDS.get(index));
    format!(
        "id={} addr={} laddr={own} name={} age={} flags={} db={} sub={channels} psub={patterns} ssub={shards} \
         qbuf={requests} omem={answers} tot-mem={} cmd={} user={} redir={} resp={} lib-name={} lib-ver={}\n",
        session.id,
        session.peer,
        session.name,
        session.connected.elapsed().as_secs(),
        flags(session),
        session.database,
        requests + answers,
        last.map_or("NULL", |row| row.name),
        session.access.name(),
        Choice::redirect_shown(session.tracking),
        if session.resp3 { 3 } else { 2 },
        session.library.0,
        session.library.1,
    )
}

/// What Redis says of a client in a letter each.
fn flags(session: &Session) -> String {
    let flags = [
        ('P', session.line.subscriptions.are_there()),
        ('b', session.line.wait.is_on()),
        ('t', session.tracking.is_some()),
        ('B', session.tracking.is_some_and(|choice| choice.mode == Mode::Broadcast)),
    ];
    let set: String = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).collect();
    if set.is_empty() { "N".into() } else { set }
}

/// Which clients `CLIENT KILL` is to disconnect: those of which all of this is true.
#[derive(Debug, Default)]
struct Meant {
    id: Option<u64>,
    peer: Option<SocketAddr>,
    own: Option<SocketAddr>,
    user: Option<String>,
    kind: Option<Type>,
    nobody: bool,
    /// The one who asks is not among them.
    others_than: Option<u64>,
}

impl Meant {
    fn parse(options: Args<'_>, asks: u64) -> Result<Self, String> {
        let mut meant = Self { others_than: Some(asks), ..Self::default() };
        let mut rest = options.from(0);
        while let Some(option) = rest.next() {
            let value = rest.next().ok_or(SYNTAX_ERROR)?;
            if is(option, "ID") {
                meant.id = Some(client_id(value).ok_or("ERR client-id should be greater than 0")?);
            } else if is(option, "ADDR") {
                // What is no address is nobody's.
                meant.peer = address(value);
                meant.nobody |= meant.peer.is_none();
            } else if is(option, "LADDR") {
                meant.own = address(value);
                meant.nobody |= meant.own.is_none();
            } else if is(option, "TYPE") {
                meant.kind = Some(Type::parse(value)?);
            } else if is(option, "USER") {
                meant.user = Some(String::from_utf8_lossy(value).into_owned());
            } else if is(option, "SKIPME") && (is(value, "YES") || is(value, "NO")) {
                meant.others_than = is(value, "YES").then_some(asks);
            } else {
                return Err(SYNTAX_ERROR.into());
            }
        }
        Ok(meant)
    }

    fn is_it(&self, session: &Session) -> bool {
        !self.nobody
            && self.others_than != Some(session.id)
            && self.id.is_none_or(|id| id == session.id)
            && self.peer.is_none_or(|peer| peer == session.peer)
            && self.own.is_none_or(|own| Some(own) == session.own)
            && self.kind.is_none_or(|kind| kind == Type::of(session))
            && self.user.as_ref().is_none_or(|user| user == session.access.name())
    }
}

fn address(text: &[u8]) -> Option<SocketAddr> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn kill(shared: &Shared, session: &Session, options: Args<'_>, reply: &mut BytesMut) -> Told {
    if options.len() > 1 {
        let meant = Meant::parse(options, session.id)?;
        write::count(reply, shared.clients.kill(|session| meant.is_it(session)) as u64);
        return Ok(());
    }
    let peer = address(options.get(0)).ok_or("ERR No such client")?;
    if shared.clients.kill(|session| session.peer == peer) == 0 {
        return Err("ERR No such client".into());
    }
    ok(reply);
    Ok(())
}
