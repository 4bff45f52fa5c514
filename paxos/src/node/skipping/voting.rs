//! The node's task that answers requests to skip a command, spreads decisions, and stores each group's
//! progress.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::mpsc,
    time::{Instant, timeout_at},
};

use crate::{
    host::poison::{Participant, Reaction},
    node::{environment::Environment, event::Event, exchange::Received, shared::Shared},
    support::unwind::lock,
    wire::skip::{SkipFrame, SkipMessage},
};

/// How often a request or a decision is repeated to a peer that has not answered.
pub(super) const REPEAT: Duration = Duration::from_millis(100);

const SAVE_INTERVAL: Duration = Duration::from_secs(1);

pub(in crate::node) async fn serve(environment: Arc<Environment>, mut inbox: mpsc::Receiver<Received>) {
    let mut next_save = Instant::now() + SAVE_INTERVAL;
    let mut next_round = Instant::now() + REPEAT;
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
    participant(group).reminders().into_iter().for_each(|(to, message)| group.send_skip(to, message));
}

fn participant(group: &Shared) -> Participant {
    let membership = group.membership.borrow().clone();
    Participant { node: group.node, guard: group.guard.clone(), membership, identity: *lock(&group.identity) }
}

async fn handle(environment: &Environment, (sender, SkipFrame { group, identity, message }): Received) {
    let Some(group) = environment.routes.get(group) else { return };
    if let SkipMessage::Vote(request, vote) = message {
        let _ = group.exchange.votes.send((group.id, sender, request, vote));
        return;
    }
    let participant = participant(&group);
    let reaction = environment.blocking(move || participant.receive(sender, identity, message)).await;
    let Reaction { messages, learned } = reaction.unwrap_or_default();
    learned.into_iter().for_each(|learned| group.notify(Event::Host(learned.into())));
    messages.into_iter().for_each(|(to, message)| group.send_skip(to, message));
}
