//! The directives of Redis and Valkey that have no counterpart in kvstore. Each list of names is a string of
//! glob patterns, separated by spaces.

use kvstore_engine::glob::matches;

use crate::settings::Setting;

/// Directives that are not `CONFIG` settings, but that the conversion handles itself.
const CONVERTED: &str = "aclfile bind include log-format loglevel rename-command sentinel user";

/// Directives for Redis' files, its replication, its cluster bus, its process, and tuning.
const NOT_NEEDED: &str = "active* always-show-logo aof[-_]* append* array-* auto-aof-* *cpulist cluster-* \
    crash-* dbfilename dir disable-thp dual-channel-* dynamic-hz enable-* extended-redis-compatibility \
    hash-* hide-user-data-from-log ignore-warnings io-threads* key-memory-histograms latency-tracking-* \
    lazyfree-* list-max-* lookahead masterauth masteruser max-new-* min-replicas-* min-slaves-* \
    no-appendfsync-on-rewrite oom-score-* pidfile prefetch-* primaryauth primaryuser proc-title-template \
    propagation-error-behavior rdb* repl-* replica-* sanitize-dump-payload save set-proc-title shutdown-* slave-* \
    slot-migration-* stop-writes-on-bgsave-error supervised syslog-facility syslog-ident tls-auto-reload-interval \
    tls-dh-params-file tls-prefer-server-ciphers tls-session-* unixsocket?*";

/// Unsupported directives that affect behavior. Each entry has the names, the value that turns the feature
/// off, and advice for the operator. An empty value or 0 also counts as off.
#[rustfmt::skip]
const UNSUPPORTED: &[(&str, Option<&str>, &str)] = &[
    ("replicaof slaveof", Some("no one"), "list the nodes in 'cluster'; copy the data from Redis with 'kvstore import'"),
    ("loadmodule", None, "modules are not supported"),
    ("unixsocket", None, "there is no Unix socket; clients must use TCP"),
    ("daemonize", Some("no"), "the node runs in the foreground; use a service manager such as systemd"),
    ("logfile", None, "the log goes to standard error"),
    ("syslog-enabled", Some("no"), "the log goes to standard error"),
    ("locale-collate", None, "SORT ALPHA compares bytes"),
    ("enable-debug-command", Some("no"), "DEBUG is not supported"),
    ("cluster-announce-*ip* cluster-announce-hostname cluster-announce-*port replica-announce-ip replica-announce-port slave-announce-*", None,
        "set 'advertise-resp' and 'advertise-peer' on each node"),
    ("tls-protocols tls-ciphers tls-ciphersuites", None, "TLS 1.2 and 1.3 are always offered, with forward-secret AEAD ciphers only"),
    ("tls-ca-cert-dir", None, "concatenate the CAs into one file, and name it in 'tls-ca'"),
    ("tls-key-file-pass", None, "the key must not be encrypted; decrypt it with: openssl pkey -in OLD -out NEW"),
    ("tls-client-cert-file tls-client-key-file*", None, "a node presents 'tls-cert' to other nodes too"),
    ("tls-auth-clients-user", Some("off"), "a certificate does not select a user; clients must send AUTH"),
];

fn matches_any(patterns: &str, name: &str) -> bool {
    patterns.split(' ').any(|pattern| matches(pattern.as_bytes(), name.as_bytes()))
}

/// Whether `name` is recognizably a directive of Redis.
pub(super) fn is_known(name: &str) -> bool {
    Setting::find(name.as_bytes()).is_some()
        || [CONVERTED, NOT_NEEDED, "tls-*"].iter().any(|patterns| matches_any(patterns, name))
        || UNSUPPORTED.iter().any(|(patterns, ..)| matches_any(patterns, name))
}

/// Returns `Ok` if the directive can be dropped safely, `Err` with advice if dropping it changes behavior,
/// and `None` if it is in neither `UNSUPPORTED` nor `NOT_NEEDED`.
pub(super) fn omit(name: &str, value: &str) -> Option<Result<(), &'static str>> {
    match UNSUPPORTED.iter().find(|(patterns, ..)| matches_any(patterns, name)) {
        Some(_) if matches!(value, "" | "0") => Some(Ok(())),
        Some((_, Some(neutral), _)) if value.eq_ignore_ascii_case(neutral) => Some(Ok(())),
        Some((.., advice)) => Some(Err(advice)),
        None => matches_any(NOT_NEEDED, name).then_some(Ok(())),
    }
}
