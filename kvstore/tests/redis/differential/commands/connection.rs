//! Commands without keys, and commands that these tests never put in a transaction.

pub(super) const COMMANDS: &[&str] = &[
    "CLIENT GETNAME",
    "CLIENT SETNAME pattern",
    "ECHO value",
    "FLUSHALL [ ASYNC | SYNC | NOPE ]*",
    "FLUSHDB [ ASYNC | SYNC | NOPE ]*",
    "NOPE [ integer ]+",
    // Redis validates the subcommand before it queues the command.
    "OBJECT [ ENCODING | REFCOUNT | IDLETIME | FREQ | HELP | NOPE ] [ key ]",
    "PING [ value ]",
    "SELECT integer",
    "SWAPDB integer integer",
];
