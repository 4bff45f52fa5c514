//! What a client and its connection say to each other.

use std::time::{SystemTime, UNIX_EPOCH};

use super::{
    ALWAYS, Context, Flags, Row, Run, Told,
    client::{BAD_NAME, is_valid},
    users::{DEFAULT, access::Access},
};
use crate::{
    resp::{is, number, write},
    server::{
        sentinel::{Port, master_names},
        session::Muted,
        texts::{SYNTAX_ERROR, ok, shown, texts, wrong_arity},
        topology::{NO_CLUSTER, Role},
    },
};

const fn row(
    name: &'static str,
    arity: isize,
    run: fn(&mut Context<'_>) -> Told,
    summary: &'static str,
) -> Row {
    Row::new(name, arity, ALWAYS.and(Flags::FAST), Run::Now(run), summary).group("connection")
}

/// The flags of what is answered before the client has said who it is.
const FOR_STRANGERS: Flags = ALWAYS.and(Flags::FAST).and(Flags::NOSCRIPT).and(Flags::NO_AUTH);

pub(super) const ROWS: &[Row] = &[
    Row::new("auth", -2, FOR_STRANGERS, Run::Later(|cx| Box::pin(auth(cx))), "Says who the client is")
        .group("connection"),
    row("echo", 2, echo, "Returns its argument"),
    Row::new(
        "hello",
        -1,
        FOR_STRANGERS,
        Run::Later(|cx| Box::pin(hello(cx))),
        "Chooses the protocol's version",
    )
    .group("connection"),
    row("ping", -1, ping, "Answers"),
    Row::new("quit", -1, FOR_STRANGERS, Run::Now(quit), "Closes the connection").group("connection"),
    row(
        "readonly",
        1,
        read_only,
        "Has this node answer reads, whoever leads; they are linearizable all the same",
    )
    .group("cluster"),
    row("readwrite", 1, read_write, "Ends READONLY").group("cluster"),
    Row::new("reset", 1, FOR_STRANGERS, Run::Now(reset), "Resets the connection").group("connection"),
    row("role", 1, role, "Returns the part of this node").flags(Flags::NOSCRIPT).group("server"),
    Row::new(
        "shutdown",
        -1,
        ALWAYS.and(Flags::NOSCRIPT).and(Flags::ADMIN).and(Flags::NO_MULTI),
        Run::Now(shutdown),
        "Hands the groups over that the node leads, and stops it",
    ),
    row("time", 1, time, "Returns the time of this node").group("server"),
];

fn ping(cx: &mut Context<'_>) -> Told {
    match cx.args.len() {
        // It must look like a message, for libraries that expect nothing else.
        1 | 2 if !cx.session.resp3 && cx.session.line.subscriptions.are_there() => {
            write::array(cx.reply, 2);
            texts(cx.reply, &["pong"]);
            write::bulk(cx.reply, cx.args.get(1));
        }
        1 => write::simple(cx.reply, "PONG"),
        2 => write::bulk(cx.reply, cx.args.get(1)),
        _ => return Err(wrong_arity("ping")),
    }
    Ok(())
}

fn echo(cx: &mut Context<'_>) -> Told {
    write::bulk(cx.reply, cx.args.get(1));
    Ok(())
}

fn quit(cx: &mut Context<'_>) -> Told {
    cx.session.close = true;
    ok(cx.reply);
    Ok(())
}

/// `SHUTDOWN [NOSAVE|SAVE] [NOW] [FORCE]`: what was acknowledged is safe, so they all mean the same.
fn shutdown(cx: &mut Context<'_>) -> Told {
    let is_known = |option: &[u8]| ["NOSAVE", "SAVE", "NOW", "FORCE"].iter().any(|known| is(option, known));
    if is(cx.args.get(1), "ABORT") {
        return Err("ERR No shutdown in progress.".into());
    }
    if !cx.args.from(1).all(is_known) {
        return Err(SYNTAX_ERROR.into());
    }
    if !cx.shared.settings.shutdown.allows(cx.session.is_local) {
        return Err("NOPERM this client may not stop the node; see kvstore serve --shutdown-command".into());
    }
    tracing::info!(client = %cx.session.peer, "SHUTDOWN");
    // Without an answer, as everybody is used to.
    cx.session.close = true;
    cx.shared.shutdown_wanted.notify_one();
    Ok(())
}

fn reset(cx: &mut Context<'_>) -> Told {
    cx.shared.pubsub.remove_all(cx.session);
    cx.shared.monitors.remove(cx.session);
    cx.shared.untrack(cx.session);
    cx.session.tracking = None;
    cx.session.line.outbox.clear();
    cx.transaction.reset();
    cx.session.name.clear();
    cx.session.resp3 = false;
    cx.session.read_only = false;
    cx.session.database = 0;
    cx.session.access = Access::default();
    cx.session.muted = Muted::No;
    cx.shared.clients.update(cx.session);
    write::simple(cx.reply, "RESET");
    Ok(())
}

fn read_only(cx: &mut Context<'_>) -> Told {
    read_here(true, cx)
}

fn read_write(cx: &mut Context<'_>) -> Told {
    read_here(false, cx)
}

fn read_here(read_only: bool, cx: &mut Context<'_>) -> Told {
    if !cx.shared.answers_cluster() {
        return Err(NO_CLUSTER.into());
    }
    cx.session.read_only = read_only;
    ok(cx.reply);
    Ok(())
}

async fn auth(cx: &mut Context<'_>) -> Told {
    if cx.args.len() == 2 && cx.shared.users.are_open() {
        // Another node may have been given the password just before.
        cx.shared.refresh_users(true).await;
    }
    let (name, password) = match cx.args.len() {
        2 if cx.shared.users.are_open() => {
            return Err("ERR AUTH <password> called without any password configured for the default user. Are you sure your \
                        configuration is correct?"
                .into());
        }
        2 => (DEFAULT.as_bytes(), cx.args.get(1)),
        3 => (cx.args.get(1), cx.args.get(2)),
        _ => return Err(SYNTAX_ERROR.into()),
    };
    authenticate(cx, name, password).await?;
    ok(cx.reply);
    Ok(())
}

/// Makes the client a user, if this is his password. After a wrong one the next attempt from there takes longer.
async fn authenticate(cx: &mut Context<'_>, name: &[u8], password: &[u8]) -> Told {
    cx.shared.users.become_known(cx.shared.settings.request_timeout).await;
    if !cx.shared.users.are_known() {
        cx.session.is_aborted = true;
        return Err("LOADING this node does not know yet who may use it".into());
    }
    tokio::time::sleep(cx.shared.users.delay(cx.session)).await;
    let name = String::from_utf8_lossy(name);
    // Another node may have just created the user or changed the password.
    let is_current = cx.shared.users.admit(&name, password) || cx.shared.refresh_users(true).await;
    if !cx.shared.users.authenticate(cx.session, &name, password) {
        cx.session.is_aborted = !is_current;
        return Err("WRONGPASS invalid username-password pair or user is disabled.".into());
    }
    cx.shared.clients.update(cx.session);
    Ok(())
}

fn time(cx: &mut Context<'_>) -> Told {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    write::array(cx.reply, 2);
    texts(cx.reply, &[&now.as_secs().to_string(), &now.subsec_micros().to_string()]);
    Ok(())
}

fn role(cx: &mut Context<'_>) -> Told {
    let (shared, reply) = (cx.shared, &mut *cx.reply);
    let group = shared.groups.first();
    let applied = group.map_or(0, |group| group.metrics().applied_index.get());
    if cx.session.port == Port::Sentinel {
        let names = master_names(shared);
        write::array(reply, 2);
        texts(reply, &["sentinel"]);
        write::array(reply, names.len());
        texts(reply, &names);
        return Ok(());
    }
    let Role::Replica(leader) = shared.role(cx.session) else {
        write::array(reply, 3);
        texts(reply, &["master"]);
        write::count(reply, applied);
        write::array(reply, 0);
        return Ok(());
    };
    let link = if leader.is_some() { "connected" } else { "connect" };
    let leader = leader.unwrap_or_default();
    let (host, port) = leader.host_and_port();
    write::array(reply, 5);
    texts(reply, &["slave", host]);
    write::integer(reply, port.parse().unwrap_or(0));
    texts(reply, &[link]);
    write::count(reply, applied);
    Ok(())
}

async fn hello(cx: &mut Context<'_>) -> Told {
    let mut options = cx.args.from(1);
    let resp3 = match options.next() {
        None => cx.session.resp3,
        Some(b"2") => false,
        Some(b"3") => true,
        Some(version) if number::integer(version).is_none() => {
            return Err("ERR Protocol version is not an integer or out of range".into());
        }
        Some(_) => return Err("NOPROTO unsupported protocol version".into()),
    };
    let (mut name, mut user) = (None, None);
    while let Some(option) = options.next() {
        let known = if is(option, "AUTH") {
            user = options.next().zip(options.next());
            user.is_some()
        } else if is(option, "SETNAME") {
            name = options.next();
            name.is_some()
        } else {
            false
        };
        if !known {
            return Err(format!("ERR Syntax error in HELLO option '{}'", shown(option)));
        }
    }
    if let Some((name, password)) = user {
        authenticate(cx, name, password).await?;
    } else if cx.shared.users.are_closed_to(cx.session) {
        return Err("NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
                    <user> <pass> option can be used to authenticate the client and select the RESP protocol version at \
                    the same time"
            .into());
    }
    if let Some(name) = name {
        if !is_valid(name) {
            return Err(BAD_NAME.into());
        }
        cx.session.name = String::from_utf8_lossy(name).into_owned();
    }
    cx.session.resp3 = resp3;
    cx.shared.clients.update(cx.session);
    let reply = &mut *cx.reply;
    let has_role = cx.session.port == Port::Data;
    write::map(reply, 6 + usize::from(has_role));
    // Some clients look at the name before they keep copies of values; INFO says whose server it is.
    texts(reply, &["server", "redis", "version", super::info::REDIS_VERSION, "proto"]);
    write::integer(reply, if resp3 { 3 } else { 2 });
    texts(reply, &["id"]);
    write::count(reply, cx.session.id);
    texts(reply, &["mode", cx.shared.mode(cx.session)]);
    if has_role {
        texts(reply, &["role", cx.shared.role(cx.session).name()]);
    }
    texts(reply, &["modules"]);
    write::array(reply, 0);
    Ok(())
}
