//! The node's task that answers requests to skip a command, spreads decisions, and stores each group's
//! progress.

use std::{collections::BTreeSet, sync::Arc, time::Duration, vec::Vec};

use tokio::{
    sync::mpsc,
    time::{Instant, timeout_at},
};

use crate::{
    host,
    node::{environment::Environment, event::Event, exchange::Received, shared::Shared},
    poison::Skip,
    types::NodeId,
    wire::skip::{SkipMessage, Vote},
};

/// How often a request or a decision is repeated to a peer that has not answered.
pub(super) const REPEAT: Duration = Duration::from_millis(100);

const SAVE_INTERVAL: Duration = Duration::from_secs(1);

pub(in crate::node) async fn serve(environment: Arc<Environment>, mut inbox: mpsc::Receiver<Received>) {
    let (mut next_save, mut next_round) = (Instant::now() + SAVE_INTERVAL, Instant::now() + REPEAT);
    loop {
        if let Ok(received) = timeout_at(next_round, inbox.recv()).await {
            let Some(received) = received else { return };
            handle(&environment, received).await;
            next_round = next_round.min(Instant::now() + REPEAT);
        }
        if Instant::now() < next_round {
            continue;
        }
        let mut groups = environment.routes.all();
        let skipping = groups.iter().filter(|group| group.guard.gate.has_decisions());
        let is_spreading = skipping.map(|group| spread(group)).count() > 0;
        if Instant::now() >= next_save {
            groups.retain(|group| group.guard.is_progress_outdated());
            if !groups.is_empty() {
                environment
                    .blocking(move || groups.iter().for_each(|group| group.guard.save_progress()))
                    .await;
            }
            next_save = Instant::now() + SAVE_INTERVAL;
        }
        next_round = if is_spreading { Instant::now() + REPEAT } else { next_save };
    }
}

/// Sends the group's decisions to the peers that have not acknowledged them.
fn spread(group: &Shared) {
    let members: Vec<NodeId> = group.membership.borrow().members.iter().map(|member| member.node).collect();
    for peer in group.guard.gate.take_uninformed(members.into_iter().filter(|member| *member != group.node)) {
        group.exchange.send(
            group.id,
            peer,
            SkipMessage::Decided { skips: group.guard.decided(), is_reply: false },
        );
    }
}

async fn handle(environment: &Environment, Received { group, from, storage, message }: Received) {
    let Some(group) = environment.routes.get(group) else { return };
    match message {
        SkipMessage::Request(request) => {
            let guard = group.guard.clone();
            if let Some(vote) = environment.blocking(move || guard.vote(request)).await {
                group.exchange.send(group.id, from, SkipMessage::Vote(request, vote));
            }
        }
        SkipMessage::Vote(request, vote) => {
            let _ = group.exchange.votes.send((group.id, request, from, storage, vote));
        }
        SkipMessage::Decided { skips, is_reply } => {
            learn(environment, &group, skips.clone()).await;
            let own = group.guard.decided();
            if skips.is_superset(&own) {
                group.guard.gate.open_for(from, storage);
            }
            if !is_reply {
                group.exchange.send(group.id, from, SkipMessage::Decided { skips: own, is_reply: true });
            }
        }
    }
}

/// Stores and follows decisions. A replica that has applied one of the commands is quarantined.
async fn learn(environment: &Environment, group: &Arc<Shared>, decided: BTreeSet<Skip>) {
    if decided.is_subset(&group.guard.decided()) {
        return;
    }
    // Close the gate first: the machine may continue, and take a snapshot, as soon as the guard knows.
    group.guard.gate.close();
    let guard = group.guard.clone();
    let (id, node) = (group.id, group.node);
    match environment.blocking(move || guard.learn(&decided)).await {
        Some(Ok(new)) => {
            for Skip { slot, command } in new {
                tracing::warn!(group = %id, %node, "the group has agreed to skip command {command} in slot {slot}");
            }
            group.notify(Event::Host(host::Event::Resume));
            spread(group);
        }
        Some(Err((skip, Vote::Applied))) => group.notify(Event::Host(host::Event::AppliedSkipped(skip))),
        // The sender repeats the decision.
        Some(Err((_, vote))) => tracing::debug!(group = %id, %node, ?vote, "cannot follow a decision yet"),
        None => {}
    }
}
