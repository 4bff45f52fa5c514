//! The tips of `COMMAND INFO`, by which cluster clients and proxies route a command and merge its replies.

/// Unlike in Redis, `ACL DELUSER` and `FUNCTION LOAD`, `DELETE` and `RESTORE` have none. One node executes them for
/// the whole cluster, and a repetition would have another result.
const TIPS: &[(&str, &str)] = &[
    ("request_policy:multi_shard", "mget"),
    ("request_policy:multi_shard response_policy:agg_sum", "del exists touch unlink"),
    ("request_policy:multi_shard response_policy:all_succeeded", "mset msetex"),
    ("request_policy:all_shards nondeterministic_output_order", "keys"),
    ("request_policy:all_shards response_policy:agg_logical_and", "script|exists"),
    ("request_policy:all_shards response_policy:agg_min", "wait waitaof"),
    ("request_policy:all_shards response_policy:agg_sum", "dbsize"),
    (
        "request_policy:all_shards response_policy:all_succeeded",
        "flushall flushdb function|flush memory|purge ping",
    ),
    ("request_policy:all_shards response_policy:one_succeeded", "function|kill script|kill"),
    (
        "request_policy:all_shards response_policy:special nondeterministic_output",
        "function|stats info memory|doctor memory|malloc-stats memory|stats randomkey",
    ),
    ("request_policy:all_nodes nondeterministic_output", "slowlog|get"),
    ("request_policy:all_nodes response_policy:agg_sum", "latency|reset"),
    ("request_policy:all_nodes response_policy:agg_sum nondeterministic_output", "slowlog|len"),
    (
        "request_policy:all_nodes response_policy:all_succeeded",
        "acl|save acl|setuser client|setinfo client|setname config|resetstat config|rewrite config|set \
         script|flush script|load slowlog|reset",
    ),
    (
        "request_policy:all_nodes response_policy:special nondeterministic_output",
        "latency|doctor latency|graph latency|histogram latency|history latency|latest",
    ),
    ("request_policy:special response_policy:special nondeterministic_output", "scan"),
    (
        "nondeterministic_output",
        "client|info client|list cluster|getkeysinslot cluster|info cluster|nodes cluster|replicas \
         cluster|shards cluster|slaves cluster|slots dump hpttl hrandfield hscan httl lastsave object|encoding \
         object|freq object|idletime object|refcount pttl spop srandmember sscan time ttl xadd xautoclaim \
         xclaim xinfo|consumers xpending xtrim zrandmember zscan",
    ),
    (
        "nondeterministic_output_order",
        "command command|docs command|info command|list function|list hgetall hkeys hvals module|list sdiff \
         sinter smembers sunion",
    ),
];

/// `name` is that of a command, or the full name of a subcommand.
pub(crate) fn tips(name: &str) -> Vec<&'static str> {
    let rows = TIPS.iter().filter(|(_, names)| names.split(' ').any(|known| known == name));
    rows.flat_map(|(tips, _)| tips.split(' ')).collect()
}
