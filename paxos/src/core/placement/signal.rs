//! The messages of leader placement. Each is an [`Extension`] whose payload is a sequence of varints. Numbers
//! after the expected ones are ignored, so that a later release can add some.

use alloc::{vec, vec::Vec};
use core::time::Duration;

use bytes::Bytes;

use super::handover::HandoverReason;
use crate::core::{extension::Extension, message::Message};
use crate::types::{NodeId, nanos};
use crate::varint;

/// What a surveyed voter must demonstrate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Trial {
    /// A round trip to a quorum.
    RoundTrip = 0,
    /// A sync and then a round trip to a quorum, like the start of phase 1.
    Rehearsal = 1,
    /// A round trip to a quorum that does not include the leader.
    WithoutLeader = 2,
}

/// In each variant, `round` is the round of the leader's ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Signal {
    /// The leader asks a voter to run a probe.
    Survey {
        round: u64,
        trial: Trial,
    },
    /// A probing voter asks another one for an immediate `Pong`.
    Ping {
        probe: u64,
    },
    Pong {
        probe: u64,
    },
    /// Answers `Survey`. `took` is `None` if no quorum answered within an election timeout.
    Fitness {
        round: u64,
        trial: Trial,
        took: Option<Duration>,
    },
    /// The leader tells all members why it is sending `TakeOver` to `to`.
    Handover {
        round: u64,
        to: NodeId,
        reason: HandoverReason,
    },
}

impl From<Signal> for Message {
    fn from(signal: Signal) -> Self {
        let (kind, numbers) = match signal {
            Signal::Survey { round, trial } => (Extension::Survey, vec![round, trial as u64]),
            Signal::Ping { probe } => (Extension::Ping, vec![probe]),
            Signal::Pong { probe } => (Extension::Pong, vec![probe]),
            Signal::Fitness { round, trial, took } => {
                let took = took.map_or(0, |took| nanos(took).saturating_add(1));
                (Extension::Fitness, vec![round, trial as u64, took])
            }
            Signal::Handover { round, to, reason } => {
                (Extension::Handover, [&[round, to.0][..], &encode_reason(reason)].concat())
            }
        };
        let mut payload = Vec::new();
        for number in numbers {
            varint::put(&mut payload, number);
        }
        kind.message(vec![payload.into()])
    }
}

impl Signal {
    /// `None` if the payload is malformed, or the extension is not a signal.
    pub(crate) fn decode(kind: Extension, payload: &[Bytes]) -> Option<Self> {
        let from = &mut &payload.first()?[..];
        let first = varint::take(from)?;
        Some(match kind {
            Extension::Survey => Self::Survey { round: first, trial: take_trial(from)? },
            Extension::Ping => Self::Ping { probe: first },
            Extension::Pong => Self::Pong { probe: first },
            Extension::Fitness => {
                let trial = take_trial(from)?;
                let took = varint::take(from)?.checked_sub(1).map(Duration::from_nanos);
                Self::Fitness { round: first, trial, took }
            }
            Extension::Handover => {
                Self::Handover { round: first, to: NodeId(varint::take(from)?), reason: take_reason(from)? }
            }
            _ => return None,
        })
    }
}

fn take_trial(from: &mut &[u8]) -> Option<Trial> {
    let number = varint::take(from)?;
    [Trial::RoundTrip, Trial::Rehearsal, Trial::WithoutLeader].into_iter().find(|it| *it as u64 == number)
}

fn encode_reason(reason: HandoverReason) -> Vec<u64> {
    match reason {
        HandoverReason::Requested => vec![0],
        HandoverReason::Retired => vec![1],
        HandoverReason::Removed => vec![2],
        HandoverReason::DiskStalled => vec![3],
        HandoverReason::Priority => vec![4],
        HandoverReason::Balance => vec![5],
        HandoverReason::Latency { before, after } => vec![6, nanos(before), nanos(after)],
    }
}

fn take_reason(from: &mut &[u8]) -> Option<HandoverReason> {
    Some(match varint::take(from)? {
        0 => HandoverReason::Requested,
        1 => HandoverReason::Retired,
        2 => HandoverReason::Removed,
        3 => HandoverReason::DiskStalled,
        4 => HandoverReason::Priority,
        5 => HandoverReason::Balance,
        6 => {
            let mut take = || varint::take(from).map(Duration::from_nanos);
            HandoverReason::Latency { before: take()?, after: take()? }
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_round_trip_with_trailing_numbers_and_not_when_truncated() {
        use HandoverReason::{Balance, DiskStalled, Latency, Priority, Removed, Requested, Retired};
        let latency = Latency { before: Duration::from_millis(300), after: Duration::ZERO };
        let reasons = [Requested, Retired, Removed, DiskStalled, Priority, Balance, latency];
        let handovers = reasons.map(|reason| Signal::Handover { round: 7, to: NodeId(300), reason });
        let others = [
            Signal::Survey { round: u64::MAX, trial: Trial::WithoutLeader },
            Signal::Ping { probe: 1 << 40 },
            Signal::Pong { probe: 0 },
            Signal::Fitness { round: 1, trial: Trial::Rehearsal, took: None },
            Signal::Fitness { round: 1, trial: Trial::RoundTrip, took: Some(Duration::ZERO) },
        ];
        for signal in others.into_iter().chain(handovers) {
            let message = Message::from(signal);
            let (kind, payload) = message.as_extension().unwrap();
            let longer = Bytes::from([&payload[0][..], &[9]].concat());
            assert_eq!(Signal::decode(kind, payload), Some(signal));
            assert_eq!(Signal::decode(kind, &[longer]), Some(signal));
            for length in 0..payload[0].len() {
                assert_eq!(Signal::decode(kind, &[payload[0].slice(..length)]), None, "{signal:?}");
            }
        }
    }
}
