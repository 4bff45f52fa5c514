//! Command templates, in the syntax that [`crate::differential::random`] describes.

mod bits;
pub(crate) mod blocking;
mod connection;
mod expiry;
mod geo;
mod hashes;
mod hyperloglog;
mod keys;
mod lists;
mod redis_8;
mod sets;
mod sorted_sets;
mod streams;
mod strings;
mod transactions;

use kvstore_testkit::wire::Command;

use crate::differential::random::Random;

/// The template lists, one of which is picked uniformly. A list that appears twice has double weight.
const FILES: &[&[&str]] = &[
    strings::COMMANDS,
    strings::COMMANDS,
    keys::COMMANDS,
    expiry::COMMANDS,
    bits::COMMANDS,
    hashes::COMMANDS,
    hashes::COMMANDS,
    sets::COMMANDS,
    sets::COMMANDS,
    streams::COMMANDS,
    streams::GROUPS,
    streams::SUBCOMMANDS,
    hyperloglog::COMMANDS,
    lists::COMMANDS,
    lists::COMMANDS,
    sorted_sets::COMMANDS,
    sorted_sets::COMMANDS,
    geo::COMMANDS,
];

/// One command, or a sequence of related commands.
pub(crate) fn next(random: &mut Random) -> Vec<Command> {
    match random.below(40) {
        0 => {
            let template = random.pick(connection::COMMANDS);
            vec![random.command(template)]
        }
        1 => transactions::next(random),
        2 => sets::pop(random),
        3 => vec![blocking::next(random)],
        _ => vec![ordinary(random)],
    }
}

/// A command that is allowed in a transaction.
pub(crate) fn ordinary(random: &mut Random) -> Command {
    let templates = random.pick(FILES);
    let template = random.pick(templates);
    random.command(template)
}

/// A command that sets or reads hash field TTLs.
pub(crate) fn field_ttl(random: &mut Random) -> Command {
    let template = random.pick(hashes::FIELD_TTLS);
    random.command(template)
}

/// A command that exercises what Redis 8 has added.
pub(crate) fn of_redis_8(random: &mut Random) -> Command {
    let template = random.pick(redis_8::COMMANDS);
    random.command(template)
}

/// A command that only Valkey has. Its errors have other texts than those of Redis, so it is well-formed.
pub(crate) fn of_valkey(random: &mut Random) -> Command {
    let template = random.pick(redis_8::OF_VALKEY);
    random.whole_command(template)
}
