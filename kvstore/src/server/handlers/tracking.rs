//! The subcommands of `CLIENT` for client-side caching.

use bytes::Bytes;
use kvstore_engine::{
    CommandError::{NotAnInteger, Syntax},
    Reply,
};
use paxos::NodeId;

use super::reply::{list, texts};
use crate::{
    coordinator::{RequestError, invalid},
    resp::{excerpt, is, number, write},
    server::context::{Context, Env, HandlerResult},
    services::{
        clients::{TrackingMode as Mode, TrackingOptions},
        tracking::REDIRECT_REQUEST,
    },
};

/// `CLIENT TRACKING ON|OFF [option ...]`
pub(super) async fn tracking(cx: &mut Context<'_>) -> HandlerResult {
    let services = cx.env.services;
    let id = cx.session.id;
    let mut options = TrackingOptions::default();
    let mut prefixes = Vec::new();
    let mut broadcast = false;
    let mut opt_in = false;
    let mut opt_out = false;
    let mut rest = cx.args.from(3);
    let mut target_node = None;
    while let Some(option) = rest.next() {
        match &option.to_ascii_uppercase()[..] {
            b"REDIRECT" => {
                let target = number::integer(rest.next().ok_or(Syntax)?).ok_or(NotAnInteger)?;
                let target = u64::try_from(target).unwrap_or_default();
                target_node = find_target(cx.env, target).await?;
                options.redirect = Some(target);
            }
            b"PREFIX" => prefixes.push(rest.next().ok_or(Syntax)?),
            b"BCAST" => broadcast = true,
            b"OPTIN" => opt_in = true,
            b"OPTOUT" => opt_out = true,
            b"NOLOOP" => options.no_loop = Some(fastrand::u64(..)),
            _ => return Err(Syntax.into()),
        }
    }
    if is(cx.args.get(2), "OFF") {
        services.tracking.disable(id);
        cx.session.tracking = None;
        return cx.session_changed();
    }
    options.mode = match (broadcast, opt_in, opt_out) {
        _ if !is(cx.args.get(2), "ON") => return Err(Syntax.into()),
        (false, ..) if !prefixes.is_empty() => {
            return Err(invalid!("PREFIX option requires BCAST mode to be enabled"));
        }
        (_, true, true) => return Err(invalid!("You can't specify both OPTIN mode and OPTOUT mode")),
        (true, false, false) => Mode::Broadcast,
        (true, ..) => return Err(invalid!("OPTIN and OPTOUT are not compatible with BCAST")),
        (_, true, _) => Mode::OptIn,
        (_, _, true) => Mode::OptOut,
        _ => Mode::Read,
    };
    check_switch(cx.session.tracking.map_or(options.mode, |before| before.mode), options.mode)?;
    check_overlap(&prefixes, &services.tracking.prefixes(id))?;
    if broadcast && prefixes.is_empty() {
        prefixes.push(b"");
    }
    services.tracking.enable(id, options, &prefixes, target_node)?;
    cx.session.tracking = Some(options);
    cx.session_changed()
}

/// The node that the client `target` is connected to; `None` if it is this node.
async fn find_target(env: Env<'_>, target: u64) -> Result<Option<NodeId>, RequestError> {
    if env.services.clients.contains(target) {
        return Ok(None);
    }
    let replies = env.call_other_nodes(&[REDIRECT_REQUEST, target.to_string().as_bytes()]).await?;
    let (owner, _) = replies
        .iter()
        .find(|(_, reply)| Reply::of(reply) == Reply::Integer(1))
        .ok_or_else(|| invalid!("The client ID you want redirect to does not exist"))?;
    Ok(Some(owner.node))
}

fn check_switch(before: Mode, after: Mode) -> Result<(), RequestError> {
    let switched = match (before, after) {
        _ if before == after => return Ok(()),
        (Mode::Broadcast, _) | (_, Mode::Broadcast) => "BCAST mode on/off",
        (Mode::OptIn, Mode::OptOut) | (Mode::OptOut, Mode::OptIn) => "OPTIN/OPTOUT mode",
        _ => return Ok(()),
    };
    Err(invalid!(
        "You can't switch {switched} before disabling tracking for this client, and then re-enabling it with a \
         different mode."
    ))
}

/// Overlapping prefixes would invalidate a key twice.
fn check_overlap(new: &[&[u8]], existing: &[Bytes]) -> Result<(), RequestError> {
    for (at, prefix) in new.iter().enumerate() {
        let others = existing.iter().map(|other| (&other[..], "an existing"));
        let mut others = others.chain(new.iter().skip(at + 1).map(|other| (*other, "another provided")));
        if let Some((other, kind)) =
            others.find(|(other, _)| prefix.starts_with(other) || other.starts_with(prefix))
        {
            let prefix = excerpt(prefix);
            let other = excerpt(other);
            return Err(invalid!(
                "Prefix '{prefix}' overlaps with {kind} prefix '{other}'. Prefixes for a single client must not overlap."
            ));
        }
    }
    Ok(())
}

/// `CLIENT CACHING YES|NO`
pub(super) fn caching(cx: &mut Context<'_>) -> HandlerResult {
    let is_yes = is(cx.args.get(2), "YES");
    let Some(options) = cx.session.tracking.as_mut() else {
        return Err(invalid!(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled"
        ));
    };
    match (options.mode, is_yes) {
        (_, false) if !is(cx.args.get(2), "NO") => return Err(Syntax.into()),
        (Mode::OptIn, true) | (Mode::OptOut, false) => options.caching = true,
        (_, true) => {
            return Err(invalid!("CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."));
        }
        (_, false) => {
            return Err(invalid!("CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."));
        }
    }
    cx.ok()
}

pub(super) fn info(cx: &mut Context<'_>) {
    let Context { env, session, reply, .. } = cx;
    let options = session.tracking.unwrap_or_default();
    let flags = [
        (session.tracking.is_none(), "off"),
        (session.tracking.is_some(), "on"),
        (options.mode == Mode::Broadcast, "bcast"),
        (options.mode == Mode::OptIn, "optin"),
        (options.mode == Mode::OptIn && options.caching, "caching-yes"),
        (options.mode == Mode::OptOut, "optout"),
        (options.mode == Mode::OptOut && options.caching, "caching-no"),
        (options.no_loop.is_some(), "noloop"),
        (
            options.redirect.is_some_and(|client| !env.services.tracking.redirects.is_reachable(client)),
            "broken_redirect",
        ),
    ];
    let flags: Vec<&str> = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
    write::map(reply, 3);
    texts(reply, &["flags"]);
    write::set(reply, flags.len());
    texts(reply, &flags);
    texts(reply, &["redirect"]);
    write::integer(reply, session.tracking_redirect());
    texts(reply, &["prefixes"]);
    list(reply, &env.services.tracking.prefixes(session.id));
}
