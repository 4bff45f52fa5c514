//! `WAIT` and `WAITAOF`: how many nodes have what was written.

use std::time::{Duration, Instant};

use paxos::Slot;

use super::{Context, Flags, Row, Run, Told};
use crate::{
    resp::{number, write},
    server::Shared,
};

pub(super) const ROWS: &[Row] = &[
    Row::new(
        "wait",
        3,
        Flags::NOSCRIPT.and(Flags::BLOCKING),
        Run::Later(|cx| Box::pin(wait(cx))),
        "Waits until so many other nodes have what was written, and returns how many do",
    )
    .group("generic"),
    Row::new(
        "waitaof",
        4,
        Flags::NOSCRIPT.and(Flags::BLOCKING),
        Run::Later(|cx| Box::pin(wait_for_disks(cx))),
        "As WAIT, with this node's disk in front",
    )
    .group("generic"),
];

/// How often the followers' progress is looked at.
const LOOK: Duration = Duration::from_millis(2);

async fn wait(cx: &mut Context<'_>) -> Told {
    let (wanted, timeout) = (cx.args.get(1), cx.args.get(2));
    let replicas = wait_for_replicas(cx, wanted, timeout).await?;
    write::count(cx.reply, replicas as u64);
    Ok(())
}

/// Whatever was acknowledged is on the disks of a majority.
async fn wait_for_disks(cx: &mut Context<'_>) -> Told {
    if number::integer(cx.args.get(1)).is_none_or(|local| !(0..=1).contains(&local)) {
        return Err("ERR value is out of range, must be between 0 and 1".into());
    }
    let (wanted, timeout) = (cx.args.get(2), cx.args.get(3));
    let replicas = wait_for_replicas(cx, wanted, timeout).await?;
    write::array(cx.reply, 2);
    write::integer(cx.reply, 1);
    write::count(cx.reply, replicas as u64);
    Ok(())
}

/// How many other nodes have all that this connection has written: at least a majority's worth, since it was acknowledged.
/// More is known to a group's leader only.
async fn wait_for_replicas(cx: &Context<'_>, wanted: &[u8], timeout: &[u8]) -> Result<usize, String> {
    let wanted = number::integer(wanted).and_then(|wanted| usize::try_from(wanted).ok());
    let wanted = wanted.ok_or("ERR value is not an integer or out of range")?;
    let timeout = number::integer(timeout).ok_or("ERR timeout is not an integer or out of range")?;
    let timeout = u64::try_from(timeout).map_err(|_| "ERR timeout is negative")?;
    let until = Some(timeout).filter(|millis| *millis > 0);
    let until = until.and_then(|millis| Instant::now().checked_add(Duration::from_millis(millis)));
    let written: Vec<Slot> = cx.shared.statuses().await.iter().map(|status| status.replica.chosen).collect();
    loop {
        let have = cx.shared.replicas_with(&written).await;
        let is_late = until.is_some_and(|until| Instant::now() >= until);
        if have >= wanted || is_late || cx.session.line.is_closing() {
            return Ok(have);
        }
        tokio::time::sleep(LOOK).await;
    }
}

impl Shared {
    /// How many other nodes are known to hold every group up to these slots.
    async fn replicas_with(&self, upto: &[Slot]) -> usize {
        let statuses = self.statuses().await;
        let counts = self.groups.iter().zip(&statuses).zip(upto).map(|((group, status), upto)| {
            let majority = status.replica.membership.voters().count() / 2;
            let have = status.replica.peers.values().filter(|peer| peer.matched >= *upto).count();
            if group.is_leader() { have.max(majority) } else { majority }
        });
        counts.min().unwrap_or_default()
    }
}
