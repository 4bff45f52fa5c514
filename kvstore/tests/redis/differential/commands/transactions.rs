//! `MULTI`, `EXEC`, `DISCARD`, `WATCH`, `UNWATCH`, and the commands queued between them.

use kvstore_testkit::wire::Command;

use super::{blocking, ordinary};
use crate::differential::random::Random;

const BEFORE: &[&str] =
    &["WATCH key", "WATCH [ key ]+", "UNWATCH", "EXEC", "DISCARD", "SET key value", "MULTI", "PING"];
const BETWEEN: &[&str] = &["PING", "ECHO value", "MULTI", "WATCH key", "UNWATCH", "NOPE value"];
const AFTER: &[&str] = &["EXEC", "EXEC", "EXEC", "DISCARD", "EXEC value"];

pub(super) fn next(random: &mut Random) -> Vec<Command> {
    let mut commands = Vec::new();
    let one_of = |random: &mut Random, templates: &[&str]| {
        let template = random.pick(templates).to_owned();
        random.command(&template)
    };
    for _ in 0..random.below(3) {
        commands.push(one_of(random, BEFORE));
    }
    // A command that changes nothing must not abort the transaction.
    for _ in 0..random.below(3) {
        commands.push(ordinary(random));
    }
    commands.push(random.command("MULTI"));
    for _ in 0..random.below(6) {
        let command = match random.below(24) {
            0 | 1 => one_of(random, BETWEEN),
            2 => blocking::next(random),
            _ => ordinary(random),
        };
        commands.push(command);
    }
    commands.push(one_of(random, AFTER));
    commands
}
