//! Decides when each peer is sent entries and the commit index.
//!
//! Only a quorum must accept an entry, so the leader sends it immediately to just enough voters, and to peers
//! whose clients are waiting for it. The other peers receive entries later in batches and sync once per
//! batch, which lowers the cost of a command across the cluster. This is a variant of the *thrifty*
//! optimization (Moraru, Andersen and Kaminsky, *There Is More Consensus in Egalitarian Parliaments*, SOSP
//! 2013), which never sends to the other peers.
//!
//! The quorum is selected again for each send, by latency and then by node id ([`quorum_order`]). A
//! witness is selected only if it is clearly quicker than the others. A voter
//! that was slow is therefore left out next time, even after it has caught up. Until its slowness is
//! measured, an entry is delayed by at most [`max_vote_delay`](crate::core::Config::max_vote_delay), after
//! which it is sent to all peers.

use alloc::vec::Vec;
use core::{mem, time::Duration};

use super::{
    Leader,
    progress::{Progress, quorum_order},
};
use crate::core::{Base, io::Receivers, message::Message, report::LogHash, serving::Limits};
use crate::types::{Entry, NodeId, Time};

/// A voter that accepts this much later than the quickest one is further away, and not merely busy.
const DISTANT: Duration = Duration::from_millis(2);

/// Deadlines for the entries and commit index notifications that the leader is delaying.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Delays {
    /// When to send the commit index separately, unless another message carries it first.
    commit_index_at: Option<Time>,
    /// When to send the delayed entries to the peers that were left out.
    delayed_entries_at: Option<Time>,
    /// When to send the delayed entries early, because the selected quorum has not chosen an entry in time.
    ask_all_at: Option<Time>,
    /// Bytes of entries proposed since peers were first left out.
    pub(super) copy_bytes: usize,
}

impl Delays {
    pub(super) const fn deadlines(&self) -> [Option<Time>; 3] {
        [self.commit_index_at, self.delayed_entries_at, self.ask_all_at]
    }

    pub(super) const fn are_over(&self) -> bool {
        self.commit_index_at.is_none() && self.delayed_entries_at.is_none()
    }

    /// Updates the deadlines after an entry was chosen. `more` means that other entries are in flight.
    pub(super) fn on_chosen(&mut self, base: &Base, more: bool) {
        self.commit_index_at.get_or_insert(base.now.plus(base.config.max_watermark_delay));
        // The selected quorum is making progress, so restart its timer.
        if self.ask_all_at.is_some() {
            self.ask_all_at = more.then_some(base.now.plus(base.config.max_vote_delay));
        }
    }

    /// Sends to all peers at the next pass, because the selected quorum cannot be completed.
    pub(super) fn ask_all_now(&mut self) {
        self.ask_all_at = self.delayed_entries_at.map(|_| Time::default());
    }

    /// Ends all delays, because every peer needs the chosen entry now.
    pub(super) fn end(&mut self, now: Time) {
        self.delayed_entries_at = self.delayed_entries_at.map(|_| now);
        self.commit_index_at = Some(now);
    }
}

impl Leader {
    /// Selects a quorum and marks the other peers as `left_out`. No peer is left out if too few voters are
    /// nearly caught up. Peers that have already been sent every entry count towards the quorum; otherwise
    /// each call would select additional peers.
    fn leave_out(&mut self, base: &Base, max_copy_entries: u64) {
        let members = base.log.members();
        let own = base.identity.node;
        let now = base.now;
        let chosen = base.log.chosen();
        let end = self.next;
        for peer in self.peers.iter_mut() {
            peer.sending.left_out = !peer.sending.awaits && peer.sending.next < end;
        }
        let is_prompt = |peer: &Progress| peer.contact.is_heard && peer.sending.is_possible();
        let prompt = members.voting().filter_map(|voter| self.counting_voter(voter));
        let times = prompt.filter(|peer| is_prompt(peer)).map(|peer| peer.sending.accepts_after(now));
        let quickest = times.min().unwrap_or_default();
        // A distant peer gets the entries for its own clients, but they must not wait for its vote.
        let is_distant = |peer: &Progress| {
            peer.sending.awaits && peer.sending.accepts_after(now).saturating_sub(quickest) > DISTANT
        };
        let is_asked = |voter: &&_| {
            // Do not count on a voter whose disk is behind the commit index.
            let of_peer = |peer: &Progress| {
                let keeps_up = peer.sending.next >= end || peer.holds() >= chosen;
                is_prompt(peer) && !peer.sending.left_out && keeps_up && !is_distant(peer)
            };
            self.voter_satisfies(base, voter, of_peer, self.own_matched >= chosen)
        };
        let asked = members.voting().filter(is_asked).count();
        for _ in asked..members.quorum() {
            let others = members.voting().filter_map(|voter| {
                let peer = self.counting_voter(voter)?;
                let is_near = end.since(peer.sending.next) < max_copy_entries;
                let is_free = is_prompt(peer) && peer.sending.left_out && is_near;
                let (lateness, place) =
                    quorum_order(peer.sending.accepts_after(now), quickest, voter.node, own);
                is_free.then_some(((lateness, voter.is_witness(), place), voter.node))
            });
            let best = others.min().map(|(_, node)| node);
            let Some(peer) = best.and_then(|node| self.peers.get_mut(node)) else {
                return self.include_all_peers();
            };
            peer.sending.left_out = false;
        }
    }

    fn include_all_peers(&mut self) {
        for peer in self.peers.iter_mut() {
            peer.sending.left_out = false;
        }
    }

    /// Sends each peer the entries that are due. Peers at the same position share one message.
    pub(crate) fn replicate(&mut self, base: &mut Base) {
        for node in base.nodes.urgent() {
            if let Some(peer) = self.peers.get_mut(*node) {
                peer.sending.awaits = true;
            }
        }
        let now = base.now;
        let chosen = base.log.chosen();
        let max_ahead = base.max_ahead();
        let max_in_flight = base.config.max_peer_inflight_bytes;
        let copy_delay = base.config.max_copy_delay;
        let vote_delay = base.config.max_vote_delay;
        let oldest = base.log.first_in_memory();
        let ballot = self.ballot;
        let start = self.start;
        let end = self.next;
        let may_be_sent = |peer: &Progress| {
            // A peer accepts at most `max_ahead` slots above its commit index. Beyond that it must catch up
            // first.
            let next = peer.sending.next;
            let acceptable = !peer.contact.is_heard || next <= peer.known_chosen.plus(max_ahead);
            let sendable = next < end && next >= oldest.max(start);
            sendable && acceptable && peer.sending.may_go_on(max_in_flight)
        };
        // Delayed entries must fit in one message and must still be in the cache when they are sent.
        let max_copy_bytes = base.config.max_message_bytes.min(base.config.max_cache_bytes / 2);
        // They must also fit in the receiver's window, together with the entries in flight.
        let max_copy_entries = base.config.max_window_entries as u64;
        let is_far_behind =
            |peer: &Progress| may_be_sent(peer) && end.since(peer.sending.next) >= max_copy_entries;
        let is_full = self.delays.copy_bytes > max_copy_bytes || self.peers.iter().any(is_far_behind);
        let is_over = |at: &mut Option<Time>| at.take_if(|at| *at <= now).is_some();
        let delays_over = [&mut self.delays.delayed_entries_at, &mut self.delays.ask_all_at].map(is_over);
        let is_due = is_full || delays_over.contains(&true);
        // During a transition the voters are about to change, or a specific voter is needed.
        let sends_to_all = is_due || copy_delay.is_zero() || vote_delay.is_zero() || self.is_in_transition();
        let is_left_out = |peer: &Progress| peer.sending.left_out && !peer.sending.awaits && !sends_to_all;
        if self.peers.iter().all(|peer| peer.sending.next >= end || is_left_out(peer)) {
            return;
        }
        if is_due && chosen.next() == end {
            // No entry is in flight to carry the commit index to the peers that already have the entries.
            self.delays.commit_index_at = self.delays.commit_index_at.map(|_| now);
        }
        if sends_to_all {
            self.include_all_peers();
        } else {
            self.leave_out(base, max_copy_entries);
        }
        let is_ready = |peer: &Progress| !peer.sending.left_out && may_be_sent(peer);
        loop {
            let ready = self.peers.iter().filter(|peer| is_ready(peer));
            let Some(first) = ready.map(|peer| peer.sending.next).min() else {
                break;
            };
            // Entries from `end` on belong to earlier leaders, and must wait until a pending membership is
            // chosen.
            let run = base.log.run(first, end, base.config.max_message_bytes);
            let entries: Vec<Entry> = run.map(|accepted| accepted.entry.clone()).collect();
            assert!(!entries.is_empty(), "a leader holds every slot that it has assigned and not evicted");
            let bytes = entries.iter().map(Entry::size).sum();
            let upto = first.plus(entries.len() as u64).previous();
            // A higher commit index would make the peer ask for the entries that follow this message.
            let chosen = chosen.min(upto);
            let mut to = Receivers::default();
            for peer in self.peers.iter_mut() {
                if peer.sending.next == first && is_ready(peer) {
                    peer.sending.sent(upto, bytes, now);
                    peer.sent_commit_index = chosen;
                    peer.sending.awaits &= peer.sending.next < end;
                    to.push(peer.node);
                }
            }
            base.send_all(to, Message::Accept { ballot, start, first, entries, chosen });
        }
        let mut waits = false;
        for peer in self.peers.iter_mut() {
            peer.sending.left_out &= may_be_sent(peer);
            waits |= peer.sending.left_out;
        }
        if waits {
            self.delays.delayed_entries_at.get_or_insert(now.plus(copy_delay));
            if chosen.next() < end {
                self.delays.ask_all_at.get_or_insert(now.plus(vote_delay));
            }
        } else {
            self.delays = Delays { commit_index_at: self.delays.commit_index_at, ..Delays::default() };
        }
    }

    /// Decides whether a peer that has missed entries is sent them. It asks for the chosen ones anyway, so a
    /// large backlog would cross the link twice, and would delay the heartbeats behind it.
    ///
    /// Under load the peer never quite reaches the commit index by asking. It therefore catches up in rounds,
    /// and sending resumes after a short round, whose backlog is small too.
    pub(super) fn review_backlog(&mut self, base: &Base, node: NodeId) {
        let is_other =
            |peer: &Progress| peer.node != node && peer.contact.is_alive(base) && peer.sending.is_possible();
        let is_needed = !self.has_quorum(base, base.log.members(), is_other);
        let Some(Progress { sending, .. }) = self.peers.get_mut(node) else { return };
        let chosen = base.log.chosen();
        let small = Limits::of_log(&base.config).initial_window();
        let mut bytes = 0;
        let is_large =
            base.log.from(sending.next).take_while(|(slot, _)| *slot <= chosen).any(|(_, accepted)| {
                bytes += accepted.entry.size();
                bytes > small
            });
        sending.learning = match sending.learning {
            _ if is_needed || !is_large => None,
            Some((target, _)) if sending.next <= target => sending.learning,
            Some((_, since)) if base.now.since(since) < base.config.election_timeout * 2 => None,
            _ => Some((chosen, base.now)),
        };
    }

    /// Sends a keepalive to each peer whose heartbeats or replies may be queued behind a large `Accept` or
    /// `Forward`. An election would not help, because the next leader has to send the same entry.
    ///
    /// A keepalive overtakes entries, so it announces no new commit index and detects no loss. Its round is
    /// zero, so its reply confirms no read and extends no lease.
    pub(super) fn send_keepalives(&self, base: &mut Base) {
        // A node stops draining after a few heartbeats without `Drain`.
        if self.reconfiguration.drain().is_some() {
            return;
        }
        let ballot = self.ballot;
        let start = self.start;
        let round = 0;
        let lease = Duration::ZERO;
        let checkpoint = LogHash::default();
        for peer in self.peers.iter() {
            if peer.contact.is_stalled(base) {
                let chosen = peer.known_chosen.min(base.log.chosen());
                base.send(peer.node, Message::Heartbeat { ballot, start, chosen, round, lease, checkpoint });
            }
        }
    }

    /// Sends delayed entries to the selected peers now, before they are told that those entries are chosen.
    pub(super) fn flush_delayed_entries(&mut self, base: &mut Base, to: impl Fn(&Progress) -> bool) {
        let chosen = base.log.chosen();
        let mut any = false;
        for peer in self.peers.iter_mut() {
            if peer.sending.left_out && peer.sending.next <= chosen && to(peer) {
                peer.sending.awaits = true;
                any = true;
            }
        }
        if any {
            self.replicate(base);
        }
    }

    /// Sends the commit index to peers whose clients are waiting for it, and to all peers once
    /// `commit_index_at` has passed.
    pub(crate) fn send_commit_index(&mut self, base: &mut Base) {
        for node in base.applying.take_awaited() {
            self.notify_commit(node);
        }
        if self.delays.commit_index_at.is_some() {
            base.nodes.urgent().iter().for_each(|node| self.notify_commit(*node));
        }
        let users_wait = self.peers.iter().any(|peer| peer.needs_commit_index);
        if !users_wait && self.delays.commit_index_at.is_none() {
            return;
        }
        self.flush_delayed_entries(base, |peer| peer.needs_commit_index);
        let now = base.now;
        let chosen = base.log.chosen();
        let has_new_commits = self.delays.commit_index_at.is_some();
        let due = self.delays.commit_index_at.is_some_and(|at| at <= now);
        let mut to = Receivers::default();
        let mut all_notified = true;
        for peer in self.peers.iter_mut() {
            let needs_commit_index = mem::take(&mut peer.needs_commit_index) || due;
            // The delayed `Accept` will carry the commit index.
            let is_carried = peer.sending.left_out && peer.sending.next <= chosen;
            if !has_new_commits || peer.sent_commit_index >= chosen || is_carried {
                continue;
            }
            if needs_commit_index {
                peer.sent_commit_index = chosen;
                to.push(peer.node);
            } else {
                all_notified = false;
            }
        }
        if all_notified {
            self.delays.commit_index_at = None;
        }
        base.send_all(to, Message::Chosen { ballot: self.ballot, start: self.start, chosen });
    }

    /// Marks `peer` to be sent the commit index without delay.
    pub(super) fn notify_commit(&mut self, peer: NodeId) {
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.needs_commit_index = true;
        }
    }
}
