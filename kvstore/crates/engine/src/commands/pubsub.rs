//! Publishing from scripts. Each replica passes the message to its own node's subscribers. Messages that
//! clients publish bypass the log.

use super::prelude::*;
use crate::spec::{Flags, codec, subscribers::count_receivers};

operations! {
    group = "pubsub";

    /// Posts a message to a channel.
    PUBLISH = writes(550, publish::<false>).named("publish", 3, Keys::NONE).flags(Flags::PUBSUB).fast();
    /// Posts a message to a shard channel.
    SPUBLISH = writes(551, publish::<true>).named("spublish", 3, Keys::NONE).flags(Flags::PUBSUB).fast();
}

/// Subscriptions are not replicated, so the reply counts only those that the script's node has put into the log entry.
fn publish<const IS_SHARDED: bool>(
    ctx: &mut Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let channel = operands.required()?;
    let message = operands.required()?;
    ctx.publish(IS_SHARDED, channel, message);
    let receivers = ctx.behavior().script_receivers.unwrap_or_else(|| {
        let (receivers, steps) = count_receivers(codec::subscribers(ctx.entry), IS_SHARDED, channel);
        ctx.charge(cost::GLOB_STEPS, steps as usize);
        receivers
    });
    reply_count(reply, receivers)
}
