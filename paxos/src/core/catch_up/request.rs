//! A request for entries that is sent to each peer in turn until one supplies them.

use core::time::Duration;

use crate::{
    core::timeout::Timeout,
    support::{SmallMap, SmallSet},
    types::{NodeId, Slot, Time},
};

#[derive(Clone, Debug, Default, Hash)]
pub(super) struct PeerRequest {
    /// The peer that was asked most recently, and when to retry.
    pub(super) open: Option<(NodeId, Time)>,
    /// The peers that were asked and have sent nothing since.
    pub(super) tried: SmallSet<NodeId>,
    /// The peers that have trimmed the entries, each with the slot of its snapshot.
    pub(super) offers: SmallMap<NodeId, Slot>,
    /// The peer that is sending entries. It is asked first, because the next request acknowledges them.
    pub(super) supplier: Option<NodeId>,
    /// The last request was answered with entries, so the next one to the supplier is an acknowledgement.
    is_answered: bool,
    /// When the first request after the last progress was sent.
    waits_since: Option<Time>,
    timeout: Timeout,
}

impl PeerRequest {
    pub(super) fn waits(&self, now: Time) -> bool {
        self.open.is_some_and(|(_, again_at)| now < again_at)
    }

    /// Records a request that is retried after `least` or more. Returns whether it is an acknowledgement.
    pub(super) fn ask(&mut self, peer: NodeId, now: Time, least: Duration) -> bool {
        let acknowledges = core::mem::take(&mut self.is_answered) && self.supplier == Some(peer);
        if !acknowledges {
            self.tried.insert(peer);
        }
        self.waits_since.get_or_insert(now);
        self.open = Some((peer, now.plus(self.timeout.duration(least, 0))));
        acknowledges
    }

    /// Handles the expiry of the open request. A live peer that has sent nothing may run a release before
    /// 0.2.2, and may be sending a large answer without saying so. Such a peer answers every retry in full.
    pub(super) fn expire(&mut self, is_alive: impl Fn(NodeId) -> bool) {
        if self.open.take().is_some_and(|(peer, _)| self.tried.contains(&peer) && is_alive(peer)) {
            self.timeout.back_off();
        }
    }

    /// Records that `peer` has supplied `bytes` of the requested entries. `has_more` says whether it should be
    /// asked for the next ones.
    pub(super) fn on_progress(&mut self, peer: NodeId, bytes: usize, has_more: bool, now: Time) {
        let mut timeout = self.timeout;
        timeout.on_progress(bytes, self.waits_since.map_or(Duration::ZERO, |since| now.since(since)));
        let is_answered = self.supplier == Some(peer) || self.tried.contains(&peer);
        *self = Self { supplier: has_more.then_some(peer), is_answered, timeout, ..Self::default() };
    }

    /// Records that the answer of `peer` is in flight, so that the retry goes to the same peer.
    pub(super) fn on_wait(&mut self, peer: NodeId) {
        if self.tried.remove(&peer) {
            self.supplier = Some(peer);
        }
    }

    /// Skips a peer that cannot help, so that the next one is asked immediately.
    pub(super) fn skip(&mut self, peer: NodeId) {
        if self.open.take_if(|(asked, _)| *asked == peer).is_some() {
            self.tried.insert(peer);
        }
    }

    /// Stops waiting for a peer whose connection broke. What was measured applied to that connection.
    pub(super) fn on_disconnected(&mut self, peer: NodeId) {
        if self.supplier.take_if(|supplier| *supplier == peer).is_some() {
            self.timeout = Timeout::default();
            self.skip(peer);
        }
    }

    /// Makes every peer eligible to be asked again.
    pub(super) fn reset(&mut self) {
        self.open = None;
        self.tried.clear();
    }

    /// Ends the request. Called on every `flush` pass, so it avoids work when nothing is open.
    pub(super) fn close(&mut self) {
        if self.waits_since.is_some()
            || self.is_answered
            || self.supplier.is_some()
            || !self.offers.is_empty()
        {
            *self = Self::default();
        }
    }
}
