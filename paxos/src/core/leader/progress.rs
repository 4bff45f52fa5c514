//! The leader's per-peer replication state and flow control.

use alloc::{collections::VecDeque, vec::Vec};
use core::{slice, time::Duration};

use super::reported::ReportedState;
use crate::core::{
    Base,
    report::{AcceptorId, HeartbeatState, LogHash},
};
use crate::types::{Incarnation, Member, Membership, NodeId, Slot, StorageId, Time};

/// Maximum number of unanswered heartbeats tracked for detecting lost `Accept` messages.
const MAX_PROBES: usize = 16;

/// An unacknowledged `Accept`.
#[derive(Clone, Copy, Debug, Hash)]
struct Sent {
    /// The last slot.
    upto: Slot,
    bytes: usize,
    at: Time,
}

/// The sort key by which a leader selects voters for a quorum, given a voter's latency (`latency`) and the
/// lowest latency (`quickest`). Voters that are about as quick as the quickest have no lateness, and come first.
/// They are in id order, starting after the leader and wrapping around. All groups led by one node thus select
/// the same voters, which get large batches, and the load is spread evenly over the nodes.
pub(super) fn quorum_order(
    latency: Duration,
    quickest: Duration,
    voter: NodeId,
    leader: NodeId,
) -> (Duration, impl Ord + use<>) {
    // Short latencies are mostly noise. Long ones are mostly distance, which every command would pay for.
    let tolerance = (quickest / 2).min(Duration::from_millis(1) + quickest / 16);
    let lateness = if latency.saturating_sub(quickest) <= tolerance { Duration::ZERO } else { latency };
    (lateness, (voter < leader, voter))
}

/// An exponentially weighted moving average of latency, with weight 1/8. `None` before the first sample.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct Latency(Option<Duration>);

impl Latency {
    fn note(&mut self, took: Duration) {
        self.0 = Some(self.0.map_or(took, |before| (before * 7 + took) / 8));
    }

    /// The greater of the average and the age of the oldest outstanding request. `Duration::MAX` without a
    /// sample.
    fn latency(self, oldest_open: Option<Time>, now: Time) -> Duration {
        let open = oldest_open.map_or(Duration::ZERO, |at| now.since(at));
        self.0.unwrap_or(Duration::MAX).max(open)
    }
}

/// All peers, sorted by node id. The leader scans them in every cycle, so a vector is faster than a tree.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct ProgressTable(Vec<Progress>);

impl ProgressTable {
    pub(super) fn get(&self, node: NodeId) -> Option<&Progress> {
        self.iter().find(|peer| peer.node == node)
    }

    pub(super) fn get_mut(&mut self, node: NodeId) -> Option<&mut Progress> {
        self.iter_mut().find(|peer| peer.node == node)
    }

    /// The progress of a message's sender, or `None` if it is unknown or was seen with a different storage
    /// id. The first message sets the storage id.
    pub(super) fn sender(&mut self, (node, storage): AcceptorId) -> Option<&mut Progress> {
        let peer = self.get_mut(node)?;
        (*peer.storage.get_or_insert(storage) == storage).then_some(peer)
    }

    /// Adds a peer unless it is already present.
    pub(super) fn add(&mut self, new: Progress) {
        if let Err(place) = self.0.binary_search_by_key(&new.node, |peer| peer.node) {
            self.0.insert(place, new);
        }
    }

    /// Removes and yields the peers that are not in `members`.
    pub(super) fn remove_others(&mut self, members: &Membership) -> impl Iterator<Item = NodeId> {
        self.0.extract_if(.., |peer| members.member(peer.node).is_none()).map(|peer| peer.node)
    }

    pub(super) fn iter(&self) -> slice::Iter<'_, Progress> {
        self.0.iter()
    }

    pub(super) fn iter_mut(&mut self) -> slice::IterMut<'_, Progress> {
        self.0.iter_mut()
    }
}

/// The leader's view of one peer.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Progress {
    pub(super) node: NodeId,
    /// The storage id to which the other fields apply. `None` until the peer's first message.
    pub(super) storage: Option<StorageId>,
    /// The peer has durably accepted the slots in `known_chosen < slot <= matched` at the leader's ballot,
    /// from the leader's `start` on.
    pub(super) matched: Slot,
    /// The peer's commit index. Slots up to it are not votes, since the peer may hold them at another ballot.
    pub(super) known_chosen: Slot,
    /// The commit index when the peer was added, or was last absent. It has not caught up before
    /// `known_chosen` reaches this slot.
    pub(super) missed: Slot,
    /// Whether the peer has replied to a heartbeat, and did not report that its state is lost.
    pub(super) has_state: bool,
    /// The highest slot for which the peer has a record, at any ballot, even a damaged one.
    pub(super) last_stored: Slot,
    /// Whether the peer last reported entries that were not durable yet.
    pub(super) is_syncing: bool,
    /// The incarnation in the peer's latest heartbeat reply.
    pub(super) incarnation: Option<Incarnation>,
    pub(super) sending: Sending,
    pub(super) contact: Contact,
    /// The highest commit index sent to the peer.
    pub(super) sent_commit_index: Slot,
    /// The peer's clients are waiting for the commit index, so it is sent without delay.
    pub(super) needs_commit_index: bool,
    /// The peer's most recently compared running hash. `differs` records whether its hash has ever differed
    /// from the leader's.
    pub(super) compared: LogHash,
    pub(super) differs: bool,
    /// The durable state that the peer has reported, for rollback detection.
    pub(super) reported: ReportedState,
}

/// Flow control for the entries sent to one peer.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Sending {
    /// The next slot to send.
    pub(super) next: Slot,
    /// The peer is outside the selected quorum and receives entries later, in a batch.
    pub(super) left_out: bool,
    /// The peer's clients are waiting for unsent entries. Overrides `left_out`.
    pub(super) awaits: bool,
    /// Set when a send was refused or the connection broke. No entries are sent until the peer answers a
    /// heartbeat later than this round.
    paused: Option<u64>,
    /// Set while the peer fetches a backlog with `Learn`: the slot that it must reach, and when that was the
    /// commit index. No entries are sent meanwhile.
    pub(super) learning: Option<(Slot, Time)>,
    /// Unacknowledged messages, oldest first.
    in_flight: VecDeque<Sent>,
    in_flight_bytes: usize,
    /// Latency from sending entries to their acknowledgement.
    accepting: Latency,
    /// The rounds of the oldest unanswered heartbeats, each with the value of `next` when it was sent.
    probes: VecDeque<(u64, Slot)>,
}

/// A peer's liveness and its latest heartbeat reply.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Contact {
    /// When the peer last replied, or when this leader began tracking it.
    pub(super) at: Time,
    /// Whether the peer has replied to this leader.
    pub(super) is_heard: bool,
    /// The round and send time of the oldest unanswered heartbeat.
    asked: Option<(u64, Time)>,
    /// Heartbeat round-trip time.
    answering: Latency,
    /// The highest heartbeat round answered.
    pub(super) answered: u64,
    /// The send time of the newest heartbeat for which the peer granted a lease.
    pub(super) granted: Option<Time>,
    /// Whether the peer last reported that it could lead.
    pub(super) is_ready: bool,
    /// The latest round in which the peer confirmed that it has quiesced.
    pub(super) quiesced_in: u64,
}

impl Contact {
    /// Whether the peer has been silent for an election timeout. A new peer gets that long for its first
    /// reply.
    pub(super) fn is_overdue(&self, base: &Base) -> bool {
        base.now.since(self.at) >= base.config.election_timeout
    }

    pub(super) fn is_alive(&self, base: &Base) -> bool {
        self.is_heard && !self.is_overdue(base)
    }

    /// Whether the peer is alive, but a heartbeat has been unanswered for longer than a retry would wait.
    pub(super) fn is_stalled(&self, base: &Base) -> bool {
        self.is_alive(base) && self.asked.is_some_and(|(_, at)| base.now.since(at) >= base.retry_interval())
    }

    /// The estimated heartbeat round-trip time.
    pub(super) fn answers_after(&self, now: Time) -> Duration {
        self.answering.latency(self.asked.map(|(_, at)| at), now)
    }
}

impl Sending {
    /// Whether sending to the peer is not paused.
    pub(super) const fn is_possible(&self) -> bool {
        self.paused.is_none() && self.learning.is_none()
    }

    pub(super) const fn may_go_on(&self, max_in_flight_bytes: usize) -> bool {
        self.is_possible() && self.in_flight_bytes < max_in_flight_bytes
    }

    /// Records an `Accept` for the slots up to `upto`.
    pub(super) fn sent(&mut self, upto: Slot, bytes: usize, at: Time) {
        self.next = upto.next();
        self.in_flight.push_back(Sent { upto, bytes, at });
        self.in_flight_bytes += bytes;
    }

    /// Stops sending entries until the peer answers a heartbeat later than `last_heartbeat`.
    pub(super) const fn pause(&mut self, last_heartbeat: u64) {
        self.paused = Some(last_heartbeat);
    }

    /// The estimated time for the peer to accept entries durably.
    pub(super) fn accepts_after(&self, now: Time) -> Duration {
        self.accepting.latency(self.in_flight.front().map(|sent| sent.at), now)
    }
}

impl Progress {
    /// Tracks a peer that is optimistically sent entries from `start` on. Rollback detection uses only its
    /// replies to heartbeats after `round`.
    pub(super) fn new(node: NodeId, start: Slot, round: u64, now: Time) -> Self {
        Self {
            node,
            missed: start.previous(),
            sending: Sending { next: start, ..Sending::default() },
            contact: Contact { at: now, ..Contact::default() },
            reported: ReportedState::since(round),
            ..Self::default()
        }
    }

    /// Whether the peer is a voter in `members` with its current disk.
    pub(super) fn may_vote(&self, members: &Membership) -> bool {
        self.storage.is_some_and(|storage| members.may_vote(self.node, storage))
    }

    /// Whether the peer has replied with a storage id that `member` admits.
    pub(super) fn is_admitted_as(&self, member: &Member) -> bool {
        self.storage.is_some_and(|storage| member.admits(storage))
    }

    /// Whether the peer has accepted `slot` at the leader's ballot.
    pub(super) fn voted(&self, slot: Slot) -> bool {
        self.known_chosen < slot && slot <= self.matched
    }

    /// The last slot that the peer holds durably.
    pub(super) fn holds(&self) -> Slot {
        self.matched.max(self.known_chosen)
    }

    /// Whether the peer has its state, its commit index has reached `chosen`, sending is not paused, and its
    /// hash has never differed.
    pub(super) fn is_in_sync(&self, chosen: Slot) -> bool {
        self.has_state && self.known_chosen >= chosen && self.sending.is_possible() && !self.differs
    }

    /// Whether entries are on their way to the peer's disk: they await a sync, or heartbeats queue behind them.
    pub(super) fn is_busy(&self, base: &Base) -> bool {
        self.is_syncing
            || self.contact.asked.is_some_and(|(_, at)| base.now.since(at) >= base.config.election_timeout)
    }

    /// Starts over if the peer has restarted, because its commit index may have fallen.
    pub(super) fn note_incarnation(&mut self, pulse: &HeartbeatState) {
        if self
            .incarnation
            .replace(pulse.life.incarnation)
            .is_some_and(|before| before != pulse.life.incarnation)
        {
            // Only together do these two say which slots are votes.
            self.matched = Slot::ZERO;
            self.known_chosen = Slot::ZERO;
        }
    }

    /// Records a sent heartbeat.
    pub(super) fn probe(&mut self, round: u64, now: Time) {
        self.contact.asked.get_or_insert((round, now));
        if self.sending.probes.len() < MAX_PROBES {
            self.sending.probes.push_back((round, self.sending.next));
        }
    }

    /// Handles a cumulative acknowledgement. Slots up to `upto` or `chosen` no longer need to be sent.
    pub(super) fn acknowledged(&mut self, upto: Slot, chosen: Slot, now: Time) {
        self.contact.at = now;
        self.contact.is_heard = true;
        self.matched = self.matched.max(upto);
        self.known_chosen = self.known_chosen.max(chosen);
        let sending = &mut self.sending;
        let arrived = upto.max(chosen);
        sending.next = sending.next.max(arrived.next());
        let mut newest = None;
        while let Some(sent) = sending.in_flight.pop_front_if(|sent| sent.upto <= arrived) {
            sending.in_flight_bytes -= sent.bytes;
            newest = Some(sent.at);
        }
        if let Some(at) = newest {
            sending.accepting.note(now.since(at));
        }
    }

    /// Handles a heartbeat reply from a peer that has received all slots up to `received`. Later slots that
    /// were sent before that heartbeat are presumed lost. Returns whether sending restarts after `received`.
    pub(super) fn heartbeat_answered(&mut self, round: u64, received: Slot, now: Time) -> bool {
        if let Some((_, at)) = self.contact.asked.take_if(|(asked, _)| *asked <= round) {
            self.contact.answering.note(now.since(at));
        }
        let sending = &mut self.sending;
        let mut is_lost = false;
        while let Some((_, next)) = sending.probes.pop_front_if(|(probe, _)| *probe <= round) {
            is_lost = received.next() < next;
        }
        let sends_again = sending.paused.map_or(is_lost, |last| round > last);
        if sends_again {
            sending.paused = None;
            sending.next = received.next();
            if let Some(oldest) = sending.in_flight.front() {
                sending.accepting.note(now.since(oldest.at));
            }
            sending.in_flight.clear();
            sending.in_flight_bytes = 0;
            sending.probes.clear();
        }
        sends_again
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn only_entries_sent_before_the_heartbeat_count_as_lost() {
        let mut peer = Progress::new(NodeId(2), Slot(1), 0, Time::default());
        peer.sending.sent(Slot(3), 10, Time::default());
        peer.probe(1, Time::default());
        peer.sending.sent(Slot(5), 10, Time::default());
        peer.heartbeat_answered(1, Slot(3), Time::default());
        assert_eq!(peer.sending.next, Slot(6), "4 and 5 may still be in flight");
        peer.probe(2, Time::default());
        peer.heartbeat_answered(2, Slot(4), Time::default());
        assert_eq!(peer.sending.next, Slot(5), "5 was sent before heartbeat 2 and did not arrive");
    }

    #[test]
    fn a_paused_peer_is_sent_nothing_until_it_answers() {
        let mut peer = Progress::new(NodeId(2), Slot(1), 0, Time::default());
        peer.sending.sent(Slot(9), 10, Time::default());
        peer.sending.pause(6);
        assert!(!peer.sending.may_go_on(100));
        peer.heartbeat_answered(6, Slot(0), Time::default());
        assert!(!peer.sending.may_go_on(100), "that heartbeat was sent before the refusal");
        peer.probe(7, Time::default());
        peer.heartbeat_answered(7, Slot(2), Time::default());
        assert!(peer.sending.may_go_on(1));
        assert_eq!(peer.sending.next, Slot(3));
    }

    #[test]
    fn slots_up_to_a_peers_commit_index_are_not_votes() {
        let mut peer = Progress::new(NodeId(2), Slot(1), 0, Time::default());
        peer.acknowledged(Slot(9), Slot(4), Time::default());
        assert!(!peer.voted(Slot(4)) && peer.voted(Slot(5)) && peer.voted(Slot(9)) && !peer.voted(Slot(10)));
    }

    #[test]
    fn peer_latency_is_a_moving_average_that_grows_while_a_reply_is_overdue() {
        let at = |millis| Time::at(Duration::from_millis(millis));
        let mut peer = Progress::new(NodeId(2), Slot(1), 0, at(0));
        assert_eq!(peer.contact.answers_after(at(0)), Duration::MAX, "it has not answered yet");
        peer.probe(1, at(10));
        peer.probe(2, at(20));
        peer.heartbeat_answered(1, Slot(0), at(30));
        assert_eq!(peer.contact.answers_after(at(90)), Duration::from_millis(20));
        peer.probe(3, at(100));
        assert_eq!(peer.contact.answers_after(at(105)), Duration::from_millis(20));
        assert_eq!(peer.contact.answers_after(at(150)), Duration::from_millis(50));
        peer.heartbeat_answered(3, Slot(0), at(160));
        assert_eq!(peer.contact.answers_after(at(300)), Duration::from_millis(25));

        assert_eq!(peer.sending.accepts_after(at(300)), Duration::MAX, "it was sent nothing");
        peer.sending.sent(Slot(1), 10, at(300));
        peer.sending.sent(Slot(2), 10, at(310));
        peer.acknowledged(Slot(2), Slot(0), at(314));
        assert_eq!(peer.sending.accepts_after(at(400)), Duration::from_millis(4));
    }

    #[test]
    fn a_leader_selects_voters_in_id_order_after_itself_and_slow_ones_last() {
        let order = |leader: u64, millis: [u64; 4]| {
            let latency = |voter: u64| Duration::from_millis(millis[voter as usize - 1]);
            let quickest = (1..=4).filter(|voter| *voter != leader).map(latency).min();
            let mut voters: Vec<u64> = (1..=4).filter(|voter| *voter != leader).collect();
            voters.sort_by_key(|voter| {
                quorum_order(latency(*voter), quickest.expect("three voters"), NodeId(*voter), NodeId(leader))
            });
            voters
        };
        assert_eq!(order(2, [10, 0, 10, 10]), [3, 4, 1]);
        assert_eq!(order(2, [2, 0, 3, 2]), [3, 4, 1], "a small difference is noise");
        assert_eq!(order(2, [60, 0, 80, 63]), [4, 1, 3]);
        assert_eq!(order(2, [10, 0, 30, 16]), [1, 4, 3]);
    }
}
