//! Sets.

use kvstore_testkit::wire::Command;

use crate::differential::random::Random;

pub(super) const COMMANDS: &[&str] = &[
    "SADD key [ name ]+",
    "SADD key [ name ]++",
    "SADD key [ small ]++",
    "SCARD key",
    "SDIFF [ key ]+",
    "SDIFFSTORE key [ key ]+",
    "SINTER [ key ]+",
    "SINTERCARD 1 key [ LIMIT small ]",
    "SINTERCARD 2 key key [ LIMIT small ]*",
    "SINTERCARD integer [ key ]+",
    "SINTERSTORE key [ key ]+",
    "SISMEMBER key name",
    "SMEMBERS key",
    "SMISMEMBER key [ name ]+",
    "SMOVE key key name",
    "SRANDMEMBER key",
    "SRANDMEMBER key small",
    "SREM key [ name ]+",
    "SREM key [ name ]++",
    "SSCAN key 0 COUNT 1000 [ MATCH pattern ]",
    "SSCAN key 0 COUNT 1000 [ COUNT 1000 | MATCH pattern | NOPE ]*",
    "SUNION [ key ]+",
    "SUNIONSTORE key [ key ]+",
];

/// Each server pops different members, so the key is deleted afterwards.
pub(super) fn pop(random: &mut Random) -> Vec<Command> {
    let template = random.pick(&["SPOP key", "SPOP key small", "SPOP key integer", "SPOP key small small"]);
    let pop = random.command(template);
    let key = pop.get(1).cloned().unwrap_or_default();
    vec![pop, vec![b"DEL".to_vec(), key]]
}
