//! Publishing from scripts. Each replica passes the message to its own node's subscribers. Messages that
//! clients publish bypass the log.

use super::prelude::*;
use crate::spec::Flags;

operations! {
    group = "pubsub";

    /// Posts a message to a channel.
    PUBLISH = writes(550, publish::<false>).named("publish", 3, Keys::NONE).flags(Flags::PUBSUB).fast();
    /// Posts a message to a shard channel.
    SPUBLISH = writes(551, publish::<true>).named("spublish", 3, Keys::NONE).flags(Flags::PUBSUB).fast();
}

/// The reply is a constant, because the number of subscribers is not replicated. From cluster version 5 on it
/// is 1, so that a script never concludes that nobody has received a message.
fn publish<const IS_SHARDED: bool>(
    ctx: &mut Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let channel = operands.required()?;
    let message = operands.required()?;
    ctx.publish(IS_SHARDED, channel, message);
    reply_integer(reply, ctx.behavior().counts_script_publish)
}
