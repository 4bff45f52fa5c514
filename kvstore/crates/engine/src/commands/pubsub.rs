//! Publishing from scripts. Each replica passes the message to its own node's subscribers. Messages that
//! clients publish bypass the log.

use bytes::BytesMut;
use kvstore_resp::write;

use crate::{
    exec::{Context, Operation, operations, writes},
    spec::{Flags, Keys, Operands, Outcome},
};

operations! {
    group = "pubsub";

    /// Posts a message to a channel.
    PUBLISH = message("publish", writes(550, |state, operands, reply| publish(state, false, operands, reply)));
    /// Posts a message to a shard channel.
    SPUBLISH = message("spublish", writes(551, |state, operands, reply| publish(state, true, operands, reply)));
}

const fn message(name: &'static str, operation: Operation) -> Operation {
    operation.named(name, 3, Keys::NONE).flags(Flags::PUBSUB.and(Flags::FAST))
}

/// The reply is always 0, because the number of subscribers differs between replicas.
fn publish(
    ctx: &mut Context<'_>,
    is_sharded: bool,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let (channel, message) = (operands.required()?, operands.required()?);
    ctx.publish(is_sharded, channel, message);
    write::integer(reply, 0);
    Ok(())
}
