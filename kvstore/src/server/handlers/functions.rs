//! `FUNCTION` and `FCALL`. The first group executes `FUNCTION`, and the other groups get copies of its
//! libraries.

use bytes::Bytes;
use kvstore_engine::{Flags, op};
use paxos::{internal::tasks::join_all, node::Read};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::{copy_functions, function_operands},
    coordinator::{Caller, Coordinator, Job, RequestError},
    resp::Args,
    server::context::{Context, Env, HandlerResult, Row, Run, run_async},
    services::catalog::{Subcommand, Traits},
};

const WRITE: Flags = Flags::WRITE;
const STORE: Flags = WRITE.and(Flags::DENYOOM);

pub(super) const ROWS: &[Row] = &[
    Row::of(op::FCALL.command, Run::Select(fcall)).traits(Traits::SCRIPT),
    Row::of(op::FUNCTION.command, run_async!(function)).subcommands(&[
        Subcommand::new("delete", 3, "<library>", "Delete a library and its functions").flags(WRITE),
        Subcommand::new("dump", 2, "", "Serialize all libraries in Redis' format, for RESTORE"),
        Subcommand::new("flush", -2, "[ASYNC|SYNC]", "Delete all libraries").flags(WRITE),
        Subcommand::new("kill", 2, "", "Always fails: the cost limit aborts long functions"),
        Subcommand::new("list", -2, "[LIBRARYNAME <pattern>] [WITHCODE]", "Describe the libraries"),
        Subcommand::new("load", -3, "[REPLACE] <source>", "Create a library, and return its name")
            .flags(STORE),
        Subcommand::new("restore", -3, "<payload> [FLUSH|APPEND|REPLACE]", "Load libraries from a DUMP")
            .flags(STORE),
        Subcommand::new("stats", 2, "", "Return the number of libraries and functions"),
    ]),
];

fn fcall(env: Env<'_>, _: Args<'_>) -> Run {
    Run::Group(if env.services.quota.is_exceeded() { &op::FCALL_OOM } else { &op::FCALL })
}

async fn function(cx: &mut Context<'_>) -> HandlerResult {
    let env = cx.env;
    let flags = cx.spec.resolved(cx.args).flags;
    match env.coordinator.require("function", &op::FUNCTION).await {
        // There are no libraries before cluster version 4.
        Err(RequestError::Invalid(_)) if cx.subcommand == "list" => return cx.raw(b"*0\r\n"),
        result => result?,
    }
    if flags.has(Flags::DENYOOM) {
        env.services.quota.admit()?;
    }
    let operation = match flags.has(WRITE) {
        false => &op::FUNCTION_READ,
        true if env.cluster.is_redis_cluster() => &op::FUNCTION_IDEMPOTENT,
        true => &op::FUNCTION,
    };
    let request = env.coordinator.encode(Caller::default(), operation, cx.args.from(1));
    let reply = cx.submit(0, request).await.map_err(|failure| env.coordinator.explain(&failure))?;
    // Copy even after an error reply: the client may be repeating a command that reached only the first
    // group.
    if operation.is_write() && !copy_to_all(env).await {
        return Err(RequestError::Unknown(
            "the command may have been executed, but not all groups have the current libraries yet",
        ));
    }
    cx.raw(&reply)
}

/// Returns whether all groups have the first group's current libraries, or later ones.
async fn copy_to_all(env: Env<'_>) -> bool {
    let groups = 1..env.cluster.replicas.groups();
    if groups.is_empty() {
        return true;
    }
    let current = env.coordinator.inspect_at(Read::Linearizable, 0, |it| it.store().functions().clone());
    let Ok(functions) = current.await else { return false };
    let job = CopyFunctions(function_operands(&functions));
    join_all(groups.map(|group| env.coordinator.run(group, job.clone()))).await.iter().all(Result::is_ok)
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct CopyFunctions(Vec<Bytes>);

impl Job for CopyFunctions {
    const NAME: &str = "copy-functions";
    type Output = ();

    async fn run(self, coordinator: &Coordinator, group: usize) -> Result<(), RequestError> {
        match coordinator.replica(group) {
            Ok(replica) if copy_functions(&replica, &self.0).await => Ok(()),
            _ => Err(coordinator.unavailable(format!("group {group} has not accepted the libraries"))),
        }
    }
}
