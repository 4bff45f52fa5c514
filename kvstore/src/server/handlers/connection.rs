//! Commands that set up, test and close a connection.

use kvstore_engine::{CommandError::Syntax, Flags};

use super::reply::{list, number_field, texts};
use crate::{
    coordinator::{RequestError, invalid},
    resp::{excerpt, is, number, write},
    server::{
        context::{ALWAYS, Context, HandlerResult, Row, Run, run_async},
        role::{REDIS_VERSION, Role, redis_mode},
        transaction::Transaction,
    },
    services::{acl::DEFAULT_USER, catalog::Traits, clients::Port},
};

const fn row(name: &'static str, arity: isize, flags: Flags, run: Run, summary: &'static str) -> Row {
    Row::new(name, arity, ALWAYS.and(Flags::FAST).and(flags), run, summary).group("connection")
}

const BEFORE_LOGIN: Flags = Flags::NOSCRIPT.and(Flags::NO_AUTH);
const LOGS_IN: Traits = Traits::SENTINEL.and(Traits::NOT_PAUSED).and(Traits::AUTHENTICATES);
const IN_ANY_STATE: Traits = Traits::SENTINEL.and(Traits::WHILE_SUBSCRIBED).and(Traits::NOT_QUEUED);

pub(super) const ROWS: &[Row] = &[
    row("auth", -2, BEFORE_LOGIN, run_async!(auth), "Authenticates the connection").traits(LOGS_IN),
    row("echo", 2, Flags::NONE, Run::Sync(echo), "Returns its argument")
        .traits(Traits::DIAGNOSTIC.and(Traits::INDEPENDENT)),
    row("hello", -1, BEFORE_LOGIN, run_async!(hello), "Selects the protocol version").traits(LOGS_IN),
    row("ping", -1, Flags::NONE, Run::Sync(ping), "Tests the connection").traits(
        Traits::SENTINEL.and(Traits::WHILE_SUBSCRIBED).and(Traits::DIAGNOSTIC).and(Traits::INDEPENDENT),
    ),
    row("quit", -1, BEFORE_LOGIN, Run::Sync(quit), "Closes the connection").traits(IN_ANY_STATE),
    row("reset", 1, BEFORE_LOGIN, Run::Sync(reset), "Resets the connection").traits(IN_ANY_STATE),
];

fn ping(cx: &mut Context<'_>) -> HandlerResult {
    match cx.args.len() {
        // A RESP2 subscriber expects everything to look like a message.
        1 | 2 if !cx.session.resp3 && cx.session.handle.is_subscribed() => {
            list(cx.reply, &[b"pong", cx.args.get(1)]);
        }
        1 => write::simple(cx.reply, "PONG"),
        2 => return echo(cx),
        _ => return Err(RequestError::wrong_arity("ping")),
    }
    Ok(())
}

fn echo(cx: &mut Context<'_>) -> HandlerResult {
    write::bulk(cx.reply, cx.args.get(1));
    Ok(())
}

fn quit(cx: &mut Context<'_>) -> HandlerResult {
    cx.session.close();
    // The connection lingers until the client closes its end, but other tasks must already see it as gone.
    cx.session.handle.drain();
    cx.ok()
}

fn reset(cx: &mut Context<'_>) -> HandlerResult {
    cx.local.has_changed_subscriptions |= cx.session.handle.is_subscribed();
    cx.env.stop_pushes(cx.session);
    cx.session.handle.outbox.take_all(&mut Vec::new());
    cx.session.reset();
    cx.local.transaction = Transaction::default();
    cx.env.services.clients.update(cx.session);
    cx.raw(b"+RESET\r\n")
}

async fn auth(cx: &mut Context<'_>) -> HandlerResult {
    let auth = &cx.env.services.auth;
    if cx.args.len() == 2 && auth.users.default_needs_no_password() {
        // The password may have just been set through another node.
        auth.refresh().await;
    }
    let (name, password) = match cx.args.len() {
        2 if auth.users.default_needs_no_password() => {
            return Err(invalid!(
                "AUTH <password> called without any password configured for the default user. Are you sure your \
                 configuration is correct?"
            ));
        }
        2 => (DEFAULT_USER.as_bytes(), cx.args.get(1)),
        3 => (cx.args.get(1), cx.args.get(2)),
        _ => return Err(Syntax.into()),
    };
    auth.log_in(cx.session, name, password).await?;
    cx.ok()
}

async fn hello(cx: &mut Context<'_>) -> HandlerResult {
    let Context { env, session, args, reply, .. } = cx;
    let mut options = args.from(1);
    let resp3 = match options.next() {
        None => session.resp3,
        Some(b"2") => false,
        Some(b"3") => true,
        Some(version) if number::integer(version).is_some() => return Err(RequestError::NoProtocol),
        Some(_) => return Err(invalid!("Protocol version is not an integer or out of range")),
    };
    let mut name = None;
    let mut credentials = None;
    while let Some(option) = options.next() {
        let syntax_error = || invalid!("Syntax error in HELLO option '{}'", excerpt(option));
        if is(option, "AUTH") {
            credentials = Some(options.next().zip(options.next()).ok_or_else(syntax_error)?);
        } else {
            name = Some(options.next().filter(|_| is(option, "SETNAME")).ok_or_else(syntax_error)?);
        }
    }
    if let Some((user, password)) = credentials {
        env.services.auth.log_in(session, user, password).await?;
    } else if !session.endpoints.is_public && env.services.auth.users.require_login_of(session) {
        return Err(RequestError::NoAuth(
            "HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> \
             <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        ));
    }
    if let Some(name) = name {
        session.set_name(name)?;
    }
    session.resp3 = resp3;
    env.services.clients.update(session);
    let has_role = session.endpoints.port == Port::Data;
    let zone = env.cluster.directory.zone();
    write::map(reply, 6 + usize::from(has_role) + usize::from(!zone.is_empty()));
    // Some clients enable client-side caching only for "redis". `INFO` reports the real server name.
    texts(reply, &["server", "redis", "version", REDIS_VERSION]);
    number_field(reply, "proto", if resp3 { 3 } else { 2 });
    number_field(reply, "id", session.id);
    texts(reply, &["mode", redis_mode(env.cluster, session)]);
    if has_role {
        texts(reply, &["role", Role::of(env.cluster, session).name()]);
    }
    texts(reply, &["modules"]);
    write::array(reply, 0);
    if !zone.is_empty() {
        texts(reply, &["availability_zone", zone]);
    }
    Ok(())
}
