//! The Redis version that introduced each command, for `COMMAND DOCS`.

/// A subcommand is listed only if it is newer than its container. Unlisted commands date from 1.0.0.
const NAMES: &[(&str, &str)] = &[
    ("1.0.1", "mset msetnx"),
    ("1.0.5", "zrangebyscore"),
    (
        "1.2.0",
        "exec expireat multi rpoplpush zadd zcard zincrby zrange zrem zremrangebyscore zrevrange zscore",
    ),
    (
        "2.0.0",
        "append blpop brpop config discard hdel hexists hget hgetall hincrby hkeys hlen hmget hmset hset \
         hsetnx hvals psubscribe publish punsubscribe setex subscribe unsubscribe zcount zinterstore zrank \
         zremrangebyrank zrevrank zunionstore",
    ),
    (
        "2.2.0",
        "brpoplpush getbit linsert lpushx persist rpushx setbit setrange strlen unwatch watch \
         zrevrangebyscore",
    ),
    ("2.2.3", "object"),
    ("2.2.12", "slowlog"),
    ("2.4.0", "client getrange"),
    (
        "2.6.0",
        "bitcount bitop dump eval evalsha hincrbyfloat incrbyfloat pexpire pexpireat psetex pttl restore \
         script time",
    ),
    ("2.6.9", "client|getname client|setname"),
    ("2.8.0", "config|rewrite hscan pubsub scan sscan zscan"),
    ("2.8.7", "bitpos"),
    ("2.8.9", "pfadd pfcount pfmerge zlexcount zrangebylex zremrangebylex zrevrangebylex"),
    ("2.8.12", "role"),
    ("2.8.13", "command latency"),
    ("2.9.50", "client|pause"),
    ("3.0.0", "asking cluster readonly readwrite wait"),
    (
        "3.2.0",
        "bitfield client|reply geoadd geodist geohash geopos georadius georadiusbymember hstrlen script|debug",
    ),
    ("3.2.1", "touch"),
    ("3.2.10", "georadius_ro georadiusbymember_ro"),
    ("4.0.0", "memory module object|freq swapdb unlink"),
    (
        "5.0.0",
        "bzpopmax bzpopmin client|help client|id client|unblock cluster|help cluster|replicas command|help \
         config|help module|help script|help xack xadd xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup \
         xrevrange xsetid xtrim zpopmax zpopmin",
    ),
    ("6.0.0", "acl bitfield_ro client|caching client|getredir client|tracking hello"),
    ("6.0.6", "lpos"),
    (
        "6.2.0",
        "blmove client|info client|trackinginfo client|unpause copy geosearch geosearchstore getdel getex \
         hrandfield lmove object|help pubsub|help reset slowlog|help smismember xautoclaim \
         xgroup|createconsumer zdiff zdiffstore zinter zmscore zrandmember zrangestore zunion",
    ),
    (
        "7.0.0",
        "acl|dryrun blmpop bzmpop client|no-evict cluster|shards command|docs command|getkeysandflags \
         command|list eval_ro evalsha_ro expiretime fcall fcall_ro function latency|histogram lcs lmpop \
         pexpiretime pubsub|shardchannels pubsub|shardnumsub sintercard sort_ro spublish ssubscribe \
         sunsubscribe zintercard zmpop",
    ),
    ("7.2.0", "client|no-touch client|setinfo waitaof"),
    ("7.4.0", "hexpire hexpireat hexpiretime hpersist hpexpire hpexpireat hpexpiretime hpttl httl"),
    ("8.0.0", "client|capa hgetdel hgetex hsetex script|show"),
    ("8.2.0", "xackdel xdelex"),
    ("8.4.0", "delex digest msetex"),
    ("8.6.0", "xcfgset"),
    ("8.6.2", "xidmprecord"),
    ("8.8.0", "increx xnack"),
    // Only Valkey has these commands.
    ("9.0.0", "delifeq"),
    ("9.1.0", "clusterscan"),
];

/// `name` is that of a command, or the full name of a subcommand.
pub(crate) fn since(name: &str) -> &'static str {
    let find = |name: &str| {
        let found = NAMES.iter().find(|(_, names)| names.split_ascii_whitespace().any(|known| known == name));
        found.map(|(version, _)| *version)
    };
    let of_command = || find(name.split('|').next()?);
    find(name).or_else(of_command).unwrap_or("1.0.0")
}
