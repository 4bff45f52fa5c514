//! Blocking commands.

use kvstore_testkit::wire::Command;

use crate::differential::random::Random;

/// `TIMEOUT` is replaced by a timeout in seconds.
const COMMANDS: &[&str] = &[
    "BLMOVE list list [ LEFT | RIGHT ] [ LEFT | RIGHT ] TIMEOUT",
    "BLMOVE list list LEFT RIGHT TIMEOUT",
    "BLMPOP TIMEOUT 1 list LEFT [ COUNT small ]",
    "BLMPOP TIMEOUT 2 list list RIGHT [ COUNT small ]*",
    "BLPOP [ list ]+ TIMEOUT",
    "BRPOP [ list ]+ TIMEOUT",
    "BRPOPLPUSH list list TIMEOUT",
    "BZMPOP TIMEOUT 1 key [ MIN | MAX ] [ COUNT small ]",
    "BZMPOP TIMEOUT 2 key key MIN [ COUNT small ]*",
    "BZPOPMAX [ key ]+ TIMEOUT",
    "BZPOPMIN [ key ]+ TIMEOUT",
    "XREAD BLOCK 1 STREAMS stream $",
    "XREAD COUNT small BLOCK 1 STREAMS stream stream id $",
    "XREAD BLOCK [ 1.5 | -1 | NEVER ] STREAMS stream $",
    "XREADGROUP GROUP group consumer BLOCK 1 STREAMS stream >",
    "XREADGROUP GROUP group consumer BLOCK 1 COUNT small STREAMS stream id",
];

/// A blocking command. Its timeout is short or invalid, because no other client will unblock it.
pub(crate) fn next(random: &mut Random) -> Command {
    let template = random.pick(COMMANDS);
    let mut command = random.whole_command(template);
    if let Some(timeout) = command.iter_mut().find(|word| word[..] == b"TIMEOUT"[..]) {
        *timeout = random.pick(&["0.01", "0.01", "0.0001", "1e-3", "-1", "x", "nan", ""]).into();
    }
    command
}
