//! What has no keys, and what is never part of a transaction here.

pub(super) const COMMANDS: &[&str] = &[
    "CLIENT GETNAME",
    "CLIENT SETNAME pattern",
    "ECHO value",
    "FLUSHALL [ ASYNC | SYNC | NOPE ]*",
    "FLUSHDB [ ASYNC | SYNC | NOPE ]*",
    "NOPE [ integer ]+",
    // Redis looks for the subcommand before it queues the command.
    "OBJECT [ ENCODING | REFCOUNT | IDLETIME | FREQ | HELP | NOPE ] [ key ]",
    "PING [ value ]",
    "SELECT integer",
    "SWAPDB integer integer",
];
