//! Consumers of the change stream. Each receives every change of one counter in order, or gets a gap.

use std::{cell::Cell, convert::Infallible};

use futures_util::future::try_join_all;

use super::{
    cluster::Cluster,
    ledger::{Ledger, PATTERN},
    operator::eventually,
    world::pause,
};
use crate::resp::Value;

/// More changes than the stream retains. Spaces would separate arguments.
const BURST: &str = "EVAL for\ti=1,1000\tdo\tredis.call('SET',KEYS[1],'x')end 1 ledger:burst";

/// By group.
pub(super) struct Consumers(Vec<Cell<Option<Position>>>);

#[derive(Clone, Copy, Debug)]
struct Position {
    epoch: u64,
    sequence: u64,
    /// The counter's last value. `None` at the start, and after a gap.
    value: Option<i64>,
}

impl Consumers {
    pub(super) fn new(ledger: &Ledger) -> Self {
        Self(ledger.0.iter().map(|_| Cell::new(None)).collect())
    }

    /// Turns the stream on, and follows it until a consumer sees a violation.
    pub(super) async fn follow(&self, cluster: &Cluster) -> Result<Vec<Infallible>, String> {
        let line = format!(
            "CONFIG SET change-stream-keys {PATTERN} change-stream-max-value 20 change-stream-max-memory 64kb"
        );
        while cluster.send_to_any(&line).await.is_err() {
            pause(100..500).await;
        }
        try_join_all(self.0.iter().enumerate().map(async |(group, position)| {
            let name = loop {
                match end_of_stream(cluster, group).await {
                    Some((name, _)) => break name,
                    None => pause(100..500).await,
                }
            };
            loop {
                position.set(match position.get() {
                    Some(position) => read(cluster, &name, position).await?,
                    None => end_of_stream(cluster, group).await.map(|(_, end)| end),
                });
                pause(0..500).await;
                if fastrand::u8(..30) == 0 {
                    let _ = cluster.send(cluster.any_member(), BURST).await;
                }
            }
        }))
        .await
    }

    /// Every consumer receives a new change.
    pub(super) async fn check(&self, cluster: &Cluster, ledger: &Ledger) -> Result<(), String> {
        let before: Vec<_> = ledger.0.iter().map(super::ledger::Counter::acknowledged).collect();
        let attempt = async || {
            ledger.advance(cluster).await?;
            let values: Vec<_> =
                self.0.iter().map(|position| position.get().and_then(|it| it.value)).collect();
            let are_new = values.iter().zip(&before).all(|(value, before)| *value > Some(*before));
            if are_new { Ok(()) } else { Err(format!("they are at {values:?}, the counters at {before:?}")) }
        };
        eventually("current consumers", attempt).await
    }
}

/// The name of a group's stream, and its last position.
async fn end_of_stream(cluster: &Cluster, group: usize) -> Option<(String, Position)> {
    let rows = cluster.send_to_any("KV.CHANGES").await.ok()?;
    let [name, last, ..] = items(items(&rows).get(group)?) else { return None };
    Some((name.to_text(), parse_id(last)))
}

/// Returns the next position, or `None` after a gap.
async fn read(cluster: &Cluster, name: &str, mut position: Position) -> Result<Option<Position>, String> {
    let line = format!("XREAD COUNT 500 STREAMS {name} {}-{}", position.epoch, position.sequence);
    let reply = match cluster.send_to_any(&line).await {
        Ok(reply) => reply,
        Err(errors) if errors.contains("\"GAP") => {
            cluster.world.reach("a consumer gets a gap");
            return Ok(None);
        }
        Err(_) => return Ok(Some(position)),
    };
    for change in items(&reply).iter().flat_map(|stream| items(&items(stream)[1])) {
        let mut next = parse_id(&items(change)[0]);
        let fields = items(&items(change)[1]);
        next.value = fields
            .chunks(2)
            .find(|it| it[0].to_text() == "value")
            .and_then(|it| it[1].to_text().parse().ok());
        if (next.epoch, next.sequence) != (position.epoch, position.sequence + 1)
            || position.value.zip(next.value).is_some_and(|(last, next)| next != last + 1)
        {
            return Err(format!("in {name}, {change:?} follows {position:?}"));
        }
        cluster.world.reach("a consumer receives a change");
        position = Position { value: next.value.or(position.value), ..next };
    }
    Ok(Some(position))
}

fn items(value: &Value) -> &[Value] {
    if let Value::Array(items) = value { items } else { &[] }
}

fn parse_id(id: &Value) -> Position {
    let id = id.to_text();
    let numbers =
        id.split_once('-').and_then(|(epoch, sequence)| epoch.parse().ok().zip(sequence.parse().ok()));
    let (epoch, sequence) = numbers.expect("a stream's ID");
    Position { epoch, sequence, value: None }
}
