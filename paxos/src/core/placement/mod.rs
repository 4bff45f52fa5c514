//! Decides which voter should lead. `paxos/book/internals/protocol.md#leader-placement` states the rules.
//!
//! An election yields an arbitrary leader. At each heartbeat, that leader asks its [`Policy`] whether another
//! voter should lead instead. It knows only its own links, so it sends the possible successors a
//! [`Signal::Survey`]. Each of them runs a [`Probe`](probe::Probe), which times a round trip to a quorum, and reports the
//! result. A leader that is fast, healthy and not outranked surveys nobody.
//!
//! | module | responsibility |
//! |---|---|
//! | [`policy`] | ranks health, requests, priorities, latency and balance |
//! | [`pace`] | the leader's own quorum latency |
//! | [`rival`] | accumulates one voter's reports into evidence |
//! | [`penalties`] | keeps leadership away from voters that have failed recently |
//! | [`handover`] | the last handover and its reason |
//! | [`probe`] | a follower's measurement |
//! | [`signal`] | the messages |
//! | [`state`] | what a replica keeps in every role |
//!
//! Only `probe` and `handover` use the replica's state. Nothing here affects safety: a handover is an election.
//!
//! # Details of the rules
//!
//! Every member reports the last handover and its reason. A pin ends with that leadership,
//! when the voters or their priorities change, or when the leader's latency has tripled and grown by 50 ms while
//! another voter is faster.
//!
//! **Evidence.** The quorum latency is the round-trip time to a quorum, including scheduling delays and send
//! queues, but no disk. The leader measures its own with its heartbeats. It *surveys* the voters that a rule could
//! choose, and each of them pings the others and reports. A successor must have just reached a quorum over its own
//! links. For rules 3 to 5 it must also sync its disk within half an election timeout. A leader that is not
//! outranked and reaches a quorum within 10 ms sends no surveys, and neither does a quiesced group.
//!
//! **Stability.** A voter must be faster consistently: a report in which it is slower cancels four in which it is
//! faster, so noise that affects all nodes alike does not add up. The leader's latency is excused by 1 ms for every
//! 10 kB in flight. If the successor of a slow leader turns out to be just as slow within 30 s, the load is the
//! cause. It then keeps leading unless its latency triples, so such a load causes one handover. Rule 5 waits for
//! those 30 s. For that rule, each report in which the leader is slower excuses one in which the voter is, so that
//! noise does not prevent balance either.
//!
//! **Backoff.** Rules 3 to 5 skip a voter for a while after an incident. The time doubles with each repetition, up
//! to 64 times.
//!
//! | incident | first penalty |
//! |---|---|
//! | It did not take over when asked, or its disk was too slow for that. | 4 s |
//! | It has returned after a restart or a silence, or it handed over with a stalled disk. | 10 s |
//! | It handed over because it was slow. This does not affect rule 3. | 1 minute |

mod handover;
mod pace;
mod penalties;
mod policy;
mod probe;
mod rival;
mod signal;
mod state;

pub use self::handover::{Handover, HandoverReason};
pub(super) use self::{
    penalties::Offense,
    policy::{Disk, Policy, View, Voter},
    signal::{Signal, Trial},
    state::Placement,
};
