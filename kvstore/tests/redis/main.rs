//! What Redis clients see: commands, transactions, scripts, push messages and ACLs, compared with Redis where
//! possible.
//!
//! # Redis' own test suite
//!
//! The figure in the manual covers the tests in `tests/unit` that Redis itself passes as an external server, except
//! stress and fuzz tests. Each unit ran against the leader of a new cluster with `--election-timeout 3s`:
//!
//! ```text
//! tclsh tests/test_helper.tcl --host 127.0.0.1 --port PORT --single UNIT --durable --ignore-encoding \
//!   --tags '-needs:debug -needs:repl -needs:pfdebug -needs:save -needs:local-process'
//! ```
//!
//! Two tests of tracking, with scripts and with eviction, were skipped and count as failed, because their failure breaks
//! the later ones.
//!
//! | The failed tests expect | Behavior in `kvstore` |
//! |---|---|
//! | Behavior of 7.0 that later versions of Redis changed | Scripts may call blocking commands, scores have their shortest form, a blocked `XREADGROUP` fails with `-NOGROUP` or `-WRONGTYPE`, and `CLIENT LIST` has more fields. |
//! | `-BUSY`, `SCRIPT KILL` and `FUNCTION KILL` | The limit on work ends a long script. |
//! | Redis' internals: buffer sizes, lazy freeing, the dirty counter, the cached count of a HyperLogLog, Lua bytecode | They do not exist or are not reported. |
//! | Settings such as `save`, `bind` and `min-replicas-to-write` | They are fixed or unknown. |
//! | A blocked client to be served before the next transaction, or an eviction before the next read | Each is a write of its own. |
//! | The order of a small hash, the entries that `XTRIM ~` removes, `OBJECT IDLETIME` without eviction, no expiry during `CLIENT PAUSE` | See `paxos/book/redis/differences.md`. |
//! | The calls of a script to count in `INFO`, and to decide which keys are tracked | Only the script itself counts, with its declared keys. |
//! | `entries-read` of a consumer group restored from Redis 6 or earlier | It is null, which means unknown. |

mod acl;
mod blocking;
mod commands;
mod connections;
mod differential;
mod expiry;
mod failover;
mod info;
mod one_server;
mod pipelines;
mod pushes;
mod refusals;
mod scripts;
mod settings;
mod transactions;
