//! Bitmaps.

pub(super) const COMMANDS: &[&str] = &[
    "BITCOUNT key",
    "BITCOUNT key small small [ BIT | BYTE ]",
    "BITFIELD key [ GET field place | SET field place integer | INCRBY field place integer | OVERFLOW SAT | OVERFLOW FAIL | OVERFLOW WRAP ]*",
    "BITFIELD key [ OVERFLOW NOPE | OVERFLOW | GET field | SET field place | INCRBY field place integer ]",
    "BITFIELD_RO key [ GET field place ]*",
    "BITFIELD_RO key GET field place [ SET field place integer ]",
    "BITOP [ AND | OR | XOR | NOT ]+ key key",
    "BITOP NOT key key",
    "BITOP AND key [ key ]+",
    "BITOP XOR key [ key ]+",
    "BITOP OR key [ key ]+",
    "BITPOS key small [ small ]",
    "BITPOS key 0 [ small ]",
    "BITPOS key 1 small small [ BIT | BYTE ]",
    "BITPOS key 0 small small [ BIT | BYTE ]",
    "GETBIT key bit",
    "SETBIT key bit 1",
    "SETBIT key bit 0",
    "SETBIT key bit integer",
];
