//! Which commands `CLIENT PAUSE ... WRITE` delays: as in Redis, those that may have to be replicated.

use kvstore_engine::{Flags, op};

use super::{context::Env, transaction::Transaction};
use crate::{
    cluster::LOCAL,
    resp::Args,
    services::catalog::{CommandSpec, Traits},
};

pub(super) async fn is_write(
    env: Env<'_>,
    transaction: &Transaction,
    spec: &CommandSpec,
    args: Args<'_>,
) -> bool {
    if spec.traits.has(Traits::EXECUTES_QUEUE) {
        return transaction.is_paused_with_writes;
    }
    if spec.name != op::FCALL.command.name {
        return may_write(env, spec, args);
    }
    let (Some(first), name) = (env.cluster.replicas.first(), args.get(1).to_vec()) else { return true };
    first.inspect(LOCAL, move |machine| machine.store().functions().may_write(&name)).await.unwrap_or(true)
}

/// Like [`is_write`], but every `FCALL` counts as a write.
pub(super) fn may_write(env: Env<'_>, spec: &CommandSpec, args: Args<'_>) -> bool {
    match spec.name {
        "eval" => !env.services.scripts.observe(args.get(1)),
        "evalsha" => !env.services.scripts.contains(args.get(1)),
        // Redis replicates the count that `PFCOUNT` caches.
        "fcall" | "pfcount" => true,
        _ => {
            spec.changes()
                || spec.traits.has(Traits::PUBLISHES)
                || spec.resolved(args).flags.has(Flags::WRITE)
        }
    }
}
