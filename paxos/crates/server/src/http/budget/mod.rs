//! Bounds the memory that the clients of one port occupy.
//!
//! A [`Budget`] belongs to a port, a [`Client`](client::Client) to a connection, and a [`Call`] to a request. A call is charged
//! for its request from the first byte until the response begins, and for its response until that is written.
//! A reply or an answer counts against a quota of the node until the poll ends that turns it into a response.
//!
//! 1. A call that would grow beyond the budget ends, unless its client has less than an equal share.
//! 2. The clients with more than their share then pay for that overdraft, in [`shedding`].
//! 3. Once half the budget is in use, stalled calls end, and the streams of a connection take turns.
//!
//! A request is charged its declared size at once. So one that has been admitted can always finish, and
//! half-received ones never wait for each other.

mod call;
mod chunk;
mod client;
mod holder;
mod meter;
mod port;
mod shedding;
mod turns;

pub(crate) use self::port::Budget;
pub(super) use self::{
    call::Call, chunk::Chunk, client::Protocol, meter::Meter, shedding::Clients, turns::in_turns,
};
#[cfg(feature = "http2")]
pub(super) use self::{call::FREE_BYTES, client::Client, holder::Holder};
