//! The filters of `CLIENT KILL` and `CLIENT LIST`: those of Redis, and those that Valkey has added.

use std::{collections::BTreeSet, iter, str::FromStr};

use kvstore_engine::CommandError::Syntax;
use kvstore_resp::{Args, excerpt, is, number};

use crate::{
    coordinator::{RequestError, invalid},
    services::clients::Session,
};

type Filter<'a> = Box<dyn Fn(&Session) -> bool + 'a>;

/// `caller` is the client that sent the command, if it is connected to this node.
pub(super) fn kill_filter(options: Args<'_>, caller: Option<u64>) -> Result<Filter<'_>, RequestError> {
    match options.len() {
        1 => condition(b"ADDR", options.get(0)),
        _ => all_of(options, caller, caller, "client-id should be greater than 0"),
    }
}

pub(super) fn list_filter(options: Args<'_>, caller: Option<u64>) -> Result<Filter<'_>, RequestError> {
    all_of(options, caller, None, "Invalid client ID")
}

/// The name and the values of each condition. Only IDs come in lists.
pub(super) fn conditions(options: Args<'_>) -> impl Iterator<Item = (&[u8], Vec<&[u8]>)> {
    let mut rest = options.from(0).peekable();
    iter::from_fn(move || {
        let name = rest.next()?;
        let first = rest.next();
        let is_list = is(name, "ID") || is(name, "NOT-ID");
        let more = iter::from_fn(|| rest.next_if(|word| is_list && number::integer(word).is_some()));
        Some((name, first.into_iter().chain(more).collect()))
    })
}

/// `skipped` applies unless there is a `SKIPME`.
fn all_of<'a>(
    options: Args<'a>,
    caller: Option<u64>,
    mut skipped: Option<u64>,
    id_error: &str,
) -> Result<Filter<'a>, RequestError> {
    let mut filters = Vec::<(Filter<'a>, bool)>::new();
    for (name, values) in conditions(options) {
        let name = name.to_ascii_uppercase();
        let value = *values.first().ok_or(Syntax)?;
        match name.strip_prefix(b"NOT-").map_or((&name[..], true), |name| (name, false)) {
            (b"SKIPME", true) if is(value, "YES") || is(value, "NO") => {
                skipped = caller.filter(|_| is(value, "YES"));
            }
            (b"ID", wanted) => {
                let ids: Option<BTreeSet<u64>> = values.into_iter().map(positive).collect();
                let ids = ids.ok_or_else(|| invalid!("{id_error}"))?;
                filters.push((Box::new(move |it| ids.contains(&it.id)), wanted));
            }
            (name, wanted) => filters.push((condition(name, value)?, wanted)),
        }
    }
    Ok(Box::new(move |it| {
        Some(it.id) != skipped && filters.iter().all(|(filter, wanted)| filter(it) == *wanted)
    }))
}

/// An invalid address matches no client.
fn condition<'a>(name: &[u8], value: &'a [u8]) -> Result<Filter<'a>, RequestError> {
    let integer =
        |what| number::integer(value).ok_or_else(|| invalid!("{what} is not an integer or out of range"));
    let seconds = |what| {
        integer(what).and_then(|_| positive(value).ok_or_else(|| invalid!("{what} should be greater than 0")))
    };
    Ok(match name {
        b"ADDR" => Box::new(|it| Some(it.endpoints.peer) == parse(value)),
        b"LADDR" => Box::new(|it| it.endpoints.local.is_some_and(|local| Some(local) == parse(value))),
        b"IP" => Box::new(|it| Some(it.endpoints.peer.ip().to_canonical()) == parse(value)),
        b"USER" => Box::new(move |it| it.access.name().as_bytes() == value),
        b"NAME" => Box::new(move |it| it.name.as_bytes() == value),
        b"LIB-NAME" => Box::new(move |it| it.library.as_bytes() == value),
        b"LIB-VER" => Box::new(move |it| it.library_version.as_bytes() == value),
        b"CAPA" if value == b"r" => Box::new(|it| it.follows_redirects),
        b"FLAGS" if value.iter().all(|flag| b"OSMPxbtRBdcuAUreTIiEN".contains(flag)) => {
            Box::new(|it| value.iter().all(|flag| it.flags().as_bytes().contains(flag)))
        }
        b"FLAGS" => return Err(invalid!("Unknown flags found in the provided filter: {}", excerpt(value))),
        b"DB" => {
            let database = integer("DB")?;
            Box::new(move |it| i64::from(it.database) == database)
        }
        b"MAXAGE" => {
            let seconds = seconds("maxage")?;
            Box::new(move |it| it.age().as_secs() >= seconds)
        }
        b"IDLE" => {
            let seconds = seconds("idle")?;
            Box::new(move |it| it.idle_time().as_secs() >= seconds)
        }
        b"TYPE" if is(value, "NORMAL") || is(value, "PUBSUB") => {
            Box::new(|it| it.handle.is_subscribed() == is(value, "PUBSUB"))
        }
        // Nodes do not connect to each other as clients.
        b"TYPE" if ["MASTER", "PRIMARY", "REPLICA", "SLAVE"].iter().any(|known| is(value, known)) => {
            Box::new(|_| false)
        }
        b"TYPE" => return Err(invalid!("Unknown client type '{}'", excerpt(value))),
        _ => return Err(Syntax.into()),
    })
}

fn parse<T: FromStr>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok()
}

fn positive(text: &[u8]) -> Option<u64> {
    u64::try_from(number::integer(text)?).ok().filter(|number| *number > 0)
}
