//! What each cluster version changes in the behavior of existing operations.
//!
//! Code asks this table instead of comparing versions. The row of a released version must never change, because
//! logs are replayed under it. Prices and new operations carry their versions in their own tables.
//!
//! Outside this table, before version 4: `BITOP` takes at most 256 MiB of input; `APPEND`, `SETRANGE`, `SETBIT`,
//! `BITFIELD` and `EXPIRE` copy the whole string; `CONFIG SET` changes only the node that receives it, until that
//! restarts; a script's write needs both read and write permission for all its keys, and a command with subcommands
//! the permission for all of them; there is no `redis.acl_check_cmd`. Before version 5, the memory limit is checked
//! only when a node receives a command, and `CLIENT KILL` accepts an address that matches on several nodes.

use kvstore_lua::Dialect as ScriptDialect;
use kvstore_rdb::Dialect as DumpDialect;

use super::{
    limits::{Limits, MAX_REPLY_BYTES, MAX_STRING_BYTES, MAX_VALUE_BYTES},
    version::ClusterVersion,
};

/// The replicated behavior at one cluster version.
#[derive(Debug)]
pub(crate) struct Behavior {
    pub(crate) limits: Limits,
    /// `SET` accepts `EX`, `KEEPTTL` and the like.
    pub(crate) has_ttl_options: bool,
    /// Digests and snapshots have the first release's form, which covers only the strings of database 0 and the
    /// nodes' addresses.
    pub(crate) has_only_strings: bool,
    /// A write to a small collection pays for the size of its content, instead of that of its record.
    pub(crate) charges_packed_content: bool,
    /// `XREADGROUP` pays for the whole stream if it names its key again.
    pub(crate) charges_repeated_streams: bool,
    /// `XADD` limits the size of an entry.
    pub(crate) limits_stream_entries: bool,
    /// A bulk change of a large collection keeps the leaves that it does not change, instead of repacking
    /// them. The costs of earlier versions depend on the boundaries between leaves.
    pub(crate) shares_leaves: bool,
    /// The listpack encoding of `DUMP` and `RESTORE`.
    pub(crate) dump_dialect: DumpDialect,
    /// `RESTORE` limits the memory that it unpacks, and accepts RDB value types above 26.
    pub(crate) limits_restore: bool,
    /// `RESTORE` reads a payload according to its RDB version, and names what it does not support.
    pub(crate) restores_newer_formats: bool,
    /// How far the group's clock lags behind its time. With 1, a key survives the millisecond of its expiry
    /// time, as in Redis.
    pub(crate) clock_lag_ms: u64,
    /// Long strings are stored in chunks, so a command hashes and pays for only the part that it touches.
    pub(crate) has_chunked_strings: bool,
    /// A command in a script or transaction pays at least for the data that it adds.
    pub(crate) charges_growth: bool,
    /// A charge for entries that exceeds the budget leaves the budget as it was.
    pub(crate) refunds_entry_overruns: bool,
    /// `SET` accepts `IFEQ` and the other comparisons.
    pub(crate) has_set_comparisons: bool,
    /// `XADD` and `XTRIM` accept `KEEPREF`, `DELREF` and `ACKED`.
    pub(crate) has_stream_references: bool,
    /// Trimmed entries do not count as a consumer group's lag, as in Redis 7.4.
    pub(crate) lag_skips_trimmed: bool,
    /// A lexicographical range searches all members, not only those with the lowest score.
    pub(crate) lex_ranges_ignore_scores: bool,
    /// A script's grant may name its user. ACL checks then apply per key spec and per subcommand.
    pub(crate) grants_name_users: bool,
    /// `Limits::reply_bytes` applies to scripts. Otherwise their memory limit alone bounds the reply.
    pub(crate) limits_script_replies: bool,
    pub(crate) script_dialect: ScriptDialect,
    /// Scripts can call `SELECT`.
    pub(crate) scripts_select: bool,
    /// A script that calls `CLUSTER`, `SAVE` and the like is told that they are forbidden, not unknown.
    pub(crate) forbids_admin_in_scripts: bool,
    /// The reply to `PUBLISH` in a script. `None` counts the subscribers that its log entry names.
    pub(crate) script_receivers: Option<u64>,
    /// Without a memory limit, `COPY` gives the new key memory of its own.
    pub(crate) copy_unshares: bool,
    /// Clients cannot change keys during an import, and a flush ends it.
    pub(crate) import_locks_keys: bool,
    /// `XREAD` and the ACL checks of scripts recognize the names of change streams.
    pub(crate) has_change_stream: bool,
    /// Commands accept the options of Redis 8.8 and Valkey 9.1, such as `XADD IDMP` and `XREADGROUP CLAIM`.
    pub(crate) has_redis_8_options: bool,
    /// A delivery count stays at `i64::MAX`, which is the mark of `XNACK FATAL`.
    pub(crate) caps_delivery_counts: bool,
    /// The pages of a scan end only at positions that have a short cursor.
    pub(crate) has_short_cursors: bool,
    /// Scripts can call `INFO`.
    pub(crate) scripts_call_info: bool,
    /// `XREADGROUP CLAIM` returns released entries in the order of their release, instead of by ID.
    pub(crate) orders_releases: bool,
    /// `DUMP`, `RESTORE` and a running import keep a stream's [`Extras`](kvstore_rdb::extras::Extras).
    pub(crate) copies_whole_streams: bool,
    /// `TICK` removes expired idempotent IDs.
    pub(crate) expires_idempotent_ids: bool,
    /// Each database remembers its recent removals, so `WATCH` notices a key that was created and removed again.
    pub(crate) remembers_removals: bool,
    /// `OBJECT IDLETIME` fails without an access history, instead of returning 0.
    pub(crate) rejects_unknown_idle_time: bool,
    /// `DUMP` uses compact encodings and compression.
    pub(crate) compacts_dumps: bool,
    /// Any entry whose timestamp is far enough ahead takes a pending step of the clock. Otherwise only `SET_CLOCK` does.
    pub(crate) infers_steps: bool,
    /// While a step is pending, the IDs and delivery times of streams are dates.
    pub(crate) dates_streams: bool,
    /// `XGROUP` gives a consumer group of a change stream a position instead of the ID `0`, after which no gap shows.
    pub(crate) positions_change_consumers: bool,
}

const V1: Behavior = Behavior {
    limits: Limits {
        cost_units: 4_000_000,
        reply_bytes: 64 << 20,
        string_bytes: MAX_VALUE_BYTES,
        script: kvstore_lua::Limits { steps: 2_000_000, bytes: 64 << 20 },
        has_live_script_limit: false,
        script_source_bytes: 1 << 20,
        transaction_bytes: Some(256 << 20),
        unpacked_bytes: 128 << 20,
        lcs_comparisons: 16 << 20,
        keys_visited: 1 << 19,
        entries_delivered: 10_000,
    },
    has_ttl_options: false,
    has_only_strings: true,
    charges_packed_content: false,
    charges_repeated_streams: false,
    limits_stream_entries: false,
    shares_leaves: false,
    dump_dialect: DumpDialect::Shortest,
    limits_restore: false,
    restores_newer_formats: false,
    clock_lag_ms: 0,
    has_chunked_strings: false,
    charges_growth: false,
    refunds_entry_overruns: true,
    has_set_comparisons: false,
    has_stream_references: false,
    lag_skips_trimmed: false,
    lex_ranges_ignore_scores: false,
    grants_name_users: false,
    limits_script_replies: false,
    script_dialect: ScriptDialect::Legacy,
    scripts_select: false,
    forbids_admin_in_scripts: false,
    script_receivers: Some(0),
    copy_unshares: false,
    import_locks_keys: false,
    has_change_stream: false,
    has_redis_8_options: false,
    caps_delivery_counts: false,
    has_short_cursors: false,
    scripts_call_info: false,
    orders_releases: false,
    copies_whole_streams: false,
    expires_idempotent_ids: false,
    remembers_removals: false,
    rejects_unknown_idle_time: false,
    compacts_dumps: false,
    infers_steps: true,
    dates_streams: false,
    positions_change_consumers: false,
};

const V2: Behavior = Behavior { has_ttl_options: true, has_only_strings: false, ..V1 };

const V3: Behavior = Behavior {
    charges_packed_content: true,
    charges_repeated_streams: true,
    limits_stream_entries: true,
    shares_leaves: true,
    dump_dialect: DumpDialect::Redis,
    limits_restore: true,
    ..V2
};

const V4: Behavior = Behavior {
    // These allow any command that Redis finishes within a second. Work that has no limit of its own is
    // bounded by the budget.
    limits: Limits {
        cost_units: 256_000_000,
        reply_bytes: MAX_REPLY_BYTES,
        string_bytes: MAX_STRING_BYTES,
        script: kvstore_lua::Limits { steps: u64::MAX, bytes: 2 << 30 },
        has_live_script_limit: false,
        script_source_bytes: 16 << 20,
        transaction_bytes: None,
        unpacked_bytes: 1 << 30,
        // Redis rejects more, because its table would exceed 512 MiB.
        lcs_comparisons: 128 << 20,
        keys_visited: u64::MAX,
        entries_delivered: 2_000_000,
    },
    restores_newer_formats: true,
    clock_lag_ms: 1,
    has_chunked_strings: true,
    charges_growth: true,
    refunds_entry_overruns: false,
    has_set_comparisons: true,
    has_stream_references: true,
    lag_skips_trimmed: true,
    lex_ranges_ignore_scores: true,
    grants_name_users: true,
    limits_script_replies: true,
    script_dialect: ScriptDialect::Redis74,
    ..V3
};

const V5: Behavior = Behavior {
    limits: Limits {
        script: kvstore_lua::Limits { steps: u64::MAX, bytes: u64::MAX },
        has_live_script_limit: true,
        ..V4.limits
    },
    script_dialect: ScriptDialect::Redis8,
    scripts_select: true,
    forbids_admin_in_scripts: true,
    script_receivers: Some(1),
    copy_unshares: true,
    import_locks_keys: true,
    has_change_stream: true,
    ..V4
};

const V6: Behavior = Behavior {
    has_redis_8_options: true,
    caps_delivery_counts: true,
    has_short_cursors: true,
    scripts_call_info: true,
    ..V5
};

const V7: Behavior =
    Behavior { orders_releases: true, copies_whole_streams: true, expires_idempotent_ids: true, ..V6 };

const V8: Behavior = Behavior { compacts_dumps: true, ..V7 };

const V9: Behavior = Behavior {
    script_receivers: None,
    remembers_removals: true,
    rejects_unknown_idle_time: true,
    infers_steps: false,
    dates_streams: true,
    positions_change_consumers: true,
    ..V8
};

impl Behavior {
    #[inline]
    pub(crate) const fn at(version: ClusterVersion) -> &'static Self {
        static ROWS: [Behavior; ClusterVersion::NEWEST.0 as usize] = [V1, V2, V3, V4, V5, V6, V7, V8, V9];
        // A group halts at an entry that raises it to an unknown version.
        let row = version.0.saturating_sub(1) as usize;
        &ROWS[if row < ROWS.len() { row } else { ROWS.len() - 1 }]
    }
}
