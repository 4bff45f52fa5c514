//! What a leader sends of its log, to whom, and when.
//!
//! An entry is chosen when a quorum has accepted it, so it leaves at once to as many voters as that takes, and to the peers
//! whose users wait for it. The others are sent their copies a little later, many entries at once: each of them then
//! syncs once for many entries instead of once for each, and a command costs the whole cluster less (the *thrifty*
//! optimization of Moraru, Andersen and Kaminsky, *There Is More Consensus in Egalitarian Parliaments*, SOSP 2013, which
//! never sends the rest).
//!
//! Who belongs to that quorum is decided anew each time: the voters that are quick, and of equals the next ones after the
//! leader ([`quorum_order`]). So a voter that is slow is left out next, also when it has caught up. Until that shows, an entry
//! waits for [`max_vote_delay`](crate::core::Config::max_vote_delay) longer at the most, since it is sent to everybody then.

use alloc::vec::Vec;
use core::mem;

use super::{
    Leader,
    progress::{Progress, quorum_order},
};
use crate::core::{Base, io::Receivers, message::Message};
use crate::types::{Entry, NodeId, Time};

/// The deadlines of what the leader holds back from some peers: entries and the watermark.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Delays {
    /// When those that have not been told the watermark are told, if nothing carries it before.
    tell_at: Option<Time>,
    /// When those that were left out when entries were sent are sent them.
    copy_at: Option<Time>,
    /// When they are asked for their votes too, if nothing is chosen until then.
    ask_all_at: Option<Time>,
    /// Bytes of the entries that were proposed since they were left out.
    pub(super) copy_bytes: usize,
}

impl Delays {
    pub(super) const fn deadlines(&self) -> [Option<Time>; 3] {
        [self.tell_at, self.copy_at, self.ask_all_at]
    }

    pub(super) const fn are_over(&self) -> bool {
        self.tell_at.is_none() && self.copy_at.is_none()
    }

    /// An entry was chosen; `more` tells that others are in flight.
    pub(super) fn on_chosen(&mut self, base: &Base, more: bool) {
        self.tell_at.get_or_insert(base.now.plus(base.config.max_watermark_delay));
        // The quorum that was asked does vote.
        if self.ask_all_at.is_some() {
            self.ask_all_at = more.then_some(base.now.plus(base.config.max_vote_delay));
        }
    }

    /// The quorum that was asked will not vote.
    pub(super) fn ask_all_now(&mut self) {
        self.ask_all_at = self.copy_at.map(|_| Time::default());
    }

    /// Nobody waits any longer: what was chosen concerns all.
    pub(super) fn end(&mut self, now: Time) {
        self.copy_at = self.copy_at.map(|_| now);
        self.tell_at = Some(now);
    }
}

impl Leader {
    /// Leaves out the peers that need not be sent entries at once; nobody if too few voters are nearly up to date. Peers
    /// that have been sent everything count as asked, or each call would pick further ones.
    fn leave_out(&mut self, base: &Base, max_copy_entries: u64) {
        let (members, own, now) = (base.log.members(), base.identity.node, base.now);
        let (chosen, end) = (base.log.chosen(), self.next);
        for peer in self.peers.iter_mut() {
            peer.sending.left_out = !peer.sending.awaits && peer.sending.next < end;
        }
        let is_prompt = |peer: &Progress| peer.contact.is_heard && peer.sending.is_possible();
        let is_asked = |voter: &&_| {
            // A disk that does not keep up with the others is not counted on.
            let of_peer = |peer: &Progress| {
                let keeps_up = peer.sending.next >= end || peer.holds() >= chosen;
                is_prompt(peer) && !peer.sending.left_out && keeps_up
            };
            self.voter_satisfies(base, voter, of_peer, self.own_matched >= chosen)
        };
        let asked = members.voting().filter(is_asked).count();
        let prompt = members.voting().filter_map(|voter| self.counting_voter(voter));
        let times = prompt.filter(|peer| is_prompt(peer)).map(|peer| peer.sending.accepts_after(now));
        let quickest = times.min().unwrap_or_default();
        for _ in asked..members.quorum() {
            let others = members.voting().filter_map(|voter| {
                let peer = self.counting_voter(voter)?;
                let is_near = end.since(peer.sending.next) < max_copy_entries;
                let is_free = is_prompt(peer) && peer.sending.left_out && is_near;
                let order = quorum_order(peer.sending.accepts_after(now), quickest, voter.node, own);
                is_free.then_some((order, voter.node))
            });
            let best = others.min().map(|(_, node)| node);
            let Some(peer) = best.and_then(|node| self.peers.get_mut(node)) else {
                return self.leave_out_nobody();
            };
            peer.sending.left_out = false;
        }
    }

    fn leave_out_nobody(&mut self) {
        for peer in self.peers.iter_mut() {
            peer.sending.left_out = false;
        }
    }

    /// Sends the peers what they lack and may be sent now. Those that are in step share one message.
    pub(crate) fn replicate(&mut self, base: &mut Base) {
        for node in &base.nodes.hurried {
            if let Some(peer) = self.peers.get_mut(*node) {
                peer.sending.awaits = true;
            }
        }
        let (now, chosen, max_ahead) = (base.now, base.log.chosen(), base.max_ahead());
        let max_in_flight = base.config.max_peer_inflight_bytes;
        let (copy_delay, vote_delay) = (base.config.max_copy_delay, base.config.max_vote_delay);
        let oldest = base.log.first_in_memory();
        let (ballot, start, end) = (self.ballot, self.start, self.next);
        let may_be_sent = |peer: &Progress| {
            // Further above its watermark a peer accepts nothing: it must learn first.
            let next = peer.sending.next;
            let acceptable = !peer.contact.is_heard || next <= peer.known_chosen.plus(max_ahead);
            let sendable = next < end && next >= oldest.max(start);
            sendable && acceptable && peer.sending.may_go_on(max_in_flight)
        };
        // Never more than one message has room for, nor than is certainly still in memory.
        let max_copy_bytes = base.config.max_message_bytes.min(base.config.max_cache_bytes / 2);
        // Nor than their receiver has room for, beside what is in flight then.
        let max_copy_entries = base.config.max_window_entries as u64;
        let is_far_behind =
            |peer: &Progress| may_be_sent(peer) && end.since(peer.sending.next) >= max_copy_entries;
        let is_full = self.delays.copy_bytes > max_copy_bytes || self.peers.iter().any(is_far_behind);
        let is_over = |at: &mut Option<Time>| at.take_if(|at| *at <= now).is_some();
        let delays_over = [&mut self.delays.copy_at, &mut self.delays.ask_all_at].map(is_over);
        let is_due = is_full || delays_over.contains(&true);
        // In a transition, who votes is about to change, or somebody waits for a certain voter.
        let asks_everybody =
            is_due || copy_delay.is_zero() || vote_delay.is_zero() || self.is_in_transition();
        let is_left_out = |peer: &Progress| peer.sending.left_out && !peer.sending.awaits && !asks_everybody;
        if self.peers.iter().all(|peer| peer.sending.next >= end || is_left_out(peer)) {
            return;
        }
        if is_due && chosen.next() == end {
            // Nothing is on its way that could carry the watermark to those who have the entries.
            self.delays.tell_at = self.delays.tell_at.map(|_| now);
        }
        if asks_everybody {
            self.leave_out_nobody();
        } else {
            self.leave_out(base, max_copy_entries);
        }
        let is_ready = |peer: &Progress| !peer.sending.left_out && may_be_sent(peer);
        loop {
            let ready = self.peers.iter().filter(|peer| is_ready(peer));
            let Some(first) = ready.map(|peer| peer.sending.next).min() else {
                break;
            };
            // What lies from `end` on is of earlier leaders, and waits for a membership to be chosen.
            let run = base.log.run(first, end, base.config.max_message_bytes);
            let entries: Vec<Entry> = run.map(|accepted| accepted.entry.clone()).collect();
            let bytes = entries.iter().map(Entry::size).sum();
            let upto = first.plus(entries.len() as u64).previous();
            let mut to = Receivers::default();
            for peer in self.peers.iter_mut() {
                if peer.sending.next == first && is_ready(peer) {
                    peer.sending.sent(upto, bytes, now);
                    peer.told = chosen;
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
            self.delays.copy_at.get_or_insert(now.plus(copy_delay));
            if chosen.next() < end {
                self.delays.ask_all_at.get_or_insert(now.plus(vote_delay));
            }
        } else {
            self.delays = Delays { tell_at: self.delays.tell_at, ..Delays::default() };
        }
    }

    /// Sends these peers now what they were left out of: they are about to hear that it is chosen.
    pub(super) fn hurry_copies(&mut self, base: &mut Base, to: impl Fn(&Progress) -> bool) {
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

    /// Tells the watermark to the peers whose users wait for it, and to all when it has waited long enough.
    pub(crate) fn tell_watermark(&mut self, base: &mut Base) {
        for node in base.applying.take_awaited() {
            self.tell_soon(node);
        }
        if self.delays.tell_at.is_some() {
            base.nodes.hurried.iter().for_each(|node| self.tell_soon(*node));
        }
        let users_wait = self.peers.iter().any(|peer| peer.is_told_now);
        if !users_wait && self.delays.tell_at.is_none() {
            return;
        }
        self.hurry_copies(base, |peer| peer.is_told_now);
        let (now, chosen) = (base.now, base.log.chosen());
        let has_news = self.delays.tell_at.is_some();
        let due = self.delays.tell_at.is_some_and(|at| at <= now);
        let mut to = Receivers::default();
        let mut all_told = true;
        for peer in self.peers.iter_mut() {
            let is_told_now = mem::take(&mut peer.is_told_now) || due;
            // Copies that are on their way carry it.
            let is_carried = peer.sending.left_out && peer.sending.next <= chosen;
            if !has_news || peer.told >= chosen || is_carried {
                continue;
            }
            if is_told_now {
                peer.told = chosen;
                to.push(peer.node);
            } else {
                all_told = false;
            }
        }
        if all_told {
            self.delays.tell_at = None;
        }
        base.send_all(to, Message::Chosen { ballot: self.ballot, start: self.start, chosen });
    }

    /// Users of this peer wait for the watermark.
    pub(super) fn tell_soon(&mut self, peer: NodeId) {
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.is_told_now = true;
        }
    }
}
