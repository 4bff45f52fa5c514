//! Answers the requests that other nodes send through [`Calls`](crate::cluster::Calls).

use bytes::BytesMut;

use super::{
    admin::Administer,
    changes::StreamPosition,
    client_admin,
    functions::CopyFunctions,
    import::{CountKeys, DescribeKeys, DigestKeys, MeasureKeys},
    info,
    keyspace::ScanPage,
    scripting::{FindScript, HasScripts},
    slots::MeasureSlots,
};
use crate::{
    admin::status::{OUT_OF_SYNC_REQUEST, groups_out_of_sync},
    cluster::{
        ADVERTISED_REQUEST, CHOSEN_REQUEST, COPIES_REQUEST, FUNCTIONS_REQUEST, Incoming, MATCHED_REQUEST,
        offer_functions, report_chosen, report_matched,
    },
    coordinator::{HISTORY_REQUEST, JOB_REQUEST, Job, Write, export_accesses, invalid, serve_job},
    resp::{Args, excerpt, is, write},
    server::context::{Env, HandlerResult},
    services::{
        auth::{NEWER_USERS_REQUEST, RELOAD_USERS_REQUEST, USER_REQUEST, offer_users},
        changes::FindHiddenKey,
        config::RELOAD_SETTINGS_REQUEST,
        pubsub::SUBSCRIPTIONS_REQUEST,
        tracking::{INVALIDATE_REQUEST, REDIRECT_REQUEST},
    },
};

pub(in crate::server) async fn answer(env: Env<'_>, request: Incoming) -> BytesMut {
    let mut reply = BytesMut::new();
    match dispatch(env, &request, &mut reply).await {
        Ok(()) if reply.is_empty() => reply.extend_from_slice(write::OK),
        Ok(()) => {}
        Err(error) => write::error(&mut reply, &error.to_string()),
    }
    reply
}

async fn dispatch(env: Env<'_>, request: &Incoming, reply: &mut BytesMut) -> HandlerResult {
    let services = env.services;
    let from = request.from;
    let args = request.args();
    match args.get(0) {
        SUBSCRIPTIONS_REQUEST => {
            write::integer(reply, services.pubsub.remote.update(from, args.skip(1)).into());
        }
        REDIRECT_REQUEST => {
            let source = env.cluster.calls.callee(from);
            let is_found = source.is_some_and(|it| services.tracking.redirects.accept(it, args.get(1)));
            write::integer(reply, is_found.into());
        }
        INVALIDATE_REQUEST => write::integer(reply, services.tracking.redirects.receive(args.skip(1)).into()),
        JOB_REQUEST => Box::pin(run_job(env, args, reply)).await?,
        ADVERTISED_REQUEST => {
            let ids = args.from(1).filter_map(|id| str::from_utf8(id).ok()?.parse().ok());
            env.cluster.advertised.record(&ids.map(paxos::NodeId).collect());
        }
        CHOSEN_REQUEST => report_chosen(&env.cluster.replicas, reply),
        MATCHED_REQUEST => report_matched(&env.cluster.replicas, args, reply).await,
        HISTORY_REQUEST => export_accesses(&services.quota.memory, args.get(1), reply),
        COPIES_REQUEST => env.cluster.copies.report(&env.cluster.replicas, reply).await,
        OUT_OF_SYNC_REQUEST => write::simple(reply, &groups_out_of_sync(env.cluster).await),
        FUNCTIONS_REQUEST => offer_functions(&env.cluster.replicas, args.get(1), reply).await,
        RELOAD_SETTINGS_REQUEST => services.config.follow_change().await,
        RELOAD_USERS_REQUEST => write::count(reply, services.auth.follow_change().await),
        NEWER_USERS_REQUEST => offer_users(&services.auth.users, args.get(1), reply)?,
        USER_REQUEST => write::bulk(reply, services.auth.describe_user(args.get(1)).await?.as_bytes()),
        info::RESET_STATS_REQUEST => info::reset_stats(env),
        client_admin::COUNT_REQUEST => client_admin::count_matches(env, args.skip(1), reply)?,
        name if is(name, "CLIENT") => client_admin::answer(env, args, reply)?,
        name => return Err(invalid!("another node does not support '{}': upgrade it", excerpt(name))),
    }
    Ok(())
}

async fn run_job(env: Env<'_>, args: Args<'_>, reply: &mut BytesMut) -> HandlerResult {
    macro_rules! dispatch {
        ($($job:ty),*) => {$(
            if args.get(1) == <$job>::NAME.as_bytes() {
                serve_job::<$job>(env.coordinator, args, reply).await;
                return Ok(());
            }
        )*};
    }
    dispatch!(
        Write,
        Administer,
        CopyFunctions,
        FindScript,
        HasScripts,
        ScanPage,
        StreamPosition,
        FindHiddenKey
    );
    dispatch!(CountKeys, DescribeKeys, DigestKeys, MeasureKeys, MeasureSlots);
    Err(invalid!("another node does not support '{}': upgrade it", excerpt(args.get(1))))
}
