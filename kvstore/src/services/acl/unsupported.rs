//! Names that rules may use although the command table has no entry for them.

/// Commands and subcommands of Redis 7.4 and Redis Sentinel that this server lacks. Rules written for Redis
/// name them, usually to deny them; such a rule is stored and has no effect.
const REDIS_ONLY: &str = "debug failover lolwut migrate pfdebug pfselftest psync replconf \
    replicaof restore-asking slaveof sync \
    cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|count-failure-reports cluster|delslots \
    cluster|delslotsrange cluster|failover cluster|flushslots cluster|forget cluster|links cluster|meet \
    cluster|myshardid cluster|replicate cluster|reset cluster|saveconfig cluster|set-config-epoch cluster|setslot \
    module|load module|loadex module|unload \
    sentinel|config sentinel|debug sentinel|flushconfig sentinel|info-cache \
    sentinel|is-master-down-by-addr sentinel|monitor sentinel|pending-scripts sentinel|remove sentinel|reset \
    sentinel|set sentinel|simulate-failure";

/// Subcommands that their command parses itself.
const UNLISTED: &str = "kv.backup|begin kv.backup|next kv.leader|transfer kv.snapshot|save";

fn names() -> impl Iterator<Item = &'static str> {
    REDIS_ONLY.split(' ').chain(UNLISTED.split(' '))
}

/// Whether `name` is such a command, or such a subcommand with its full name.
pub(super) fn contains(name: &str) -> bool {
    names().any(|known| known == name)
}

/// Whether `command` has such subcommands.
pub(super) fn has_subcommands(command: &str) -> bool {
    names().filter_map(|name| name.split_once('|')).any(|(container, _)| container == command)
}
