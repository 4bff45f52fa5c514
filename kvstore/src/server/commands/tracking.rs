//! `CLIENT TRACKING`, and what belongs to it: clients that keep copies of values say so here.

use super::{Context, Told};
use crate::{
    resp::{Args, is, number, write},
    server::{
        Session, Shared,
        texts::{SYNTAX_ERROR, ok, shown, texts},
        tracking::choice::{Choice, Mode},
    },
};

/// What a client asks for with `CLIENT TRACKING`.
#[derive(Debug, Default)]
struct Options<'a> {
    redirect: Option<u64>,
    prefixes: Vec<&'a [u8]>,
    broadcasts: bool,
    opts_in: bool,
    opts_out: bool,
    no_loop: bool,
}

impl<'a> Options<'a> {
    fn parse(shared: &Shared, args: Args<'a>) -> Result<Self, String> {
        let mut options = Self::default();
        let mut rest = args.from(3);
        while let Some(option) = rest.next() {
            if is(option, "REDIRECT") {
                let id = number::integer(rest.next().ok_or(SYNTAX_ERROR)?);
                let id = id.ok_or("ERR value is not an integer or out of range")?;
                let id = u64::try_from(id).ok().filter(|id| shared.clients.has(*id));
                options.redirect = Some(id.ok_or("ERR The client ID you want redirect to does not exist")?);
            } else if is(option, "PREFIX") {
                options.prefixes.push(rest.next().ok_or(SYNTAX_ERROR)?);
            } else if is(option, "BCAST") {
                options.broadcasts = true;
            } else if is(option, "OPTIN") {
                options.opts_in = true;
            } else if is(option, "OPTOUT") {
                options.opts_out = true;
            } else if is(option, "NOLOOP") {
                options.no_loop = true;
            } else {
                return Err(SYNTAX_ERROR.into());
            }
        }
        Ok(options)
    }

    /// How keys are to be tracked, unless that contradicts itself or what the client has chosen before.
    fn choice(&self, before: Option<Choice>) -> Result<Choice, String> {
        if !self.broadcasts && !self.prefixes.is_empty() {
            return Err("ERR PREFIX option requires BCAST mode to be enabled".into());
        }
        let mode = match self {
            Self { broadcasts: true, opts_in: false, opts_out: false, .. } => Mode::Broadcast,
            Self { opts_in: true, opts_out: true, .. } => {
                return Err("ERR You can't specify both OPTIN mode and OPTOUT mode".into());
            }
            Self { broadcasts: true, .. } => {
                return Err("ERR OPTIN and OPTOUT are not compatible with BCAST".into());
            }
            Self { opts_in: true, .. } => Mode::OptIn,
            Self { opts_out: true, .. } => Mode::OptOut,
            _ => Mode::Read,
        };
        let switched = match (before.map_or(mode, |before| before.mode), mode) {
            (before, after) if before == after => None,
            (Mode::Broadcast, _) | (_, Mode::Broadcast) => Some("BCAST mode on/off"),
            (Mode::OptIn, Mode::OptOut) | (Mode::OptOut, Mode::OptIn) => Some("OPTIN/OPTOUT mode"),
            _ => None,
        };
        match switched {
            None => {
                let no_loop = self.no_loop.then(|| fastrand::u64(..));
                Ok(Choice { mode, redirect: self.redirect, no_loop, is_exception: false })
            }
            Some(switched) => Err(format!(
                "ERR You can't switch {switched} before disabling tracking for this client, and then re-enabling it with a \
                 different mode."
            )),
        }
    }

    /// An error says which prefixes would have the client told twice.
    fn check_prefixes(&self, shared: &Shared, session: &Session) -> Told {
        let overlap = |one: &[u8], other: &[u8]| one.starts_with(other) || other.starts_with(one);
        let known = shared.tracking.prefixes(session.id);
        for (at, prefix) in self.prefixes.iter().enumerate() {
            let earlier = known.iter().find(|known| overlap(prefix, known));
            let later = self.prefixes.iter().skip(at + 1).find(|other| overlap(prefix, other));
            let (other, what) = match (earlier, later) {
                (Some(known), _) => (&known[..], "an existing"),
                (None, Some(other)) => (*other, "another provided"),
                (None, None) => continue,
            };
            let (prefix, other) = (shown(prefix), shown(other));
            return Err(format!(
                "ERR Prefix '{prefix}' overlaps with {what} prefix '{other}'. Prefixes for a single client must not overlap."
            ));
        }
        Ok(())
    }
}

/// `CLIENT TRACKING ON|OFF`.
pub(super) fn tracking(cx: &mut Context<'_>) -> Told {
    let Context { shared, session, args, reply, .. } = cx;
    let mut options = Options::parse(shared, *args)?;
    if is(args.get(2), "ON") {
        let choice = options.choice(session.tracking)?;
        options.check_prefixes(shared, session)?;
        if choice.mode == Mode::Broadcast && options.prefixes.is_empty() {
            // All keys begin so.
            options.prefixes.push(b"");
        }
        shared.track(session, choice, &options.prefixes)?;
        session.tracking = Some(choice);
    } else if is(args.get(2), "OFF") {
        shared.untrack(session);
        session.tracking = None;
    } else {
        return Err(SYNTAX_ERROR.into());
    }
    shared.clients.update(session);
    ok(reply);
    Ok(())
}

/// `CLIENT CACHING YES|NO`.
pub(super) fn caching(cx: &mut Context<'_>) -> Told {
    let is_yes = is(cx.args.get(2), "YES");
    let Some(choice) = cx.session.tracking.as_mut() else {
        return Err("ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode \
                    enabled"
            .into());
    };
    match choice.mode {
        _ if !is_yes && !is(cx.args.get(2), "NO") => return Err(SYNTAX_ERROR.into()),
        Mode::OptIn if is_yes => {}
        Mode::OptOut if !is_yes => {}
        _ if is_yes => {
            return Err("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.".into());
        }
        _ => {
            return Err("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.".into());
        }
    }
    choice.is_exception = true;
    ok(cx.reply);
    Ok(())
}

/// `CLIENT GETREDIR`.
pub(super) fn getredir(cx: &mut Context<'_>) -> Told {
    write::integer(cx.reply, Choice::redirect_shown(cx.session.tracking));
    Ok(())
}

/// `CLIENT TRACKINGINFO`.
pub(super) fn trackinginfo(cx: &mut Context<'_>) -> Told {
    let Context { shared, session, reply, .. } = cx;
    let choice = session.tracking.unwrap_or_default();
    let is_broken = choice.redirect.is_some_and(|client| !shared.clients.has(client));
    let flags = [
        (session.tracking.is_none(), "off"),
        (session.tracking.is_some(), "on"),
        (choice.mode == Mode::Broadcast, "bcast"),
        (choice.mode == Mode::OptIn, "optin"),
        (choice.mode == Mode::OptIn && choice.is_exception, "caching-yes"),
        (choice.mode == Mode::OptOut, "optout"),
        (choice.mode == Mode::OptOut && choice.is_exception, "caching-no"),
        (choice.no_loop.is_some(), "noloop"),
        (is_broken, "broken_redirect"),
    ];
    let flags: Vec<&str> = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
    write::map(reply, 3);
    texts(reply, &["flags"]);
    write::set(reply, flags.len());
    texts(reply, &flags);
    texts(reply, &["redirect"]);
    write::integer(reply, Choice::redirect_shown(session.tracking));
    texts(reply, &["prefixes"]);
    let prefixes = shared.tracking.prefixes(session.id);
    write::array(reply, prefixes.len());
    prefixes.iter().for_each(|prefix| write::bulk(reply, prefix));
    Ok(())
}
