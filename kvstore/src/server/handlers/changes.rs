//! `KV.CHANGES`: the names and positions of the change streams.

use futures_util::future::try_join_all;
use kvstore_engine::{Flags, changes::position};
use serde::{Deserialize, Serialize};

use super::reply::texts;
use crate::{
    coordinator::{Coordinator, Job, RequestError, invalid},
    resp::write,
    server::context::{Context, HandlerResult, Row, run_async},
};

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
    let positions: Vec<_> = positions.into_iter().collect::<Option<_>>().ok_or_else(|| {
        invalid!("the change stream is off; select keys with CONFIG SET change-stream-keys <patterns>")
    })?;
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

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StreamPosition;

impl Job for StreamPosition {
    const NAME: &str = "stream-position";
    type Output = Option<(String, String)>;

    async fn run(self, coordinator: &Coordinator, group: usize) -> Result<Self::Output, RequestError> {
        coordinator.inspect(group, |machine| position(machine.store())).await
    }
}
