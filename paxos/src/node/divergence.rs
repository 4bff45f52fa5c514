//! Shows where replicas differ, and replaces a replica's state; see `paxos/book/operations/divergence.md`.

use std::{boxed::Box, format, string::String, sync::atomic::Ordering::Relaxed, time::Duration, vec::Vec};

use serde::{Deserialize, Serialize};
use tokio::{
    sync::broadcast,
    time::{Instant, sleep, timeout},
};

use super::{event::Event, group::Group};
use crate::{
    alarm::AlarmKind,
    host::{self, Cause},
    recovery::listing::{Listing, Places, Scope},
    state_machine::row_digests::{self, Compared},
    support::{SmallMap, SmallSet},
    types::{MAX_MEMBERS, NodeId, Slot},
    wire::audit::{Inquiry, Listed},
};

/// Lets an inquiry reach all members before the round does.
const INQUIRY_LEAD: Duration = Duration::from_millis(200);
/// A replica that is computing another digest misses a round.
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);
/// The other members get this long after the first answer, in addition to three times what that has taken.
const MIN_WAIT: Duration = Duration::from_secs(5);
const MAX_WAIT: Duration = Duration::from_hours(6);
const MAX_ATTEMPTS: usize = 5;
const MAX_SHOWN: usize = 20;

/// The result of [`Group::differences`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Differences {
    /// The slot at which the states were compared.
    pub slot: Slot,
    /// The replicas, divided into sets with equal states.
    pub sets: Vec<Vec<NodeId>>,
    /// Up to 20 places that differ, each with its value in each of `sets`. Long texts are shortened.
    pub places: Vec<(String, Vec<Option<String>>)>,
    /// The replicas in `sets` that are outvoted, damaged, rewritten by a replay or on standby, and so provide no state to adopt.
    pub withheld: Vec<NodeId>,
    /// The members that could not be compared, each with the reason.
    pub missing: Vec<(NodeId, String)>,
    /// How often the state of each replica in `sets` has been replaced since its process started.
    pub repairs: Vec<(NodeId, u64)>,
    /// The replicas run different executables, so a difference may be a fault of the upgrade.
    pub has_several_executables: bool,
}

/// Why [`Group::differences`], [`Group::adopt_state`] or a related request has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DivergenceError(String);

impl Group {
    /// Replaces this replica's state by that of the voter `donor`, and keeps the old one aside. Dropping the future does
    /// not cancel that.
    ///
    /// # Errors
    ///
    /// The donor has provided no snapshot, or the old state could not be kept. The state is then unchanged.
    pub async fn adopt_state(&self, donor: NodeId) -> Result<(), DivergenceError> {
        let members = self.members_with_state();
        let votes = self.membership().borrow().voters().any(|voter| voter == donor);
        if donor == self.node() || !votes || !members.contains(&donor) || !members.contains(&self.node()) {
            return Err(DivergenceError(format!(
                "node {donor} is not another voter with data, or this node has none"
            )));
        }
        let mut repair = self.0.repair.subscribe();
        let before = repair.borrow().last.clone();
        self.0.notify(Event::Host(host::Event::Adopt(donor)));
        let ended = async { Some(repair.wait_for(|now| now.last != before).await.ok()?.last.clone()?.1) };
        tokio::select! {
            biased;
            Some(result) = ended => result.map(drop).map_err(DivergenceError),
            why = self.wait_halted() => Err(DivergenceError(why)),
        }
    }

    /// Chooses this replica's state, so that the others can [adopt](Self::adopt_state) it although it is withheld. It
    /// serves as soon as no other state has a majority. No vote replaces it until it has had a majority itself.
    ///
    /// # Errors
    ///
    /// The state is damaged, or a peer's is already being installed.
    pub async fn keep_state(&self) -> Result<(), DivergenceError> {
        self.ask_repair(host::Event::Keep).await?;
        self.0.health.reason(Cause::Withheld).map_or(Ok(()), |why| {
            Err(DivergenceError(format!("the state is damaged, or already replaced: {why}")))
        })
    }

    /// Ends the alarm [`StateReplaced`](crate::alarm::AlarmKind::StateReplaced), after which the next repair may overwrite
    /// the copy that it names. Returns whether that alarm was raised.
    ///
    /// # Errors
    ///
    /// The replica has halted.
    pub async fn dismiss_replaced_state(&self) -> Result<bool, DivergenceError> {
        let was_raised = self.0.health.alarms.text(AlarmKind::StateReplaced).is_some();
        self.ask_repair(host::Event::Dismiss).await.map(|()| was_raised)
    }

    pub(crate) fn has_unique_state(&self) -> bool {
        self.0.health.has_unique_state.load(Relaxed)
    }

    async fn ask_repair(&self, event: host::Event) -> Result<(), DivergenceError> {
        let mut repair = self.0.repair.subscribe();
        let before = repair.borrow().requests;
        self.0.notify(Event::Host(event));
        let handled = async { repair.wait_for(|now| now.requests > before).await.is_ok() };
        tokio::select! {
            biased;
            true = handled => Ok(()),
            why = self.wait_halted() => Err(DivergenceError(why)),
        }
    }

    /// Compares the [contents](crate::StateMachine::freeze_contents) of all replicas at the same slot. Each scans its state
    /// while commands continue: once if all are equal, and up to four times for 100 million values.
    ///
    /// # Errors
    ///
    /// The group has no leader, or another comparison has interfered.
    pub async fn differences(&self) -> Result<Differences, DivergenceError> {
        let members = self.members_with_state();
        if members == [self.node()] {
            let slot = self.status_without_digest().await.applied;
            let withheld = self.0.health.has(Cause::Withheld).then(|| self.node()).into_iter().collect();
            return Ok(Differences { slot, withheld, sets: [members].into(), ..Differences::default() });
        }
        let mut scope = Scope::default();
        let mut previous: Option<Differences> = None;
        loop {
            let answers = self.list_at_one_slot(scope, &members).await?;
            let found = summarize(&members, &answers);
            // A repair in between must not hide the difference that has caused it.
            if let Some(previous) = previous.filter(|previous| previous.repairs != found.repairs) {
                return Ok(previous);
            }
            let listings: Vec<_> = answers.values().flat_map(|listed| &listed.listing).collect();
            match scope.narrow(&listings) {
                Some(narrower) if found.sets.len() > 1 => scope = narrower,
                _ => return Ok(found),
            }
            previous = Some(found);
        }
    }

    fn members_with_state(&self) -> Vec<NodeId> {
        self.membership()
            .borrow()
            .members
            .iter()
            .filter(|member| !member.is_witness())
            .map(|member| member.node)
            .collect()
    }

    async fn list_at_one_slot(
        &self,
        scope: Scope,
        members: &[NodeId],
    ) -> Result<SmallMap<NodeId, Listed>, DivergenceError> {
        for _ in 0..MAX_ATTEMPTS {
            let answers = self.list(scope, members).await;
            match answers.values().map(|listed| listed.slot).collect::<SmallSet<_>>().len() {
                0 => return Err(DivergenceError("no replica has answered; the group needs a leader".into())),
                1 => return Ok(answers),
                _ => {}
            }
        }
        Err(DivergenceError("the replicas keep answering at different slots; try again".into()))
    }

    async fn list(&self, scope: Scope, members: &[NodeId]) -> SmallMap<NodeId, Listed> {
        let mut listed = self.0.listed.get_or_init(|| broadcast::Sender::new(MAX_MEMBERS)).subscribe();
        let id = self.0.clock.now().since_origin().as_nanos() as u64;
        self.0.notify(Event::Host(host::Event::Inquire(Box::new(Inquiry { id, scope }))));
        sleep(INQUIRY_LEAD).await;
        self.compare_digests();
        let began = Instant::now();
        let mut limit = MAX_WAIT;
        let mut answers = SmallMap::new();
        while answers.len() < members.len() && began.elapsed() < limit {
            match timeout(REQUEST_INTERVAL, listed.recv()).await {
                Ok(Ok((node, answer))) if answer.id == id && members.contains(&node) => {
                    answers.insert(node, answer);
                    limit = limit.min(4 * began.elapsed() + MIN_WAIT);
                }
                Ok(_) => {}
                Err(_) if self.halted().is_some() || self.leader().borrow().is_none() => break,
                Err(_) => self.compare_digests(),
            }
        }
        answers
    }
}

fn summarize(members: &[NodeId], answers: &SmallMap<NodeId, Listed>) -> Differences {
    let builds: SmallSet<_> = answers.values().map(|listed| listed.build).collect();
    let mut found = Differences { has_several_executables: builds.len() > 1, ..Differences::default() };
    let mut states: Vec<(Compared, &Listing, Vec<NodeId>)> = Vec::new();
    // A replica may have postponed its digest, although it has listed its contents.
    let have_digests = answers.values().all(|listed| listed.digest.is_some() || listed.listing.is_err());
    for &node in members {
        match answers.get(&node).map(|listed| (listed, &listed.listing)) {
            None => found.missing.push((node, "it is down or catching up".into())),
            Some((_, Err(why))) => found.missing.push((node, why.clone())),
            Some((_, Ok(listing))) if !have_digests && listing.hash == 0 => {
                found.missing.push((node, "the state machine provides neither digests nor contents".into()));
            }
            Some((listed, Ok(listing))) => {
                found.slot = listed.slot;
                found.repairs.push((node, listed.repairs));
                found.withheld.extend(listed.is_withheld.then_some(node));
                // The listing of rows has their stored hashes, which may differ for equal bytes.
                let digest = listed.digest.filter(|_| have_digests).unwrap_or_default();
                let own = (digest ^ listing.hash, listed.rows);
                match states.iter_mut().find(|state| row_digests::are_equal(state.0, own)) {
                    Some((.., nodes)) => nodes.push(node),
                    None => states.push((own, listing, [node].into())),
                }
            }
        }
    }
    let places: Option<Vec<_>> = states.iter().map(|state| state.1.places.as_ref()).collect();
    found.places = Places::compare(&places.unwrap_or_default()).take(MAX_SHOWN).collect();
    if found.places.is_empty() && states.len() > 1 {
        let digests = states.iter().map(|state| Some(format!("{:016x}", state.0.0)));
        found.places.push(("the digest".into(), digests.collect()));
    }
    found.sets = states.into_iter().map(|(.., nodes)| nodes).collect();
    found
}
