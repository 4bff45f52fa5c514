//! `KV.CHANGES`, and the commands with which consumers start on a change stream.

use futures_util::future::try_join_all;
use kvstore_engine::{
    Flags, Machine,
    changes::{is_stream_name, position, start},
    op,
};
use paxos::node::Read;
use serde::{Deserialize, Serialize};

use super::reply::texts;
use crate::{
    coordinator::{Coordinator, Job, RequestError, invalid},
    resp::{Args, is, write},
    server::context::{Context, Env, HandlerResult, Row, Run, run_async},
};

const IS_OFF: &str = "the change stream is off; select keys with CONFIG SET change-stream-keys <patterns>";

pub(super) const ROWS: &[Row] = &[Row::new(
    "kv.changes",
    1,
    Flags::READONLY.and(Flags::NOSCRIPT).and(Flags::NO_MULTI),
    run_async!(changes),
    "Returns the name, the last ID and the hash slots of each group's change stream",
)
.group("stream")];

async fn changes(cx: &mut Context<'_>) -> HandlerResult {
    let shards = cx.env.cluster.shards;
    let read = |group| cx.env.coordinator.run(group, StreamPosition);
    let positions = try_join_all((0..shards.groups()).map(read)).await?;
    // A consumer would take a partial list for the whole cluster.
    let positions: Vec<_> =
        positions.into_iter().collect::<Option<_>>().ok_or_else(|| invalid!("{IS_OFF}"))?;
    write::array(cx.reply, positions.len());
    for (group, (name, last)) in positions.iter().enumerate() {
        let slots = shards.slots(group);
        write::array(cx.reply, 4);
        texts(cx.reply, &[name, last]);
        write::count(cx.reply, slots.start.into());
        write::count(cx.reply, (slots.end - 1).into());
    }
    Ok(())
}

pub(super) fn xgroup(_: Env<'_>, args: Args<'_>) -> Run {
    if needs_position(args) { run_async!(start_consumer) } else { Run::Group(&op::XGROUP) }
}

pub(super) fn xadd(_: Env<'_>, args: Args<'_>) -> Run {
    if is_stream_name(args.get(1)) { run_async!(start_consumer) } else { Run::Group(&op::XADD) }
}

/// Whether this is an `XGROUP` that would create a key with the name of a change stream, or give a consumer group the
/// ID `0`, after which the engine detects no gap before cluster version 9.
pub(super) fn needs_position(args: Args<'_>) -> bool {
    is(args.get(0), "XGROUP")
        && is_stream_name(args.get(2))
        && (is(args.get(1), "CREATE") || is(args.get(1), "SETID"))
        && (is_zero(args.get(4)) || args.from(2).skip(3).any(|option| is(option, "MKSTREAM")))
}

fn is_zero(id: &[u8]) -> bool {
    !id.is_empty() && id.iter().all(|byte| b"0-".contains(byte))
}

/// Replaces `0` with the ID before the oldest change, and creates no key in the place of a stream that is off.
async fn start_consumer(cx: &mut Context<'_>) -> HandlerResult {
    let coordinator = cx.env.coordinator;
    let args = cx.args;
    let is_xadd = is(cx.args.get(0), "XADD");
    let (operation, key) = if is_xadd { (&op::XADD, args.get(1)) } else { (&op::XGROUP, args.get(2)) };
    cx.while_connected(coordinator.wait_until_ready(operation, args.len() - 1)).await?;
    let group = coordinator.accept(cx.caller(), operation, args)?;
    let name = key.to_vec();
    let database = cx.session.database;
    let find = move |machine: &Machine| {
        let is_ordinary =
            machine.store().databases().any(|(it, keys)| it == database && keys.get(&name).is_some());
        (start(machine.store(), &name), is_ordinary)
    };
    let (start, is_ordinary) = coordinator.inspect_at(Read::Linearizable, group, find).await?;
    let mut operands: Vec<_> = args.from(1).collect();
    match (&start, operands.get_mut(3).filter(|id| !is_xadd && is_zero(id))) {
        (None, _) if !is_ordinary => return Err(invalid!("{IS_OFF}, and get its names from KV.CHANGES")),
        (Some(start), Some(id)) => *id = start.as_bytes(),
        _ => {}
    }
    // The stream may be turned off meanwhile.
    if !is_xadd && let Some(option) = operands.iter().skip(4).position(|option| is(option, "MKSTREAM")) {
        operands.remove(4 + option);
    }
    let reply = cx.execute(group, key, coordinator.encode(cx.caller(), operation, operands)).await?;
    cx.raw(&reply)
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StreamPosition;

impl Job for StreamPosition {
    const NAME: &str = "stream-position";
    type Output = Option<(String, String)>;

    async fn run(self, coordinator: &Coordinator, group: usize) -> Result<Self::Output, RequestError> {
        coordinator.inspect(group, |machine| position(machine.store())).await
    }
}
