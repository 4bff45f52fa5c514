//! `EVAL` and `SCRIPT`. The engine runs scripts; this module decides whether one needs a log entry, and keeps
//! the script caches of all groups in step.

use bytes::Bytes;
use futures_util::future::try_join_all;
use kvstore_engine::{ClusterVersion, CommandError, Flags, Operation, Reply, op};
use serde::{Deserialize, Serialize};

use crate::{
    coordinator::{Caller, Coordinator, Job, Request, RequestError, invalid},
    lua::sha1,
    resp::{Args, is, write},
    server::context::{Context, Env, HandlerResult, Row, Run, run_async},
    services::catalog::{Subcommand, Traits},
};

pub(super) const ROWS: &[Row] = &[
    Row::of(op::EVAL.command, Run::Select(eval)).traits(Traits::SCRIPT),
    Row::of(op::EVAL_RO.command, run_async!(eval_read_only)).traits(Traits::SCRIPT),
    Row::of(op::EVALSHA.command, Run::Select(evalsha)).traits(Traits::SCRIPT),
    Row::new("script", -2, Flags::NOSCRIPT, run_async!(script), "Manages the script cache")
        .group("scripting")
        .subcommands(&[
            Subcommand::new("debug", 3, "(YES|SYNC|NO)", "Only NO is supported: there is no debugger"),
            Subcommand::new("exists", -3, "<sha1> [<sha1> ...]", "Return whether each script is cached"),
            Subcommand::new("flush", -2, "[ASYNC|SYNC]", "Empty the cache"),
            Subcommand::new("kill", 2, "", "Always fails: the cost limit ends long scripts"),
            Subcommand::new("load", 3, "<script>", "Cache a script without running it, and return its SHA-1"),
            Subcommand::new("show", 3, "<sha1>", "Return the source of a cached script"),
        ]),
];

fn eval(env: Env<'_>, args: Args<'_>) -> Run {
    if env.services.scripts.observe(args.get(1)) {
        return run_async!(eval_read_only);
    }
    Run::Group(if env.services.quota.is_exceeded() { &op::EVAL_OOM } else { &op::EVAL })
}

fn evalsha(env: Env<'_>, args: Args<'_>) -> Run {
    if env.services.scripts.contains(args.get(1)) {
        return Run::Group(&op::EVALSHA_RO);
    }
    Run::Group(if env.services.quota.is_exceeded() { &op::EVALSHA_OOM } else { &op::EVALSHA })
}

/// Gives the scripts in `request`, which have these keys and arguments, the subscriber counts of their messages.
#[inline(never)]
pub(in crate::server) fn count_subscribers<'a>(
    env: Env<'_>,
    request: &mut Request,
    arguments: impl Iterator<Item = &'a [u8]>,
) {
    if let Request::Write(proposal) = request
        && env.cluster.version.active() >= ClusterVersion::V9
    {
        proposal.set_subscribers(&env.services.pubsub.counts_for_script(arguments));
    }
}

/// Runs a script as a read. If the group has not cached the script, it is first loaded through the log, so
/// that the client can use `EVALSHA` afterwards.
async fn eval_read_only(cx: &mut Context<'_>) -> HandlerResult {
    let coordinator = cx.env.coordinator;
    let args = cx.args;
    let source = cx.args.get(1);
    coordinator.wait_until_ready(&op::EVAL_RO, args.len() - 1).await;
    let group = coordinator.accept(cx.caller(), &op::EVAL_RO, args)?;
    let key = op::EVAL_RO.command.keys.of(args).next().unwrap_or_default();
    let sha = sha1::hex(source);
    let by_sha =
        coordinator.encode(cx.caller(), &op::EVALSHA_RO, [sha.as_bytes()].into_iter().chain(args.from(2)));
    let mut reply = cx.execute(group, key, by_sha).await?;
    if matches!(Reply::of(&reply), Reply::Error(CommandError::NoScript)) {
        // If this fails, the script still runs, but stays uncached.
        let _ = coordinator
            .submit(group, coordinator.encode(Caller::default(), &op::SCRIPT_LOAD, [source]))
            .await;
        reply = cx.execute(group, key, coordinator.encode(cx.caller(), &op::EVAL_RO, args.from(1))).await?;
    }
    cx.raw(&reply)
}

async fn script(cx: &mut Context<'_>) -> HandlerResult {
    let args = cx.args;
    let argument = cx.args.get(2);
    match cx.subcommand {
        "debug" if is(argument, "NO") => cx.ok(),
        "debug" if is(argument, "YES") || is(argument, "SYNC") => {
            Err(invalid!("script debugging is not supported; use redis-cli --ldb with a Redis server"))
        }
        "debug" => Err(invalid!("Use SCRIPT DEBUG YES/SYNC/NO")),
        "kill" => Err(RequestError::NotBusy),
        "exists" => exists(cx).await,
        "show" => show(cx).await,
        "flush" if args.len() > 3 || !args.from(2).all(|mode| is(mode, "ASYNC") || is(mode, "SYNC")) => {
            Err(invalid!("SCRIPT FLUSH only support SYNC|ASYNC option"))
        }
        "flush" => in_all_groups(cx, &op::SCRIPT_FLUSH, &[]).await,
        _ => {
            cx.env.services.scripts.observe(argument);
            in_all_groups(cx, &op::SCRIPT_LOAD, &[argument]).await
        }
    }
}

async fn in_all_groups(cx: &mut Context<'_>, operation: &Operation, operands: &[&[u8]]) -> HandlerResult {
    cx.env.coordinator.require("script", operation).await?;
    let reply = cx.env.coordinator.write_to_all(operation, 0, operands).await?;
    cx.raw(&reply)
}

/// `EVAL` caches a script only in the group that runs it, so any group may have the source.
async fn show(cx: &mut Context<'_>) -> HandlerResult {
    let coordinator = cx.env.coordinator;
    coordinator.require("script", &op::EVAL).await?;
    let job = FindScript(Bytes::copy_from_slice(cx.args.get(2)));
    for group in 0..cx.env.cluster.replicas.groups() {
        if let Some(source) = coordinator.run(group, job.clone()).await? {
            write::bulk(cx.reply, &source);
            return Ok(());
        }
    }
    cx.raw(b"-NOSCRIPT No matching script.\r\n")
}

/// A script counts as cached only if it is in every group, because any of them may have to run it.
async fn exists(cx: &mut Context<'_>) -> HandlerResult {
    let coordinator = cx.env.coordinator;
    coordinator.require("script", &op::EVAL).await?;
    let job = HasScripts(cx.args.from(2).map(Bytes::copy_from_slice).collect());
    let groups = (0..cx.env.cluster.replicas.groups()).map(|group| coordinator.run(group, job.clone()));
    let groups = try_join_all(groups).await?;
    write::array(cx.reply, job.0.len());
    for script in 0..job.0.len() {
        write::integer(cx.reply, groups.iter().all(|cached| cached.get(script) == Some(&true)).into());
    }
    Ok(())
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct FindScript(Bytes);

impl Job for FindScript {
    const NAME: &str = "find-script";
    type Output = Option<Bytes>;

    async fn run(self, coordinator: &Coordinator, group: usize) -> Result<Option<Bytes>, RequestError> {
        coordinator
            .inspect(group, move |it| it.store().script_source(&self.0).map(Bytes::copy_from_slice))
            .await
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct HasScripts(Vec<Bytes>);

impl Job for HasScripts {
    const NAME: &str = "has-scripts";
    type Output = Vec<bool>;

    async fn run(self, coordinator: &Coordinator, group: usize) -> Result<Vec<bool>, RequestError> {
        coordinator
            .inspect(group, move |it| self.0.iter().map(|sha| it.store().has_script(sha)).collect())
            .await
    }
}
