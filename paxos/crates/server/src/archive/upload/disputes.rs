//! Records the [disputes](crate::archive::disputes) that a replica sees, on every node and whoever leads.
//!
//! A dispute usually lasts through a change of the leader, and often through restarts. It is therefore written to the store as
//! soon as it is seen, and to the data directory in case the store is down.

use std::{convert::Infallible, path::PathBuf, time::Duration};

use anyhow::Result;
use paxos::Slot;
use tokio::time::{Instant, sleep};

use super::{log, source::Source};
use crate::{
    archive::{
        History,
        disputes::{Disputes, Mark},
        object::Kind,
    },
    state_file,
};

/// Shorter than the pause between two comparisons, and longer than the reports of one usually take to arrive.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The three loops are independent, so that neither a store nor a disk that hangs stops the others.
pub(super) async fn run(source: &Source, history: &History) -> Infallible {
    let (never, ..): (Infallible, Infallible, Infallible) =
        tokio::join!(observe(source), upload(source, history), save(source, history));
    never
}

async fn observe(source: &Source) -> Infallible {
    let group = &source.group;
    let mut comparisons = group.digest_comparison();
    comparisons.mark_changed();
    let mut repairs = 0;
    loop {
        // First, because a later agreement of the new state must not vouch for the old one.
        let count = group.metrics().state_repairs.get();
        if count > repairs {
            repairs = count;
            source.trust.send_modify(|trust| trust.on_replaced(position(source)));
        }
        let is_new = comparisons.has_changed().unwrap_or_default();
        let comparison = is_new.then(|| comparisons.borrow_and_update().clone()).flatten();
        if let Some(comparison) = comparison {
            let members = group.membership().borrow().clone();
            let has_mismatches = group.metrics().digest_mismatches.get() > 0;
            let observer = (group.node(), source.shared.now());
            source
                .trust
                .send_if_modified(|it| it.on_comparison(observer, &comparison, &members, has_mismatches));
        }
        end_disputes(source);
        sleep(POLL_INTERVAL).await;
    }
}

fn position(source: &Source) -> Mark {
    let slot = Slot(source.group.metrics().applied_index.get());
    Mark { node: source.group.node(), slot, time: source.shared.now() }
}

fn end_disputes(source: &Source) {
    let members = source.group.membership().borrow().clone();
    source.trust.send_if_modified(|trust| trust.clear(position(source), &members));
}

/// Learns the disputes in the store, and returns them.
pub(super) async fn download(source: &Source, history: &History) -> Result<Disputes> {
    let group = source.group.id();
    let stored = source.call(history, move |history| history.disputes(group)).await?;
    learn(source, &stored);
    Ok(stored)
}

fn learn(source: &Source, disputes: &Disputes) {
    let is_new = source.trust.send_if_modified(|trust| trust.disputes.merge(disputes));
    end_disputes(source);
    if is_new && !source.trust.borrow().disputes.all_open().is_empty() {
        // An idle group would never show that the dispute is over.
        source.group.compare_digests();
    }
}

/// Makes no request on a follower that knows of no unsettled dispute.
async fn upload(source: &Source, history: &History) -> Infallible {
    let mut trust = source.trust.subscribe();
    let mut comparisons = source.group.digest_comparison();
    let mut delay = MIN_RETRY_DELAY;
    let mut retry_at = Instant::now();
    let mut has_failed = false;
    loop {
        sleep(POLL_INTERVAL).await;
        let leads = source.progress.borrow().leads_since.is_some();
        let has_news = trust.has_changed().unwrap_or_default();
        // A follower asks for a comparison after its state was replaced, which the leader may not have noticed otherwise.
        let has_compared = leads && comparisons.has_changed().unwrap_or_default();
        let is_unsettled = !leads && (trust.borrow().awaits_base() || source.doubt().is_some());
        if has_news {
            delay = MIN_RETRY_DELAY;
        } else if !has_compared && !((has_failed || is_unsettled) && retry_at <= Instant::now()) {
            continue;
        }
        trust.mark_unchanged();
        comparisons.mark_unchanged();
        let result = exchange(source, history).await;
        has_failed = result.is_err();
        match result {
            Ok(()) => source.progress.send_modify(|progress| progress.dispute_error = None),
            Err(error) => source.fail(|progress| &mut progress.dispute_error, &error),
        }
        retry_at = Instant::now() + if has_failed { MIN_RETRY_DELAY } else { delay };
        delay = MAX_RETRY_DELAY.min(delay + MIN_RETRY_DELAY);
    }
}

async fn exchange(source: &Source, history: &History) -> Result<()> {
    let group = source.group.id();
    let stored = download(source, history).await?;
    if !source.trust.borrow().disputes.missing_from(&stored, group).is_empty() {
        // A node that has restarted has not seen the last agreement itself. This also fails with a wrong key.
        if let Some(tail) = log::last_segment(source, history).await? {
            match source.call(history, move |it| anyhow::Ok(it.segment_header(&tail))).await? {
                Err(error) if error.is_loss() => {}
                header => source.inherit(&header?, &tail),
            }
        }
        source.note(|trust| trust.narrow(&stored));
        let missing = source.trust.borrow().disputes.missing_from(&stored, group);
        for object in missing {
            source.call(history, move |history| history.write(&object, &(), |_| Ok(()))).await?;
        }
    }
    // The leader lists the bases anyway.
    if source.progress.borrow().leads_since.is_none() && source.trust.borrow().awaits_base() {
        let end = source.trust.borrow().disputes.end();
        let bases = source.list(history, Kind::Base, end).await?;
        source.note(|trust| trust.on_bases(&bases));
    }
    Ok(())
}

/// Keeps a copy in the data directory. Without one, the disputes still reach the store unless this node restarts first.
async fn save(source: &Source, history: &History) -> Infallible {
    let mut trust = source.trust.subscribe();
    let path = source.shared.data_dir.join(format!("archive-disputes-{}.json", source.group.id()));
    match load(source, path.clone()).await {
        Ok(Some((id, disputes))) if id == history.id => learn(source, &disputes),
        Ok(_) => {}
        Err(error) => tracing::warn!("ignoring {}: {error:#}", path.display()),
    }
    loop {
        // It cannot fail, because `source` has the sender.
        let _ = trust.changed().await;
        while let Err(error) = store(source, history, path.clone()).await {
            tracing::warn!("cannot write {}: {error:#}", path.display());
            sleep(MAX_RETRY_DELAY).await;
        }
    }
}

/// The history's id, and its disputes.
async fn load(source: &Source, path: PathBuf) -> Result<Option<(String, Disputes)>> {
    let text = source.shared.platform.blocking(move || state_file::read(&path)).await??;
    Ok(text.map(|text| serde_json::from_slice(text.as_bytes())).transpose()?)
}

async fn store(source: &Source, history: &History, path: PathBuf) -> Result<()> {
    let text = serde_json::to_string(&(&history.id, &source.trust.borrow().disputes))?;
    Ok(source.shared.platform.blocking(move || state_file::write(&path, &text)).await??)
}
