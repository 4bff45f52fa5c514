//! The messages between a client and a node.
//!
//! ```text
//! client: MAGIC, version u8, uses TLS u8
//! node:   "PxOk", or a refusal as in the peer handshake
//!         (TLS handshake if requested, or else a proof of the password if the version is `VERSION_WITH_PROOF`)
//! client: Hello
//! node:   Result<Welcome, String>
//! client: Request...
//! node:   Response...
//! ```
//!
//! The plaintext preamble lets the node choose the clients' CAs before the TLS handshake. Everything from
//! `Hello` on is [framed](super::framing) CBOR. Responses may arrive in any order. Receivers ignore unknown
//! fields; a new variant needs a new [`VERSION`], or a field of [`Welcome`] that permits it.

use std::time::Duration;

use bytes::{Buf as _, Bytes};
use paxos::{
    ClusterId, GroupId, NodeId, ProposeError, Read, ReadError, Reason, Slot,
    service::{Cursor, UnavailableCause},
};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// Opens a client connection. A peer handshake and a TLS handshake each start with a different byte, so
/// peeking at one byte identifies a client.
pub(super) const MAGIC: [u8; 4] = *b"\xC1PxC";
pub(super) const VERSION: u8 = 1;
/// The same messages after a [proof](crate::socket::proof), whose prologue is the preamble.
pub(super) const VERSION_WITH_PROOF: u8 = 2;

/// Each side sends a message at least this often, so that silence means failure.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Upper bound on a message without its payload. The largest is a [`View`] of a full membership.
pub(super) const MAX_OVERHEAD_BYTES: usize = 1024 + paxos::MAX_MEMBERS * (paxos::MAX_ADDRESS_BYTES + 16);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) cluster: ClusterId,
    pub(super) group: GroupId,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Welcome {
    pub(super) max_request_bytes: usize,
    pub(super) max_response_bytes: usize,
    pub(super) max_requests_in_flight: usize,
    pub(super) view: View,
    /// The real id, which differs from that in [`Hello`] if the client used an alias.
    #[serde(default)]
    pub(super) cluster: Option<ClusterId>,
    /// Always true. Release 0.3.0 refuses a node without it.
    pub(super) takes_batches: bool,
    /// Whether the node accepts [`Request::Watch`], as it does for a `Replica`.
    pub(super) takes_watches: bool,
    /// See `Link::keeps_order`. True for a `Replica`.
    pub(super) keeps_order: bool,
    /// Whether the node accepts [`Request::Queries`]. Release 0.3.0 does not.
    #[serde(default)]
    pub(super) takes_queries: bool,
}

/// Bounds the memory of the watches that wait at a node.
pub(super) const MAX_WATCH_BYTES: usize = 16 << 10;

/// This many commands of a batch count as one request in flight.
pub(super) const COMMANDS_PER_REQUEST: usize = 16;

/// Larger queries or answers gain nothing from sharing a message, and would delay the others in it.
pub(super) const MAX_PACKED_READ_BYTES: usize = 32 << 10;

/// What `node` knows about the group. Sent whenever it changes, and as the node's heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct View {
    pub(super) node: NodeId,
    pub(super) leader: Option<NodeId>,
    /// The version of the membership.
    pub(super) version: u64,
    pub(super) members: Vec<(NodeId, String)>,
}

impl View {
    pub(super) fn address_of(&self, node: NodeId) -> Option<&str> {
        self.members.iter().find(|(member, _)| *member == node).map(|(_, address)| address.as_str())
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    Heartbeat,
    Execute {
        id: u64,
        operation: Operation,
        payload: ByteBuf,
    },
    /// Its commands are answered in order. A failure is a `Done`, and a run of replies is a `Replies`.
    ProposeAll {
        id: u64,
        timeout: Duration,
        commands: Packed,
    },
    /// Linearizable queries with consecutive ids, each in flight by itself. One is answered with a `Done`, or together
    /// with others of this request in an `Answers`.
    Queries {
        id: u64,
        queries: Packed,
    },
    /// It may wait indefinitely, so it does not count as in flight.
    Watch {
        id: u64,
        query: ByteBuf,
        after: Option<Cursor>,
    },
    CancelWatch {
        id: u64,
    },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Operation {
    Propose { timeout: Duration },
    LinearizableRead,
    LeaseRead,
    StaleRead { at_least: Slot },
}

impl From<Read> for Operation {
    fn from(read: Read) -> Self {
        match read {
            Read::Lease => Self::LeaseRead,
            Read::Stale { at_least } => Self::StaleRead { at_least },
            // A linearizable read is the strongest, so it satisfies any consistency level that is added
            // later.
            _ => Self::LinearizableRead,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Response {
    View(View),
    Done {
        id: u64,
        result: Result<ByteBuf, Failure>,
        /// See [`Failure::cause`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cause: Option<String>,
    },
    Replies {
        id: u64,
        replies: Packed,
    },
    /// Each answer follows the id of its query.
    Answers(Packed),
    Watched {
        id: u64,
        result: Result<(ByteBuf, Cursor), Failure>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cause: Option<String>,
    },
}

impl Response {
    pub(super) fn done(id: u64, result: Result<ByteBuf, Failure>) -> Self {
        let cause = result.as_ref().err().and_then(Failure::cause);
        Self::Done { id, result: result.map_err(Failure::into_wire), cause }
    }

    pub(super) fn watched(id: u64, result: Result<(ByteBuf, Cursor), Failure>) -> Self {
        let cause = result.as_ref().err().and_then(Failure::cause);
        Self::Watched { id, result: result.map_err(Failure::into_wire), cause }
    }

    /// The responses to those [`Request::Queries`] that have ended together.
    pub(super) fn answers(outcomes: Vec<(u64, Result<Bytes, Failure>)>, max_bytes: usize) -> Vec<Self> {
        let mut responses = Vec::new();
        let mut answers = Packed::default();
        for (id, outcome) in outcomes {
            match outcome {
                Ok(answer) if answers.bytes() + answer.len() <= max_bytes.min(MAX_PACKED_READ_BYTES) => {
                    answers.push_with_id(id, &answer);
                }
                outcome => responses.push(Self::done(id, outcome.map(ByteBuf::from))),
            }
        }
        if answers.bytes() > 0 {
            responses.insert(0, Self::Answers(answers));
        }
        responses
    }

    /// The responses to a request, each with at most `max_bytes` of replies. A single outcome is always a `Done`.
    pub(super) fn all(id: u64, outcomes: Vec<Result<Bytes, Failure>>, max_bytes: usize) -> Vec<Self> {
        let is_batch = outcomes.len() > 1;
        let mut responses = Vec::new();
        for outcome in outcomes {
            match (outcome, responses.last_mut()) {
                (Ok(reply), Some(Self::Replies { replies, .. }))
                    if replies.bytes() + reply.len() <= max_bytes =>
                {
                    replies.push(&reply);
                }
                (Ok(reply), _) if is_batch => {
                    let mut replies = Packed::default();
                    replies.push(&reply);
                    responses.push(Self::Replies { id, replies });
                }
                (outcome, _) => responses.push(Self::done(id, outcome.map(ByteBuf::from))),
            }
        }
        responses
    }
}

/// Byte strings in one allocation, each after its length as a little-endian `u32`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Packed(ByteBuf);

impl Packed {
    pub(super) const LENGTH_BYTES: usize = size_of::<u32>();

    pub(super) fn push(&mut self, element: &[u8]) {
        self.0.extend_from_slice(&(element.len() as u32).to_le_bytes());
        self.0.extend_from_slice(element);
    }

    /// Adds one element that begins with the id, as a little-endian `u64`.
    fn push_with_id(&mut self, id: u64, rest: &[u8]) {
        self.0.extend_from_slice(&((size_of::<u64>() + rest.len()) as u32).to_le_bytes());
        self.0.extend_from_slice(&id.to_le_bytes());
        self.0.extend_from_slice(rest);
    }

    /// Like [`unpack`](Self::unpack), for the elements of [`push_with_id`](Self::push_with_id).
    pub(super) fn unpack_with_ids(self, max: usize) -> Option<Vec<(u64, Bytes)>> {
        self.unpack(max)?.into_iter().map(|mut rest| Some((rest.try_get_u64_le().ok()?, rest))).collect()
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }

    /// `None` if it is malformed, empty, or has more than `max` elements.
    pub(super) fn unpack(self, max: usize) -> Option<Vec<Bytes>> {
        let mut rest = Bytes::from(self.0.into_vec());
        let mut elements = Vec::new();
        while elements.len() < max {
            let length = rest.try_get_u32_le().ok()? as usize;
            elements.push((length <= rest.len()).then(|| rest.split_to(length))?);
            if rest.is_empty() {
                return Some(elements);
            }
        }
        None
    }
}

/// The wire form of [`ProposeError`] and [`ReadError`], which may gain variants that a client does not know.
///
/// Every variant except `Unknown` guarantees that a command was not executed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Failure {
    NotLeader {
        leader: Option<NodeId>,
    },
    Overloaded {
        retry_after: Duration,
    },
    TooLarge {
        bytes: usize,
        max: usize,
    },
    Expired,
    Leaving,
    Stopped(#[serde(with = "text_only")] Reason),
    /// The command is invalid, or the query failed.
    Rejected(#[serde(with = "text_only")] Reason),
    /// The request was never sent. Only the client produces this.
    Unreachable(#[serde(with = "text_only")] Reason),
    Unknown,
    /// Sent as `Expired` with a cause.
    #[serde(skip)]
    ReadersBusy,
    /// Sent as `Overloaded` with a cause.
    #[serde(skip)]
    Deferred,
}

/// The cause of a [`Failure::Stopped`] that has no other.
const STOPPED: &str = "stopped";
const READERS_BUSY: &str = "readers-busy";
const DEFERRED: &str = "deferred";
/// The delay of the `Overloaded` that stands for a deferral.
const DEFERRED_DELAY: Duration = Duration::from_millis(4);

/// A [`Reason`] is sent as a string, and its cause in another field.
mod text_only {
    use paxos::Reason;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(reason: &Reason, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(reason)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Reason, D::Error> {
        String::deserialize(deserializer).map(Reason::from)
    }
}

impl Failure {
    /// Whether the same request may succeed on another node.
    pub(super) const fn calls_for_failover(&self) -> bool {
        !matches!(self, Self::Overloaded { .. } | Self::Deferred | Self::TooLarge { .. } | Self::Rejected(_))
    }

    /// The name of the cause. It has a field of its own, which a client that does not know the name ignores.
    #[cold]
    fn cause(&self) -> Option<String> {
        let name = match self {
            Self::Stopped(why) => why.code().or(Some(STOPPED)),
            Self::Rejected(why) => why.code(),
            Self::ReadersBusy => Some(READERS_BUSY),
            Self::Deferred => Some(DEFERRED),
            _ => None,
        };
        name.map(String::from)
    }

    /// The variant that every client knows.
    #[cold]
    fn into_wire(self) -> Self {
        match self {
            Self::ReadersBusy => Self::Expired,
            Self::Deferred => Self::Overloaded { retry_after: DEFERRED_DELAY },
            failure => failure,
        }
    }

    /// The failure that was sent as `self`, with this [`cause`](Self::cause).
    #[cold]
    pub(super) fn with_cause(self, name: Option<&str>) -> Self {
        match (self, name) {
            (Self::Expired, Some(READERS_BUSY)) => Self::ReadersBusy,
            (Self::Overloaded { .. }, Some(DEFERRED)) => Self::Deferred,
            (Self::Stopped(why), Some(STOPPED)) => Self::Stopped(why),
            (Self::Stopped(why), name) => {
                let why = Reason::from_code(name, why);
                let cause = why.unavailable_cause().unwrap_or(UnavailableCause::Other);
                Self::Stopped(Reason::unavailable(cause, why))
            }
            (Self::Rejected(why), name) => Self::Rejected(Reason::from_code(name, why)),
            (failure, _) => failure,
        }
    }
}

/// Implements `From<$from> for $to`: the variants that all three error types share, then the given arms.
macro_rules! convert {
    ($from:ident => $to:ident { $($arms:tt)* }) => {
        impl From<$from> for $to {
            fn from(error: $from) -> Self {
                match error {
                    $from::NotLeader { leader } => Self::NotLeader { leader },
                    $from::Overloaded { retry_after } => Self::Overloaded { retry_after },
                    $from::Expired => Self::Expired,
                    $from::Stopped(why) => Self::Stopped(why),
                    $($arms)*
                }
            }
        }
    };
}

convert!(ProposeError => Failure {
    ProposeError::TooLarge { bytes, max } => Self::TooLarge { bytes, max },
    ProposeError::Leaving => Self::Leaving,
    ProposeError::Invalid(why) => Self::Rejected(why.into()),
    ProposeError::Deferred => Self::Deferred,
    other if other.is_definite() => Self::Stopped(other.to_string().into()),
    _ => Self::Unknown,
});

convert!(Failure => ProposeError {
    Failure::TooLarge { bytes, max } => Self::TooLarge { bytes, max },
    Failure::Leaving => Self::Leaving,
    Failure::Rejected(why) => Self::Invalid(why.into()),
    Failure::Deferred => Self::Deferred,
    Failure::ReadersBusy => Self::Expired,
    Failure::Unreachable(why) => Self::Unreachable(why),
    Failure::Unknown => Self::Unknown,
});

convert!(ReadError => Failure {
    ReadError::Left => Self::Leaving,
    ReadError::ReadersBusy => Self::ReadersBusy,
    ReadError::Failed(why) => Self::Rejected(why),
    other => Self::Stopped(other.to_string().into()),
});

convert!(Failure => ReadError {
    Failure::TooLarge { bytes, max } => Self::TooLarge { bytes, max },
    Failure::Leaving => Self::Left,
    Failure::ReadersBusy => Self::ReadersBusy,
    Failure::Deferred => Self::Overloaded { retry_after: DEFERRED_DELAY },
    Failure::Rejected(why) => Self::Failed(why),
    Failure::Unreachable(why) => Self::Unreachable(why),
    Failure::Unknown => Self::Unreachable("the connection broke before the answer arrived".into()),
});

/// Decodes `bytes` as each kind of message, and panics unless whatever decodes round-trips.
#[cfg(fuzzing)]
pub fn fuzz(bytes: &[u8]) {
    fn round_trip<T: Serialize + serde::de::DeserializeOwned + std::fmt::Debug>(bytes: &[u8]) {
        let Ok(message) = ciborium::from_reader::<T, _>(bytes) else { return };
        let mut encoded = Vec::new();
        ciborium::into_writer(&message, &mut encoded).expect("a vector accepts any write");
        let again: T = ciborium::from_reader(&encoded[..]).expect("a message can be read back");
        assert_eq!(format!("{again:?}"), format!("{message:?}"));
    }
    round_trip::<Hello>(bytes);
    round_trip::<Result<Welcome, String>>(bytes);
    round_trip::<Request>(bytes);
    round_trip::<Response>(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outcomes_of_a_batch_keep_their_order_across_failures_and_size_limits() {
        let outcomes = ["a", "", "!", "0123456789", "b"]
            .map(|it| if it == "!" { Err(Failure::Expired) } else { Ok(it.into()) });
        let parts = Response::all(7, outcomes.into(), 10).into_iter().map(|response| match response {
            Response::Replies { id: 7, replies } => replies.unpack(2).unwrap(),
            Response::Done { id: 7, result: Err(Failure::Expired), .. } => vec!["!".into()],
            other => panic!("{other:?}"),
        });
        assert_eq!(parts.collect::<Vec<_>>(), [&["a", ""][..], &["!"], &["0123456789"], &["b"]]);
        assert!(matches!(Response::all(7, vec![Ok(Bytes::new())], 10)[..], [Response::Done { .. }]));
    }

    /// `Response` as release 0.3.0 declares it.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Released {
        Done {
            id: u64,
            result: Result<ByteBuf, ReleasedFailure>,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            cause: Option<String>,
        },
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum ReleasedFailure {
        Overloaded { retry_after: Duration },
        Expired,
        Stopped(String),
        Rejected(String),
    }

    fn released(failure: ReleasedFailure, cause: Option<&str>) -> Released {
        Released::Done { id: 1, result: Err(failure), cause: cause.map(String::from) }
    }

    fn overloaded(millis: u64) -> ReleasedFailure {
        ReleasedFailure::Overloaded { retry_after: Duration::from_millis(millis) }
    }

    fn transmit<T: serde::de::DeserializeOwned>(message: &impl Serialize) -> T {
        let mut bytes = Vec::new();
        ciborium::into_writer(message, &mut bytes).unwrap();
        ciborium::from_reader(&bytes[..]).unwrap()
    }

    fn send(error: impl Into<Failure>) -> Released {
        transmit(&Response::done(1, Err(error.into())))
    }

    fn receive<E: From<Failure>>(response: &Released) -> E {
        match transmit(response) {
            Response::Done { result: Err(failure), cause, .. } => failure.with_cause(cause.as_deref()).into(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_cause_of_a_read_is_sent_and_received_as_in_0_3_0() {
        use UnavailableCause as Cause;
        let causes = [
            (Cause::Overloaded, "overloaded"),
            (Cause::NoLeader, "no-leader"),
            (Cause::TimedOut, "timed-out"),
            (Cause::Withheld, "withheld"),
            (Cause::Standby, "standby"),
            (Cause::Waiting, "waiting"),
            (Cause::Paused, "paused"),
            (Cause::Removed, "removed"),
            (Cause::Unreachable, "unreachable"),
            (Cause::TooManyKeys, "too-many-keys"),
            (Cause::Other, "other"),
        ];
        let stopped = |name| released(ReleasedFailure::Stopped("why".into()), Some(name));
        let rejected = |name| released(ReleasedFailure::Rejected("why".into()), name);
        let refusals = causes
            .map(|(cause, name)| (ReadError::Stopped(Reason::unavailable(cause, "why")), stopped(name)));
        let others = [
            (ReadError::Stopped("why".into()), stopped("stopped")),
            (ReadError::Failed("why".into()), rejected(None)),
            (ReadError::Failed(Reason::from_code(Some("internal"), "why")), rejected(Some("internal"))),
            (ReadError::Expired, released(ReleasedFailure::Expired, None)),
            (ReadError::ReadersBusy, released(ReleasedFailure::Expired, Some("readers-busy"))),
        ];
        for (error, response) in refusals.into_iter().chain(others) {
            assert_eq!(receive::<ReadError>(&response), error);
            assert_eq!(send(error), response);
        }
    }

    #[test]
    fn only_its_cause_distinguishes_a_deferral_from_overload() {
        let deferral = released(overloaded(4), Some("deferred"));
        assert_eq!(send(ProposeError::Deferred), deferral);
        assert_eq!(receive::<ProposeError>(&deferral), ProposeError::Deferred);
        let overload = ProposeError::Overloaded { retry_after: Duration::from_millis(4) };
        assert_eq!(receive::<ProposeError>(&released(overloaded(4), None)), overload);
    }

    #[test]
    fn neither_a_text_nor_an_unknown_name_counts_as_a_cause() {
        let receive =
            |failure, name| paxos::service::Error::from(receive::<ReadError>(&released(failure, name)));
        for name in [None, Some("of-a-later-release")] {
            let stopped = receive(ReleasedFailure::Stopped("quoted [paxos:standby]".into()), name);
            assert_eq!(stopped.unavailable_cause(), Some(UnavailableCause::Other));
            let rejected = receive(ReleasedFailure::Rejected("quoted [paxos:internal]".into()), name);
            assert!(!rejected.is_internal() && rejected.to_string().ends_with("quoted [paxos:internal]"));
        }
    }

    #[test]
    fn a_batch_that_is_empty_cut_off_or_too_long_is_rejected() {
        for bytes in [&[][..], &[0; 3], &[2, 0, 0, 0, 9], &[255; 4], &[0; 12]] {
            assert_eq!(Packed(ByteBuf::from(bytes)).unpack(2), None);
        }
    }
}
