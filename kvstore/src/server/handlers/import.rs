//! `KV.IMPORT`, the target's side of `kvstore import --follow`. Every subcommand is idempotent.

use bytes::Bytes;
use futures_util::future::join_all;
use kvstore_engine::{
    CommandError::Syntax,
    Flags, Keys, Operation, Reply,
    codec::{self, Header},
    database_index, op,
};

use crate::{
    coordinator::{Caller, RequestError, invalid},
    resp::{Args, excerpt, number},
    server::context::{Context, Env, HandlerResult, Row, run_async},
    services::catalog::Subcommand,
};

pub(super) const ROWS: &[Row] = &[Row::new(
    "kv.import",
    -2,
    Flags::ADMIN.and(Flags::NO_MULTI).and(Flags::NOSCRIPT),
    run_async!(import),
    "Applies the replication stream of another server, for 'kvstore import --follow'",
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
    Subcommand::new("end", 3, "<id>", "End the import, and resume expiry").admin(),
])];

async fn import(cx: &mut Context<'_>) -> HandlerResult {
    if !cx.session.access.is_unrestricted {
        let reason = "KV.IMPORT can run any command on any key, so it needs a user with +@all and ~*";
        return Err(RequestError::NoPermission(reason.into()));
    }
    let (env, id) = (cx.env, cx.args.get(2));
    let operation = match cx.subcommand {
        "apply" => &op::IMPORT_APPLY,
        "begin" => &op::IMPORT_BEGIN,
        _ => &op::IMPORT_END,
    };
    env.coordinator.wait_until_ready(operation, 1).await;
    env.coordinator.check_version("kv.import", operation.since)?;
    env.coordinator.admit(operation, 1)?;
    if cx.subcommand == "apply" {
        apply(env, id, cx.args).await?;
        return cx.ok();
    }
    if cx.subcommand == "begin" {
        require_empty(env).await?;
    }
    env.coordinator.write_to_all(operation, 0, &[id]).await?;
    cx.ok()
}

/// Checks all groups before any of them begins. Otherwise a second import could take over the groups that a
/// running import has not written to yet.
async fn require_empty(env: Env<'_>) -> HandlerResult {
    let count = |group| env.coordinator.inspect(group, |machine| machine.store().totals().keys);
    let counts = join_all((0..env.cluster.replicas.len()).map(count)).await;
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
    let parts = partition(env, args)?;
    let is_empty = parts.iter().all(Vec::is_empty);
    let parts = parts.iter().enumerate().filter(|(_, part)| is_empty || !part.is_empty());
    join_all(parts.map(|(group, part)| apply_in(env, group, id, part))).await.into_iter().collect()
}

async fn apply_in(env: Env<'_>, group: usize, id: &[u8], part: &[Bytes]) -> HandlerResult {
    let operands: Vec<&[u8]> = [id].into_iter().chain(part.iter().map(|operand| &operand[..])).collect();
    loop {
        let request = env.coordinator.encode(Caller::default(), &op::IMPORT_APPLY, operands.iter().copied());
        let reply = env.coordinator.submit(group, request).await;
        match Reply::of(&reply.map_err(|failure| env.coordinator.explain(&failure))?) {
            Reply::Error(error) => return Err(error.into()),
            Reply::Integer(0) => {}
            _ => return Ok(()),
        }
    }
}

/// For each group, the sequence numbers and encodings of its commands.
fn partition(env: Env<'_>, args: Args<'_>) -> Result<Vec<Vec<Bytes>>, RequestError> {
    let unsigned = |text| number::integer(text).and_then(|number| usize::try_from(number).ok()).ok_or(Syntax);
    let mut parts = vec![Vec::new(); env.cluster.replicas.len()];
    let (mut sequence, mut rest) = (unsigned(args.get(3))?, args.skip(4));
    while !rest.is_empty() {
        let (database, count) = (database_index(rest.get(0))?, unsigned(rest.get(1))?);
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
        let header = Header { database, ..Header::default() };
        let command = codec::encoded_with(header, 0, operation.code, rest.from(1).take(count - 1)).freeze();
        let operands = [Bytes::from(sequence.to_string()), command];
        match group {
            Some(group) => parts[group].extend(operands),
            None => parts.iter_mut().for_each(|part| part.extend(operands.clone())),
        }
        (sequence, rest) = (sequence + 1, rest.skip(count));
    }
    Ok(parts)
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
