//! Key expiration.

pub(super) const COMMANDS: &[&str] = &[
    "EXPIRE key seconds [ NX | XX | GT | LT ]*",
    "EXPIREAT key moment [ NX | XX | GT | LT ]",
    "EXPIRETIME key",
    "GETEX key",
    "GETEX key [ EX seconds | PX millis | EXAT moment | PXAT moment-ms | PERSIST ]*",
    "PERSIST key",
    "PEXPIRE key millis [ NX | XX | GT | LT ]",
    "PEXPIREAT key moment-ms [ NX | XX | GT | LT ]*",
    "PEXPIRETIME key",
    "PSETEX key millis value",
    "PTTL key",
    "SETEX key seconds value",
    "TTL key",
];
