//! A workload of clients with sessions. They time out, retry unanswered commands at other nodes, sometimes
//! much later, and abandon some. The auditor checks I9: one effect and one answer per session and sequence
//! number.

use std::{boxed::Box, collections::BTreeMap, format, string::String};

use bytes::{Buf, Bytes};

use super::{
    Random,
    machine::{Auditor, Checking, Ledger, Script, Workload},
};
use crate::{
    sessions::{Answer, Call, Command, Limits, SessionId, Sessions},
    state_machine::StateMachine,
    support::SmallMap,
};

/// Clients that use [sessions](crate::sessions) on the machine of the [default workload](Checking). The
/// limits are small, so that sessions expire, are evicted and drop replies.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retrying;

const LIMITS: Limits = Limits {
    max_sessions: 4,
    max_window: 6,
    max_ttl_ms: 60_000,
    max_session_reply_bytes: 400,
    max_reply_bytes: 1_200,
};

pub(super) fn with_sessions<M: StateMachine>(machine: M) -> Sessions<M> {
    Sessions::with_limits(machine, LIMITS)
}

impl Workload for Retrying {
    type Machine = Sessions<Ledger>;

    fn machine(&self) -> Self::Machine {
        with_sessions(Ledger::default())
    }

    /// A command outside any session.
    fn command(&self, random: &mut Random, unique: u64) -> Bytes {
        Command::Bare(Checking.command(random, unique)).encode()
    }

    fn query(&self, random: &mut Random) -> Bytes {
        Checking.query(random)
    }

    fn script(&self) -> Option<Box<dyn Script>> {
        Some(Box::<Client>::default())
    }

    fn auditor(&self) -> Option<Box<dyn Auditor>> {
        Some(Box::<OneEffectOneAnswer>::default())
    }
}

#[derive(Debug)]
enum InFlight {
    Open,
    Call(u64),
}

#[derive(Debug, Default)]
struct Client {
    session: Option<SessionId>,
    last: u64,
    /// The commands that may have been executed, but whose answer the client does not have.
    open: BTreeMap<u64, Bytes>,
    in_flight: Option<InFlight>,
}

impl Client {
    /// Picks a new sequence number, or an open one to retry.
    fn choose(&mut self, random: &mut Random, unique: u64) -> (u64, Bytes) {
        if random.chance(30) {
            self.open.pop_first();
        }
        let again = random.index(self.open.len() + 1);
        if let Some((sequence, payload)) = self.open.iter().nth(again)
            && random.chance(700)
        {
            return (*sequence, payload.clone());
        }
        self.last += 1;
        let payload = Checking.command(random, unique);
        self.open.insert(self.last, payload.clone());
        (self.last, payload)
    }
}

impl Script for Client {
    fn command(&mut self, random: &mut Random, unique: u64) -> Bytes {
        let stamp_ms = 1_000_000 + unique * 20 + random.below(500);
        let session = self.session.filter(|_| !random.chance(15));
        let Some(session) = session else {
            self.in_flight = Some(InFlight::Open);
            let ttl_ms = random.pick(&[2_000, 10_000, 60_000]);
            return Command::Open { ttl_ms, stamp_ms }.encode();
        };
        let (sequence, payload) = self.choose(random, unique);
        self.in_flight = Some(InFlight::Call(sequence));
        let call = Call {
            session,
            sequence,
            acked: self.open.first_key_value().map_or(sequence, |(first, _)| *first),
            stamp_ms,
        };
        call.encode(&payload)
    }

    fn ended(&mut self, random: &mut Random, reply: Option<&Bytes>) {
        let Some(answer) = reply.and_then(Answer::decode) else {
            return;
        };
        match (self.in_flight.take(), answer) {
            (Some(InFlight::Open), Answer::Opened(session)) => {
                *self = Self { session: Some(session), ..Self::default() };
            }
            (_, Answer::Expired) => *self = Self::default(),
            // Some answers are lost before they reach the application, which then retries.
            (Some(InFlight::Call(sequence)), _) if !random.chance(150) => {
                self.open.remove(&sequence);
            }
            _ => {}
        }
    }
}

#[derive(Debug, Default)]
struct Seen {
    acked: u64,
    answers: BTreeMap<u64, Bytes>,
}

/// Checks that every answered command was executed exactly once.
#[derive(Debug, Default)]
struct OneEffectOneAnswer {
    /// The number of commands that the inner machine has executed.
    effects: u64,
    live: SmallMap<SessionId, Seen>,
    highest: SessionId,
}

impl OneEffectOneAnswer {
    /// A ledger's reply starts with the number of commands that it has executed.
    fn new_effect(&mut self, reply: &Bytes) -> Result<(), String> {
        self.effects += 1;
        let count = reply.get(..8).map_or(0, |mut count| count.get_u64_le());
        if count == self.effects {
            return Ok(());
        }
        Err(format!("the machine reports {count} executed commands, expected {}", self.effects))
    }

    fn call(&mut self, call: &Call, answer: Answer) -> Result<(), String> {
        let Call { session, sequence, acked, .. } = *call;
        let Some(seen) = self.live.get_mut(&session) else {
            return match answer {
                Answer::Expired => Ok(()),
                other => Err(format!("session {session} has ended, but answers {other:?}")),
            };
        };
        let acked = seen.acked.max(acked);
        match (answer, seen.answers.get(&sequence)) {
            (Answer::Expired, _) => {
                self.live.remove(&session);
                Ok(())
            }
            (Answer::Stale, _) if sequence < acked => Ok(()),
            (Answer::BeyondWindow { .. }, None) if sequence >= acked + LIMITS.max_window => Ok(()),
            (Answer::ReplyDropped, Some(_)) => {
                seen.acked = acked;
                Ok(())
            }
            (Answer::Reply(reply), Some(first)) if reply == *first && sequence >= acked => {
                seen.acked = acked;
                Ok(())
            }
            (Answer::Reply(reply), None) if sequence >= acked => {
                seen.acked = acked;
                seen.answers.insert(sequence, reply.clone());
                self.new_effect(&reply)
            }
            (answer, first) => Err(format!(
                "session {session}, sequence {sequence} is answered {answer:?} with acknowledged {acked}; its first \
                 answer was {first:?}"
            )),
        }
    }
}

impl Auditor for OneEffectOneAnswer {
    fn name(&self) -> &'static str {
        "I9"
    }

    fn applied(&mut self, command: &Bytes, reply: &Bytes) -> Result<(), String> {
        let Some(answer) = Answer::decode(reply) else {
            return Err(format!("{reply:?} is not a valid answer"));
        };
        match (Command::decode(command), answer) {
            (Some(Command::Call(call, _)), answer) => self.call(&call, answer),
            (Some(Command::Bare(_)), Answer::Reply(reply)) => self.new_effect(&reply),
            (Some(Command::Open { .. }), Answer::Opened(session)) if session > self.highest => {
                self.highest = session;
                self.live.insert(session, Seen::default());
                Ok(())
            }
            (None, Answer::Malformed) => Ok(()),
            (command, answer) => Err(format!("{command:?} is answered {answer:?}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_auditor_detects_duplicate_effects_changed_answers_and_reused_ids() {
        let reply = |count: u64| Answer::Reply(Bytes::copy_from_slice(&count.to_le_bytes())).encode();
        let opened = Answer::Opened(SessionId(5)).encode();
        let open = Command::Open { ttl_ms: 1, stamp_ms: 1 }.encode();
        let call = Call { session: SessionId(5), sequence: 1, acked: 1, stamp_ms: 1 }.encode(b"");
        let audit = |log: &[(&Bytes, Bytes)]| {
            let mut auditor = OneEffectOneAnswer::default();
            let mut log = log.iter();
            log.try_for_each(|(command, reply)| auditor.applied(command, reply))
        };
        let opening = (&open, opened.clone());
        assert!(audit(&[opening.clone(), (&call, reply(1)), (&call, reply(1))]).is_ok());
        assert!(audit(&[opening.clone(), (&call, reply(1)), (&call, reply(2))]).is_err());
        assert!(audit(&[opening.clone(), (&call, reply(2))]).is_err());
        assert!(audit(&[opening.clone(), (&open, opened)]).is_err());
        let expired = Answer::Expired.encode();
        assert!(audit(&[opening, (&call, expired), (&call, reply(1))]).is_err());
    }
}
