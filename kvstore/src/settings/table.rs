//! The settings that `CONFIG` knows, under Redis' names.

use kvstore_engine::{changes::ChangeSettings, eviction::EvictionPolicy};

use super::{
    format::{
        Format::{self, Bytes, BytesOrPercent, Choice, Events, Integer},
        YES_NO,
    },
    options::{MAX_BUFFER_BYTES, MIN_BUFFER_BYTES, Options},
    push_limits::PushLimits,
    startup::Settings,
    tuned::Tuned,
    tuning::Tuning,
};
use crate::resp::is;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Setting {
    pub(crate) name: &'static str,
    /// An older name that Redis still accepts.
    pub(crate) alias: Option<&'static str>,
    /// The flag of `kvstore serve` that gives the value at startup, without its leading dashes.
    pub(crate) flag: Option<&'static str>,
    pub(crate) default: &'static str,
    pub(crate) effect: Effect,
    /// `None` for free text.
    format: Option<Format>,
}

/// What `CONFIG SET` does. Every change applies to the whole cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Effect {
    /// It changes this value on every node.
    Live(fn(&Tuning) -> &Tuned),
    /// It changes [`Tuning::push_limits`] on every node.
    PushLimits,
    /// It is copied to the log of every group.
    ChangeStream,
    /// It changes the password of the default user.
    Password,
    /// The value is stored and reported, but it tunes a part of Redis that `kvstore` does not have.
    None,
    /// Only the default is accepted, because `kvstore` cannot behave as another value requires. The text is
    /// the reason given in the error.
    Fixed(&'static str),
    /// Any change is rejected. The value depends on the node's flags.
    Startup,
}

const fn row(name: &'static str, format: Option<Format>, default: &'static str, effect: Effect) -> Setting {
    Setting { name, alias: None, flag: None, default, effect, format }
}

const fn live(
    name: &'static str,
    format: Format,
    default: &'static str,
    value: fn(&Tuning) -> &Tuned,
) -> Setting {
    row(name, Some(format), default, Effect::Live(value))
}

const fn no_effect(name: &'static str, format: Format, default: &'static str) -> Setting {
    row(name, Some(format), default, Effect::None)
}

const fn fixed(name: &'static str, value: &'static str, reason: &'static str) -> Setting {
    row(name, None, value, Effect::Fixed(reason))
}

const fn startup(name: &'static str, flag: &'static str) -> Setting {
    row(name, None, "", Effect::Startup).flag(flag)
}

const INT_MAX: i64 = i32::MAX as i64;
const INT: Format = Integer(0, INT_MAX);
const LONG: Format = Integer(0, i64::MAX);
const SIZE: Format = Bytes(0, i64::MAX as u64);

const DURABLE: &str = "every write is synced to a majority's logs; use 'kvstore backup' for copies";
const MAJORITY: &str = "a write always needs a majority of the voters";

#[rustfmt::skip]
const SETTINGS: &[Setting] = &[
    live("acllog-max-len", LONG, "128", |it| &it.acl_log_entries),
    live("client-query-buffer-limit", Bytes(MIN_BUFFER_BYTES, MAX_BUFFER_BYTES), "67108864", |it| &it.one_client)
        .flag("client-buffer-bytes"),
    live("latency-monitor-threshold", LONG, "0", |it| &it.latency_threshold),
    live("lfu-decay-time", INT, "1", |it| &it.lfu_decay_minutes),
    live("lfu-log-factor", INT, "10", |it| &it.lfu_log_factor),
    live("maxclients", Integer(1, u32::MAX as i64), "10000", |it| &it.max_clients).flag("max-clients"),
    live("maxmemory", Bytes(0, u64::MAX), "0", |it| &it.max_memory).flag("max-memory"),
    live("maxmemory-clients", BytesOrPercent, "268435456", |it| &it.all_clients)
        .flag("total-client-buffer-bytes"),
    live("maxmemory-policy", Choice(&EvictionPolicy::NAMES), "noeviction", |it| &it.eviction_policy)
        .flag("max-memory-policy"),
    live("maxmemory-samples", Integer(1, 64), "5", |it| &it.eviction_samples),
    live("notify-keyspace-events", Events, "", |it| &it.events).flag("notify-keyspace-events"),
    // Replicating a command takes milliseconds, so Redis' default of 10 ms would log ordinary commands.
    live("slowlog-log-slower-than", Integer(-1, i64::MAX), "100000", |it| &it.slow_micros),
    live("slowlog-max-len", LONG, "128", |it| &it.slow_entries),
    live("tcp-keepalive", INT, "300", |it| &it.keepalive_seconds),
    live("timeout", INT, "0", |it| &it.idle_seconds),
    live("tracking-table-max-keys", LONG, "1000000", |it| &it.max_tracked_keys),
    row("client-output-buffer-limit", None, "normal 0 0 0 slave 0 0 0 pubsub 33554432 8388608 60", Effect::PushLimits),
    row("requirepass", None, "", Effect::Password).flag("password-file"),

    row(ChangeSettings::KEYS, None, "", Effect::ChangeStream),
    row(ChangeSettings::MAX_MEMORY, Some(Bytes(64 << 10, i64::MAX as u64)), ChangeSettings::DEFAULT_MAX_MEMORY, Effect::ChangeStream),
    row(ChangeSettings::MAX_VALUE, Some(Bytes(0, 16 << 10)), "0", Effect::ChangeStream),

    startup("availability-zone", "zone"),
    startup("cluster-enabled", "cluster-mode"),
    startup("port", "resp"),
    startup("protected-mode", "protected-mode"),

    fixed("acl-pubsub-default", "resetchannels", "give users the rule 'allchannels' instead"),
    fixed("appendfsync", "always", DURABLE),
    fixed("appendonly", "yes", DURABLE),
    fixed("busy-reply-threshold", "5000", "scripts are limited by their work, not by time").alias("lua-time-limit"),
    fixed("databases", "16", "the number of databases is not configurable"),
    fixed("min-replicas-to-write", "0", MAJORITY).alias("min-slaves-to-write"),
    fixed("no-appendfsync-on-rewrite", "no", DURABLE),
    fixed("proto-max-bulk-len", "16711680", "a command must fit one log entry"),
    fixed("replica-read-only", "no", "followers forward writes to the leader").alias("slave-read-only"),
    fixed("replica-serve-stale-data", "no", "reads are always linearizable").alias("slave-serve-stale-data"),
    fixed("save", "", DURABLE),
    fixed("stop-writes-on-bgsave-error", "yes", DURABLE),

    // Encodings.
    no_effect("hash-max-listpack-entries", LONG, "512").alias("hash-max-ziplist-entries"),
    no_effect("hash-max-listpack-value", SIZE, "64").alias("hash-max-ziplist-value"),
    no_effect("hll-sparse-max-bytes", SIZE, "3000"),
    no_effect("list-compress-depth", INT, "0"),
    no_effect("list-max-listpack-size", Integer(-INT_MAX - 1, INT_MAX), "-2").alias("list-max-ziplist-size"),
    no_effect("set-max-intset-entries", LONG, "512"),
    no_effect("set-max-listpack-entries", LONG, "128"),
    no_effect("set-max-listpack-value", LONG, "64"),
    no_effect("stream-node-max-bytes", SIZE, "4096"),
    no_effect("stream-node-max-entries", LONG, "100"),
    no_effect("zset-max-listpack-entries", LONG, "128").alias("zset-max-ziplist-entries"),
    no_effect("zset-max-listpack-value", SIZE, "64").alias("zset-max-ziplist-value"),

    // Memory management.
    no_effect("active-defrag-cycle-max", Integer(1, 99), "25"),
    no_effect("active-defrag-cycle-min", Integer(1, 99), "1"),
    no_effect("active-defrag-ignore-bytes", Bytes(1, i64::MAX as u64), "104857600"),
    no_effect("active-defrag-max-scan-fields", Integer(1, i64::MAX), "1000"),
    no_effect("active-defrag-threshold-lower", Integer(0, 1000), "10"),
    no_effect("active-defrag-threshold-upper", Integer(0, 1000), "100"),
    no_effect("active-expire-effort", Integer(1, 10), "1"),
    no_effect("activedefrag", YES_NO, "no"),
    no_effect("activerehashing", YES_NO, "yes"),
    no_effect("disable-thp", YES_NO, "yes"),
    no_effect("jemalloc-bg-thread", YES_NO, "yes"),
    no_effect("lazyfree-lazy-eviction", YES_NO, "no"),
    no_effect("lazyfree-lazy-expire", YES_NO, "no"),
    no_effect("lazyfree-lazy-server-del", YES_NO, "no"),
    no_effect("lazyfree-lazy-user-del", YES_NO, "no"),
    no_effect("lazyfree-lazy-user-flush", YES_NO, "no"),
    no_effect("maxmemory-eviction-tenacity", Integer(0, 100), "10"),

    // The event loop.
    no_effect("dynamic-hz", YES_NO, "yes"),
    no_effect("hz", INT, "10"),
    no_effect("io-threads", Integer(1, 128), "1"),
    no_effect("io-threads-do-reads", YES_NO, "no"),
    no_effect("latency-tracking", YES_NO, "yes"),
    no_effect("max-new-connections-per-cycle", Integer(1, 1000), "10"),
    no_effect("max-new-tls-connections-per-cycle", Integer(1, 1000), "1"),
    no_effect("tcp-backlog", INT, "511"),

    // Redis' files and its replication.
    no_effect("aof-rewrite-incremental-fsync", YES_NO, "yes"),
    no_effect("aof-use-rdb-preamble", YES_NO, "yes"),
    no_effect("auto-aof-rewrite-min-size", SIZE, "67108864"),
    no_effect("auto-aof-rewrite-percentage", INT, "100"),
    no_effect("rdb-save-incremental-fsync", YES_NO, "yes"),
    no_effect("rdbchecksum", YES_NO, "yes"),
    no_effect("rdbcompression", YES_NO, "yes"),
    no_effect("repl-backlog-size", Bytes(1, i64::MAX as u64), "1048576"),
    no_effect("repl-backlog-ttl", LONG, "3600"),
    no_effect("repl-disable-tcp-nodelay", YES_NO, "no"),
    no_effect("repl-diskless-load", Choice(&["disabled", "on-empty-db", "swapdb"]), "disabled"),
    no_effect("repl-diskless-sync", YES_NO, "yes"),
    no_effect("repl-diskless-sync-delay", INT, "5"),
    no_effect("repl-diskless-sync-max-replicas", INT, "0"),
    no_effect("repl-ping-replica-period", Integer(1, INT_MAX), "10").alias("repl-ping-slave-period"),
    no_effect("repl-timeout", Integer(1, INT_MAX), "60"),
    no_effect("replica-lazy-flush", YES_NO, "no").alias("slave-lazy-flush"),
];

/// Every write is matched against the patterns of `change-stream-keys`.
const MAX_PATTERN_BYTES: usize = 4 << 10;

/// Starts the name of a [reset marker](Setting::reset_marker).
const RESET_MARKER: &str = "reset:";

impl Setting {
    /// The name under which the cluster stores that this setting has been reset at least once.
    pub(crate) fn reset_marker(&self) -> String {
        [RESET_MARKER, self.name].concat()
    }

    pub(crate) fn is_reset_marker(name: &str) -> bool {
        name.starts_with(RESET_MARKER)
    }

    pub(crate) const fn is_of_change_stream(&self) -> bool {
        matches!(self.effect, Effect::ChangeStream)
    }

    const fn alias(mut self, alias: &'static str) -> Self {
        self.alias = Some(alias);
        self
    }

    const fn flag(mut self, flag: &'static str) -> Self {
        self.flag = Some(flag);
        self
    }

    pub(crate) fn all() -> impl Iterator<Item = &'static Self> {
        SETTINGS.iter()
    }

    /// The setting with this name or alias, ignoring case.
    pub(crate) fn find(name: &[u8]) -> Option<&'static Self> {
        Self::all().find(|setting| setting.names().any(|known| is(name, known)))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        [Some(self.name), self.alias].into_iter().flatten()
    }

    /// Validates a new value, and returns it in the form that is stored and reported. `None` means that the
    /// value is acceptable and changes nothing. The error is the reason for rejecting it.
    pub(crate) fn check(&self, value: &str) -> Result<Option<String>, String> {
        match (self.effect, self.format) {
            (_, Some(format)) => Ok(Some(format.display(format.parse(value)?))),
            (Effect::PushLimits, _) => Ok(PushLimits::parse(value)?.map(|limits| limits.to_string())),
            (Effect::ChangeStream, _) if value.len() > MAX_PATTERN_BYTES => {
                Err(format!("the patterns must have at most {MAX_PATTERN_BYTES} bytes in total"))
            }
            (Effect::ChangeStream, _) => {
                Ok(Some(value.split_ascii_whitespace().collect::<Vec<_>>().join(" ")))
            }
            (Effect::Fixed(_), _) if value.eq_ignore_ascii_case(self.default) => Ok(None),
            (Effect::Fixed(reason), _) => Err(format!("it is always '{}': {reason}", self.default)),
            (Effect::Startup, _) => Err(format!(
                "it cannot change at run time; use 'kvstore serve --{}'",
                self.flag.unwrap_or("help")
            )),
            _ => Ok(Some(value.to_owned())),
        }
    }

    /// Makes `value` take effect on this node. An invalid value is ignored; only a different release can have
    /// stored one.
    pub(crate) fn apply(&self, tuning: &Tuning, value: &str) {
        match (self.effect, self.format) {
            // Releases before 0.3.0 stored the class `m`, which never had an effect.
            (Effect::Live(field), Some(Events)) if let Ok(value) = Events.parse(&value.replace('m', "")) => {
                field(tuning).set(value);
            }
            (Effect::Live(field), Some(format)) if let Ok(value) = format.parse(value) => {
                field(tuning).set(value);
            }
            (Effect::PushLimits, _) if let Ok(Some(limits)) = PushLimits::parse(value) => {
                tuning.push_limits.copy_from(&limits);
            }
            _ => {}
        }
    }

    /// The value that is in effect, if `tuning` has one for this setting.
    pub(crate) fn value_in(&self, tuning: &Tuning) -> Option<String> {
        match (self.effect, self.format) {
            (Effect::Live(field), Some(format)) => Some(format.display(field(tuning).get())),
            (Effect::PushLimits, _) => Some(tuning.push_limits.to_string()),
            _ => None,
        }
    }
}

impl Tuning {
    /// The values at startup: the flags, and the table's defaults for the other settings.
    pub(crate) fn new(settings: &Settings, options: &Options) -> Self {
        let tuning = Self::default();
        Setting::all().for_each(|setting| setting.apply(&tuning, setting.default));
        tuning.max_clients.set(settings.max_clients as u64);
        tuning.max_memory.set(options.room.max_memory);
        tuning.one_client.set(options.waiting.one_client);
        tuning.all_clients.set(options.waiting.all_clients);
        tuning.events.set(options.notify_keyspace_events.bits());
        tuning
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::settings::BufferLimits;

    fn default_of(name: &str) -> &'static str {
        Setting::find(name.as_bytes()).unwrap().default
    }

    #[test]
    fn names_are_unique_and_defaults_are_valid_and_canonical() {
        let mut names = BTreeSet::new();
        let tuning = Tuning::default();
        for setting in Setting::all().filter(|setting| !matches!(setting.effect, Effect::Startup)) {
            assert!(setting.names().all(|name| names.insert(name)), "{}", setting.name);
            let checked = setting.check(setting.default).unwrap();
            assert!(checked.is_none_or(|value| value == setting.default), "{}", setting.name);
            setting.apply(&tuning, setting.default);
            assert!(setting.value_in(&tuning).is_none_or(|value| value == setting.default));
        }
    }

    #[test]
    fn stored_keyspace_events_with_key_misses_keep_their_other_classes() {
        let setting = Setting::find(b"notify-keyspace-events").unwrap();
        let tuning = Tuning::default();
        assert!(setting.check("AKm").is_err());
        setting.apply(&tuning, "AKm");
        assert_eq!(setting.value_in(&tuning).unwrap(), "AK");
    }

    #[test]
    fn defaults_match_the_constants_that_they_describe() {
        let buffers = BufferLimits::default();
        assert_eq!(default_of("client-query-buffer-limit"), buffers.one_client.to_string());
        assert_eq!(default_of("maxmemory-clients"), buffers.all_clients.to_string());
        assert_eq!(default_of("client-output-buffer-limit"), PushLimits::default().to_string());
        assert_eq!(default_of("databases"), kvstore_engine::DATABASES.to_string());
        let limits = crate::resp::Limits::default();
        assert_eq!(default_of("proto-max-bulk-len"), limits.max_command_bytes.to_string());
    }
}
