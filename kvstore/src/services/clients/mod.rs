//! The connected clients.

mod activity;
mod handle;
mod outbox;
mod registry;
mod replies;
mod session;

pub(crate) use self::{
    activity::Usage,
    handle::{ClientHandle, Disconnect, SubscriptionKind, Unblock},
    registry::Clients,
    replies::{MAX_IDLE_BUFFER_BYTES, ReplyBuffer},
    session::{ConnectionState, Endpoints, Port, ReplyMode, Session, TrackingMode, TrackingOptions},
};
