//! Names that rules may use although the command table has no entry for them.

/// Commands and subcommands of Redis 8.8, Valkey 9.1 and Sentinel that this server lacks. Rules written for Redis
/// name them, usually to deny them; such a rule is stored and has no effect.
const REDIS_ONLY: &str = "debug failover lolwut migrate pfdebug pfselftest psync replconf \
    replicaof restore-asking slaveof sync trimslots client|import-source \
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop \
    arring arscan arseek arset \
    vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim \
    commandlog commandlog|get commandlog|help commandlog|len commandlog|reset \
    hotkeys hotkeys|get hotkeys|help hotkeys|reset hotkeys|start hotkeys|stop \
    cluster|cancelslotmigrations cluster|flushslot cluster|getslotmigrations cluster|migrateslots cluster|migration \
    cluster|slot-stats cluster|syncslots \
    cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|count-failure-reports cluster|delslots \
    cluster|delslotsrange cluster|failover cluster|flushslots cluster|forget cluster|links cluster|meet \
    cluster|myshardid cluster|replicate cluster|reset cluster|saveconfig cluster|set-config-epoch cluster|setslot \
    module|load module|loadex module|unload \
    sentinel|config sentinel|debug sentinel|flushconfig sentinel|info-cache \
    sentinel|is-master-down-by-addr sentinel|monitor sentinel|pending-scripts sentinel|remove sentinel|reset \
    sentinel|set sentinel|simulate-failure";

/// The prefixes of the commands of the modules that come with Redis 8.
const MODULES: [&str; 8] = ["bf.", "cf.", "cms.", "ft.", "json.", "tdigest.", "topk.", "ts."];
/// The categories of those modules, and that of arrays.
pub(super) const CATEGORIES: [&str; 9] =
    ["array", "bloom", "cms", "cuckoo", "json", "search", "tdigest", "timeseries", "topk"];

/// Subcommands that their command parses itself.
const UNLISTED: &str = "kv.backup|begin kv.backup|next kv.leader|transfer kv.snapshot|save";

fn names() -> impl Iterator<Item = &'static str> {
    REDIS_ONLY.split(' ').chain(UNLISTED.split(' '))
}

/// Whether `name` is such a command, or such a subcommand with its full name.
pub(super) fn contains(name: &str) -> bool {
    names().any(|known| known == name) || MODULES.iter().any(|prefix| name.starts_with(prefix))
}

/// Whether `command` has such subcommands.
pub(super) fn has_subcommands(command: &str) -> bool {
    names().filter_map(|name| name.split_once('|')).any(|(container, _)| container == command)
}
