//! The Pub/Sub commands.

use kvstore_engine::{Flags, Keys};

use super::reply::{list, texts};
use crate::{
    coordinator::invalid,
    resp::{Args, excerpt, write},
    server::context::{ALWAYS, Context, Env, HandlerResult, Row, Run, run_async},
    services::{
        catalog::{Subcommand, Traits},
        clients::SubscriptionKind::{self, Channel, Pattern, Shard},
    },
};

type Handler = fn(&mut Context<'_>) -> HandlerResult;

const PUBSUB: Flags = ALWAYS.and(Flags::PUBSUB);

const fn subscription(name: &'static str, arity: isize, handler: Handler, summary: &'static str) -> Row {
    let row = Row::new(name, arity, PUBSUB.and(Flags::NOSCRIPT), Run::Sync(handler), summary).group("pubsub");
    row.traits(Traits::SUBSCRIPTION.and(Traits::WHILE_SUBSCRIBED))
}

const fn publication(name: &'static str, summary: &'static str) -> Row {
    Row::new(name, 3, PUBSUB.and(Flags::FAST), Run::Select(select_publish), summary)
        .group("pubsub")
        .traits(Traits::PUBLISHES)
}

pub(super) const ROWS: &[Row] = &[
    subscription("psubscribe", -2, |cx| subscribe(cx, Pattern), "Subscribes to patterns")
        .traits(Traits::SENTINEL),
    publication("publish", "Publishes a message to a channel"),
    Row::new("pubsub", -2, PUBSUB, Run::Sync(pubsub), "Reports on subscriptions")
        .group("pubsub")
        .subcommands(SUBCOMMANDS),
    subscription("punsubscribe", -1, |cx| unsubscribe(cx, Pattern), "Ends PSUBSCRIBE")
        .traits(Traits::SENTINEL),
    publication("spublish", "Publishes a message to a sharded channel").keys(Keys::ONE),
    subscription("ssubscribe", -2, |cx| subscribe(cx, Shard), "Subscribes to sharded channels")
        .keys(Keys::ALL),
    subscription("subscribe", -2, |cx| subscribe(cx, Channel), "Subscribes to channels")
        .traits(Traits::SENTINEL),
    subscription("sunsubscribe", -1, |cx| unsubscribe(cx, Shard), "Ends SSUBSCRIBE").keys(Keys::ALL),
    subscription("unsubscribe", -1, |cx| unsubscribe(cx, Channel), "Ends SUBSCRIBE").traits(Traits::SENTINEL),
];

const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand::new("channels", -2, "[<pattern>]", "Return the channels that have subscribers"),
    Subcommand::new("numpat", 2, "", "Return the number of patterns that have subscribers"),
    Subcommand::new("numsub", -2, "[<channel> ...]", "Return the number of subscribers"),
    Subcommand::new("shardchannels", -2, "[<pattern>]", "Like CHANNELS, for sharded channels"),
    Subcommand::new("shardnumsub", -2, "[<channel> ...]", "Like NUMSUB, for sharded channels"),
];

fn subscribe(cx: &mut Context<'_>, kind: SubscriptionKind) -> HandlerResult {
    cx.local.has_changed_subscriptions = true;
    for name in cx.args.from(1) {
        if let Err(error) = cx.env.services.pubsub.subscribe(cx.session, kind, name) {
            // The earlier subscriptions stand, so their confirmations are sent before the error.
            cx.local.pushes.unsplit(cx.reply.split());
            return Err(error);
        }
        confirm(cx, kind, "subscribe", Some(name));
    }
    Ok(())
}

fn unsubscribe(cx: &mut Context<'_>, kind: SubscriptionKind) -> HandlerResult {
    cx.local.has_changed_subscriptions = true;
    let pubsub = &cx.env.services.pubsub;
    let all = if cx.args.len() == 1 { pubsub.local.of_client(cx.session.id, kind) } else { Vec::new() };
    let names: Vec<&[u8]> = cx.args.from(1).chain(all.iter().map(|name| &name[..])).collect();
    for name in &names {
        pubsub.unsubscribe(cx.session, kind, name);
        // No message of the channel may follow the confirmation.
        cx.session.handle.outbox.take_all(&mut cx.local.pushes);
        confirm(cx, kind, "unsubscribe", Some(name));
    }
    if names.is_empty() {
        confirm(cx, kind, "unsubscribe", None);
    }
    Ok(())
}

fn confirm(cx: &mut Context<'_>, kind: SubscriptionKind, action: &str, name: Option<&[u8]>) {
    write::push(cx.reply, 3);
    texts(cx.reply, &[&format!("{}{action}", kind.prefix())]);
    match name {
        Some(name) => write::bulk(cx.reply, name),
        None => write::null(cx.reply),
    }
    // As in Redis, channels and patterns are counted together.
    let counted: &[_] = if kind == Shard { &[Shard] } else { &[Channel, Pattern] };
    write::count(cx.reply, counted.iter().map(|kind| cx.session.handle.subscriptions(*kind) as u64).sum());
}

fn select_publish(env: Env<'_>, _: Args<'_>) -> Run {
    if env.services.pubsub.is_congested() { run_async!(wait_and_publish) } else { Run::Sync(publish) }
}

async fn wait_and_publish(cx: &mut Context<'_>) -> HandlerResult {
    cx.while_connected(cx.env.services.pubsub.wait_for_capacity()).await?;
    publish(cx)
}

fn publish(cx: &mut Context<'_>) -> HandlerResult {
    let node = cx.env.cluster.peers.node();
    let is_sharded = cx.spec.name == "spublish";
    write::count(
        cx.reply,
        cx.env.services.pubsub.publish(node.as_deref(), is_sharded, cx.args.get(1), cx.args.get(2)),
    );
    Ok(())
}

fn pubsub(cx: &mut Context<'_>) -> HandlerResult {
    let pubsub = &cx.env.services.pubsub;
    let args = cx.args;
    let reply = &mut *cx.reply;
    let kind = if cx.subcommand.starts_with("shard") { Shard } else { Channel };
    match cx.subcommand {
        "channels" | "shardchannels" if args.len() > 3 => {
            let given = excerpt(args.get(1));
            return Err(invalid!(
                "unknown subcommand or wrong number of arguments for '{given}'. Try PUBSUB HELP."
            ));
        }
        "channels" | "shardchannels" => list(reply, &pubsub.active(kind, args.from(2).next())),
        "numpat" => write::count(reply, pubsub.active(Pattern, None).len() as u64),
        _ => {
            write::array(reply, 2 * (args.len() - 2));
            for name in args.from(2) {
                write::bulk(reply, name);
                write::count(reply, pubsub.subscriber_count(kind, name));
            }
        }
    }
    Ok(())
}
