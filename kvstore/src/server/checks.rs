//! The checks that every command passes before it is queued or executed, in order.

use kvstore_engine::Flags;

use super::context::Env;
use crate::{
    cluster::Availability,
    coordinator::{Failure, RequestError, invalid},
    resp::{Args, MAX_EXCERPT_BYTES, excerpt, is},
    services::{
        catalog::{CommandSpec, Traits},
        clients::{Port, Session},
    },
    settings::Route,
};

pub(super) fn check(
    env: Env<'_>,
    session: &mut Session,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Result<(), RequestError> {
    if !spec.takes(args.len()) {
        return Err(RequestError::wrong_arity(spec.name));
    }
    // After a restart, a removed node never loads its users, so clients must not wait for that.
    if env.cluster.availability.get() == Availability::Removed && !env.services.auth.users.are_known() {
        check_availability(env, session, spec)?;
    }
    if !(session.endpoints.is_public && locates_master(spec, args)) {
        env.services.auth.users.check(session, spec, args)?;
    }
    if session.endpoints.port == Port::Sentinel && !spec.traits.has(Traits::SENTINEL) {
        return Err(invalid!(
            "unknown command '{}' on the Sentinel port; send it to the address that SENTINEL \
             GET-MASTER-ADDR-BY-NAME returns",
            spec.name
        ));
    }
    if !session.resp3 && session.handle.is_subscribed() && !spec.traits.has(Traits::WHILE_SUBSCRIBED) {
        return Err(invalid!(
            "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
             context",
            spec.full_name(args)
        ));
    }
    // The restored data may be older than that of a cluster which still runs, and which this node cannot reach.
    if env.cluster.is_restoring() && (spec.flags.has(Flags::READONLY) || spec.traits.has(Traits::SCRIPT)) {
        return Err(env.coordinator.explain(&Failure::Restoring));
    }
    check_availability(env, session, spec)
}

/// Whether Sentinel clients need this command to find the master. It reveals no data and changes nothing.
fn locates_master(spec: &CommandSpec, args: Args<'_>) -> bool {
    match spec.name {
        "sentinel" => !is(args.get(1), "FAILOVER"),
        "client" => ["GETNAME", "ID", "SETINFO", "SETNAME"].iter().any(|name| is(args.get(1), name)),
        "echo" | "info" | "ping" | "psubscribe" | "punsubscribe" | "role" | "subscribe" | "unsubscribe" => {
            true
        }
        _ => false,
    }
}

/// An unavailable node still serves operators' commands. Any other command indicates an application, whose
/// connection is closed so that it moves to another node.
fn check_availability(env: Env<'_>, session: &Session, spec: &CommandSpec) -> Result<(), RequestError> {
    let availability = env.cluster.availability.get();
    let Some(reason) = availability.reason() else { return Ok(()) };
    if spec.traits.has(Traits::SUBSCRIPTION) {
        // Send no error: libraries resubscribe on their own after a reconnect, and cannot report one.
        session.handle.drain();
        return Ok(());
    }
    let is_redirected = availability == Availability::Removed && env.cluster.route() == Route::Redirect;
    if (spec.flags.has(Flags::STALE | Flags::ADMIN) || is_redirected) && !spec.traits.has(Traits::PUBLISHES) {
        return Ok(());
    }
    session.handle.drain();
    Err(env.coordinator.unavailable(format!("{reason}; the command was not executed")))
}

/// Detects an HTTP request. A web page can make a browser send one whose body contains commands.
pub(super) fn is_http(name: &[u8]) -> bool {
    is(name, "POST") || is(name, "Host:")
}

/// Redis' error for an unknown command.
pub(super) fn unknown_command(args: Args<'_>) -> RequestError {
    let mut quoted = String::new();
    for arg in args.from(1) {
        let Some(left @ 1..) = MAX_EXCERPT_BYTES.checked_sub(quoted.len()) else { break };
        quoted = format!("{quoted}'{}' ", excerpt(&arg[..arg.len().min(left)]));
    }
    invalid!("unknown command '{}', with args beginning with: {quoted}", excerpt(args.get(0)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::Parser;

    #[test]
    fn unknown_commands_are_quoted_as_in_redis() {
        let error = |line: &str| {
            let mut buffer = format!("{line}\r\n").into_bytes();
            let mut parser = Parser::default();
            parser.parse(&mut buffer).unwrap();
            unknown_command(parser.command(0, &buffer)).to_string()
        };
        assert_eq!(
            error("foo bar 'b z'"),
            "ERR unknown command 'foo', with args beginning with: 'bar' 'b z' "
        );
        assert!(error(&format!("foo {} y", "x".repeat(500))).len() < 200);
    }
}
