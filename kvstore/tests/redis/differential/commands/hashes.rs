//! Hashes.

pub(super) const COMMANDS: &[&str] = &[
    "HDEL key [ name ]+",
    "HDEL key [ name ]++",
    "HEXISTS key name",
    "HGET key name",
    "HGETALL key",
    "HINCRBY key name integer",
    "HINCRBYFLOAT key name float",
    "HKEYS key",
    "HLEN key",
    "HMGET key [ name ]+",
    "HMSET key [ name value ]+",
    "HRANDFIELD key",
    "HRANDFIELD key small [ WITHVALUES ]",
    "HSCAN key 0 COUNT 1000 [ MATCH pattern ]",
    "HSCAN key 0 COUNT 1000 [ COUNT 1000 | MATCH pattern | TYPE type ]*",
    "HSET key [ name value ]+",
    "HSET key [ name value ]++",
    "HSET key [ name integer ]++",
    "HSETNX key name value",
    "HSTRLEN key name",
    "HVALS key",
];

/// Hash field expiration, available since Redis 7.4.
pub(super) const FIELD_TTLS: &[&str] = &[
    "HEXPIRE key seconds [ NX | XX | GT | LT ] FIELDS 2 name name",
    "HEXPIREAT key moment [ NX | XX | GT | LT ] FIELDS 1 name",
    "HEXPIRETIME key FIELDS 3 name name name",
    "HPERSIST key FIELDS 3 name name name",
    "HPEXPIRE key millis FIELDS small [ name ]+",
    "HPEXPIREAT key moment-ms [ NX | XX | GT | LT ]* FIELDS 3 name name name",
    "HPEXPIRETIME key FIELDS 3 name name name",
    "HPTTL key FIELDS 3 name name name",
    "HTTL key FIELDS small [ name ]+",
];
