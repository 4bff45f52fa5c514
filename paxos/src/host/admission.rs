//! Admits, holds or refuses each request, according to the replica's [condition](super::condition).

use std::{mem, time::Duration, vec::Vec};

use super::{
    condition::Need,
    context::Context,
    event::Request,
    io::{Answer, Io},
    query::{Query, Read},
};
use crate::{cause::UnavailableCause, types::Time};

/// A replica that expects to serve at any moment holds a request for at most this long.
const MAX_HOLD: Duration = Duration::from_secs(5);

pub(super) struct Admission<C> {
    /// The requests that wait for the replica to serve, each until some time.
    held: Vec<(Time, C, Request)>,
}

impl<C> Admission<C> {
    pub(super) const fn new() -> Self {
        Self { held: Vec::new() }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.held.iter().map(|(until, ..)| *until).min()
    }

    /// The host must answer each, or pass it to [`admit`](Self::admit) again.
    pub(super) fn take_held(&mut self) -> Vec<(Time, C, Request)> {
        mem::take(&mut self.held)
    }

    /// Returns the request if it may be executed now.
    #[inline]
    pub(super) fn admit<I: Io<Caller = C>>(
        &mut self,
        cx: &mut Context<'_, I>,
        caller: C,
        request: Request,
        held_until: Option<Time>,
        expects_to_serve: impl FnOnce(&Context<'_, I>) -> bool,
    ) -> Option<(C, Request)> {
        let Some(refusal) = refusal(cx, &request) else { return Some((caller, request)) };
        let until = held_until
            .unwrap_or_else(|| request.deadline().into_iter().fold(cx.now.plus(MAX_HOLD), Time::min));
        if cx.now < until && expects_to_serve(cx) {
            self.held.push((until, caller, request));
        } else {
            cx.io.answer(caller, refusal);
        }
        None
    }
}

/// The answer to a request that a witness cannot serve, that the replica's condition does not admit, or that would wait for
/// the leader of a group that this node has left.
#[inline]
fn refusal<I: Io>(cx: &Context<'_, I>, request: &Request) -> Option<Answer<'static>> {
    let need = match request {
        Request::Propose { .. } | Request::Read { read: Read::Linearizable | Read::Lease, .. } => {
            Need::Latest
        }
        Request::Read { read: Read::Bounded { .. }, .. } => Need::Recent,
        Request::Read { read: Read::Stale { .. }, .. } => Need::Any,
        _ => return None,
    };
    let query = if let Request::Read { query, .. } = request { Some(query) } else { None };
    if cx.group.is_witness() && !matches!(query, Some(Query::Barrier)) {
        let why = "this node is a witness, which has no state; use another node";
        return Some(Answer::Refused(UnavailableCause::Other, why.into()));
    }
    // The node's own tasks may still look at the state.
    if need == Need::Any && matches!(query, Some(Query::Inspect(_))) {
        return None;
    }
    let needs_leader = query.is_some() && need > Need::Any;
    cx.group
        .refusal(need)
        .map(|(cause, why)| Answer::Refused(cause, why))
        .or_else(|| (needs_leader && cx.group.has_left()).then_some(Answer::Left))
}
