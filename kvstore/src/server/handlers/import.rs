//! `KV.IMPORT`, the target's side of `kvstore import`. Every subcommand is idempotent.

use bytes::Bytes;
use futures_util::future::try_join_all;
use kvstore_engine::{
    CommandError::Syntax,
    Cursor, Flags, HASH_SLOTS, Keys, Machine, Operation, Reply, catch_disk_errors,
    codec::{self, Header},
    database_index, op,
};
use paxos::internal::tasks::{join_all, spawn_blocking};
use serde::{Deserialize, Serialize};

use super::keyspace::cursor_of;
use crate::{
    backup::fingerprint::Fingerprint,
    coordinator::{Caller, Coordinator, Job, RequestError, invalid},
    resp::{Args, excerpt, number, write},
    server::context::{Context, Env, HandlerResult, Row, run_async},
    services::catalog::Subcommand,
};

pub(super) const ROWS: &[Row] = &[Row::new(
    "kv.import",
    -2,
    Flags::ADMIN.and(Flags::NO_MULTI).and(Flags::NOSCRIPT),
    run_async!(import),
    "Applies the replication stream of another server and compares the result, for 'kvstore import'",
)
.subcommands(&[
    Subcommand::new(
        "apply",
        -4,
        "<id> <sequence> [<database> <count> <command> [<arg> ...] ...]",
        "Execute each command at most once; <sequence> is the number of the first",
    )
    .admin(),
    Subcommand::new("begin", 3, "<id>", "Start an import into an empty cluster, and suspend expiry").admin(),
    Subcommand::new(
        "digest",
        -4,
        "<database> <time> [<key> ...]",
        "Return the digest and expiry time of each key, without the hash fields that expire by <time>",
    )
    .admin(),
    Subcommand::new("end", 3, "<id>", "End the import, and resume expiry").admin(),
    Subcommand::new("scan", 4, "<database> <cursor>", "Return the next cursor, then keys with their sizes")
        .admin(),
    Subcommand::new("size", -3, "<database> [<key> ...]", "Return the memory that the keys use").admin(),
])];

const KEYS_PER_PAGE: &[u8] = b"1000";

async fn import(cx: &mut Context<'_>) -> HandlerResult {
    if !cx.session.access.is_unrestricted {
        let reason = "KV.IMPORT can run any command on any key, so it needs a user with +@all and ~*";
        return Err(RequestError::NoPermission(reason.into()));
    }
    let env = cx.env;
    let id = cx.args.get(2);
    match cx.subcommand {
        "digest" => return digest(cx).await,
        "scan" => return scan(cx).await,
        "size" => return size(cx).await,
        "apply" => apply(env, id, cx.args).await?,
        "begin" => {
            admit(env, &op::IMPORT_BEGIN).await?;
            require_empty(env).await?;
            env.coordinator.write_to_all(&op::IMPORT_BEGIN, 0, &[id]).await?;
        }
        _ => {
            admit(env, &op::IMPORT_END).await?;
            env.coordinator.write_to_all(&op::IMPORT_END, 0, &[id]).await?;
        }
    }
    cx.ok()
}

async fn admit(env: Env<'_>, operation: &Operation) -> HandlerResult {
    env.coordinator.wait_until_ready(operation, 1).await;
    env.coordinator.check_version("kv.import", operation.since)?;
    env.coordinator.admit(operation, 1)
}

fn unsigned(text: &[u8]) -> Result<usize, RequestError> {
    Ok(number::integer(text).and_then(|number| usize::try_from(number).ok()).ok_or(Syntax)?)
}

/// Runs a job with one result per key in the keys' groups, and returns the results in the order of the keys.
async fn for_keys<T, J: Job<Output = Vec<T>>>(
    env: Env<'_>,
    keys: Args<'_>,
    job: impl Fn(Vec<Bytes>) -> J,
) -> Result<Vec<T>, RequestError> {
    let mut by_group = vec![Vec::new(); env.cluster.replicas.groups()];
    for (index, key) in keys.from(0).enumerate() {
        by_group[env.cluster.shards.group_of(key)].push((index, Bytes::copy_from_slice(key)));
    }
    let mut positions = Vec::new();
    let mut jobs = Vec::new();
    for (group, keys) in by_group.into_iter().enumerate().filter(|(_, keys)| !keys.is_empty()) {
        positions.extend(keys.iter().map(|(index, _)| *index));
        jobs.push(env.coordinator.run(group, job(keys.into_iter().map(|(_, key)| key).collect())));
    }
    let results = try_join_all(jobs).await?.into_iter().flatten();
    let mut results: Vec<_> = positions.into_iter().zip(results).collect();
    results.sort_unstable_by_key(|(index, _)| *index);
    Ok(results.into_iter().map(|(_, result)| result).collect())
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct DigestKeys {
    database: u8,
    horizon: u64,
    keys: Vec<Bytes>,
}

impl Job for DigestKeys {
    const NAME: &str = "digest-keys";
    /// Each key's digest and expiry time.
    type Output = Vec<Option<(u64, Option<u64>)>>;

    /// Hashes copies of the records on another thread, because a value may be large or on disk.
    async fn run(self, coordinator: &Coordinator, group: usize) -> Result<Self::Output, RequestError> {
        let Self { database, horizon, keys } = self;
        let copy = move |machine: &Machine, key: &[u8]| {
            let (_, keyspace) = machine.store().databases().find(|(number, _)| *number == database)?;
            keyspace.get(key).filter(|record| !record.is_expired(machine.store().clock())).cloned()
        };
        let (records, clock_offset): (Vec<_>, _) = coordinator
            .inspect(group, move |machine| {
                (keys.iter().map(|key| copy(machine, key)).collect(), machine.store().clock_offset())
            })
            .await?;
        let hash = move || {
            let fingerprints =
                records.iter().map(|record| Fingerprint::of_record(record.as_ref()?, clock_offset, horizon));
            fingerprints.map(|found| found.map(|it| (it.digest, it.expires_at))).collect()
        };
        let hashed =
            spawn_blocking(move || catch_disk_errors(hash)).await.unwrap_or_else(|error| Err(error.into()));
        hashed.map_err(|error| invalid!("cannot read a value: {error}"))
    }
}

async fn digest(cx: &mut Context<'_>) -> HandlerResult {
    let database = database_index(cx.args.get(2))?;
    let horizon = unsigned(cx.args.get(3))? as u64;
    let fingerprints =
        for_keys(cx.env, cx.args.skip(4), |keys| DigestKeys { database, horizon, keys }).await?;
    write::array(cx.reply, fingerprints.len());
    for fingerprint in fingerprints {
        let Some((digest, expires_at)) = fingerprint else {
            write::null(cx.reply);
            continue;
        };
        write::array(cx.reply, 2);
        write::integer(cx.reply, digest.cast_signed());
        write::integer(cx.reply, expires_at.map_or(-1, u64::cast_signed));
    }
    Ok(())
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct DescribeKeys {
    database: u8,
    cursor: u64,
}

impl Job for DescribeKeys {
    const NAME: &str = "describe-keys";
    /// The next cursor, and each key after whether it has a TTL, and its size.
    type Output = (u64, Vec<(bool, usize, Bytes)>);

    async fn run(self, coordinator: &Coordinator, group: usize) -> Result<Self::Output, RequestError> {
        let cursor = cursor_of(self.cursor)?;
        let end = coordinator.cluster.shards.slots(group).end;
        let page = coordinator.inspect(group, move |machine| {
            let keyspace = machine.store().databases().find(|(number, _)| *number == self.database);
            let database = machine.database(self.database, None);
            let describe = |key: Bytes| {
                let expiry = keyspace.and_then(|(_, keyspace)| keyspace.get(&key)?.expires_at());
                (expiry.is_some(), database.memory_usage(&key).unwrap_or_default(), key)
            };
            let page = database.scan(cursor, end, [b"COUNT", KEYS_PER_PAGE]);
            page.map(|page| (page.next.number(), page.keys.into_iter().map(describe).collect()))
        });
        Ok(page.await??)
    }
}

/// Unlike `SCAN`, covers all groups on every node. Each key comes with whether it has a TTL, and its size.
async fn scan(cx: &mut Context<'_>) -> HandlerResult {
    let database = database_index(cx.args.get(2))?;
    let shards = cx.env.cluster.shards;
    let cursor = Cursor::parse(cx.args.get(3)).filter(|cursor| cursor.slot() < HASH_SLOTS).ok_or(Syntax)?;
    let job = DescribeKeys { database, cursor: cursor.number() };
    let (next, keys) = cx.env.coordinator.run(shards.group_of_slot(cursor.slot()), job).await?;
    write::array(cx.reply, 1 + keys.len());
    let next = if next == Cursor::at(HASH_SLOTS).number() { 0 } else { next };
    write::bulk(cx.reply, next.to_string().as_bytes());
    for (has_ttl, bytes, key) in keys {
        write::array(cx.reply, 3);
        write::bulk(cx.reply, &key);
        write::integer(cx.reply, has_ttl.into());
        write::count(cx.reply, bytes as u64);
    }
    Ok(())
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct MeasureKeys {
    database: u8,
    keys: Vec<Bytes>,
}

impl Job for MeasureKeys {
    const NAME: &str = "measure-keys";
    type Output = Vec<Option<usize>>;

    async fn run(self, coordinator: &Coordinator, group: usize) -> Result<Self::Output, RequestError> {
        let measure = move |machine: &Machine| {
            self.keys.iter().map(|key| machine.database(self.database, None).memory_usage(key)).collect()
        };
        coordinator.inspect(group, measure).await
    }
}

async fn size(cx: &mut Context<'_>) -> HandlerResult {
    let database = database_index(cx.args.get(2))?;
    let sizes = for_keys(cx.env, cx.args.skip(3), |keys| MeasureKeys { database, keys }).await?;
    write::count(cx.reply, sizes.into_iter().flatten().sum::<usize>() as u64);
    Ok(())
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct CountKeys;

impl Job for CountKeys {
    const NAME: &str = "count-keys";
    type Output = u64;

    async fn run(self, coordinator: &Coordinator, group: usize) -> Result<u64, RequestError> {
        coordinator.inspect(group, |machine| machine.store().totals().keys).await
    }
}

/// Checks all groups before any of them begins. Otherwise a second import could take over the groups that a
/// running import has not written to yet.
async fn require_empty(env: Env<'_>) -> HandlerResult {
    let count = |group| env.coordinator.run(group, CountKeys);
    let counts = join_all((0..env.cluster.replicas.groups()).map(count)).await;
    match counts.into_iter().sum::<Result<u64, _>>()? {
        0 => Ok(()),
        keys => Err(invalid!(
            "the cluster must be empty, but its key count is {keys}; if these keys are left from an import \
             that is no longer running, delete them with FLUSHALL"
        )),
    }
}

/// Sends each group its part of the batch. An empty batch goes to all groups, and renews their leases.
async fn apply(env: Env<'_>, id: &[u8], args: Args<'_>) -> HandlerResult {
    let (parts, adds_data) = partition(env, args)?;
    // Like the end of an import, deletions and renewals must pass when memory is full.
    admit(env, if adds_data { &op::IMPORT_APPLY } else { &op::IMPORT_END }).await?;
    let is_empty = parts.iter().all(Vec::is_empty);
    let parts = parts.iter().enumerate().filter(|(_, part)| is_empty || !part.is_empty());
    join_all(parts.map(|(group, part)| apply_in(env, group, id, part))).await.into_iter().collect()
}

async fn apply_in(env: Env<'_>, group: usize, id: &[u8], part: &[Bytes]) -> HandlerResult {
    let operands: Vec<&[u8]> = [id].into_iter().chain(part.iter().map(|operand| &operand[..])).collect();
    loop {
        let request = env.coordinator.encode(Caller::default(), &op::IMPORT_APPLY, operands.iter().copied());
        match Reply::of(&env.coordinator.submit_anywhere(group, request).await?) {
            Reply::Error(error) => return Err(error.into()),
            Reply::Integer(0) => {}
            _ => return Ok(()),
        }
    }
}

/// For each group, the sequence numbers and encodings of its commands; and whether any of them may add data.
fn partition(env: Env<'_>, args: Args<'_>) -> Result<(Vec<Vec<Bytes>>, bool), RequestError> {
    let mut parts = vec![Vec::new(); env.cluster.replicas.groups()];
    let mut adds_data = false;
    let mut sequence = unsigned(args.get(3))?;
    let mut rest = args.skip(4);
    while !rest.is_empty() {
        let database = database_index(rest.get(0))?;
        let count = unsigned(rest.get(1))?;
        rest = rest.skip(2);
        if !(1..=rest.len()).contains(&count) {
            return Err(Syntax.into());
        }
        if database > 0 && env.cluster.is_redis_cluster() {
            return Err(invalid!(
                "the source uses database {database}, but cluster mode has only database 0"
            ));
        }
        let (operation, group) = route(env, rest, count)?;
        adds_data |= operation.command.flags.has(Flags::DENYOOM);
        let header = Header { database, ..Header::default() };
        let command = codec::encoded_with(header, 0, operation.code, rest.from(1).take(count - 1)).freeze();
        let operands = [Bytes::from(sequence.to_string()), command];
        match group {
            Some(group) => parts[group].extend(operands),
            None => parts.iter_mut().for_each(|part| part.extend(operands.clone())),
        }
        sequence += 1;
        rest = rest.skip(count);
    }
    Ok((parts, adds_data))
}

/// Returns the operation and group of the command that consists of the first `count` words of `args`. A group
/// of `None` means all groups.
fn route(
    env: Env<'_>,
    args: Args<'_>,
    count: usize,
) -> Result<(&'static Operation, Option<usize>), RequestError> {
    let describe = || args.from(0).take(count.min(2)).map(excerpt).collect::<Vec<_>>().join(" ");
    // Scripts are rejected because running one again could give a different result than it did on the source.
    let operation = op::named(args.get(0)).filter(|it| it.command.takes(count) && !it.is_script());
    let operation = operation.ok_or_else(|| invalid!("'{}' is not a supported command", describe()))?;
    if operation.command.keys == Keys::NONE {
        return Ok((operation, None));
    }
    let positions = operation.command.keys.positions(count, |at| args.get(at));
    let mut groups = positions.map(|at| env.cluster.shards.group_of(args.get(at)));
    let first = groups.next().unwrap_or_default();
    if groups.any(|group| group != first) {
        return Err(invalid!(
            "the keys of '{}' belong to different groups; give them a common hash tag, or use a cluster with \
             one group",
            describe()
        ));
    }
    Ok((operation, Some(first)))
}
