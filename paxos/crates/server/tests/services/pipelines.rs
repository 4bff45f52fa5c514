//! Pipelines, and the positions that order their responses.

use std::time::Duration;

use futures_util::{
    FutureExt as _,
    future::{join_all, try_join_all},
};
use paxos::{
    ApplyCommand, Read, Slot,
    service::{self, Error, Feed, FeedError, Handle, PipelineError, Position, Response, Responses},
    typed::decode_command,
};
use tokio::time::{sleep, timeout};

use crate::journal::{Journal, LOCAL, start};

const SECOND: Duration = Duration::from_secs(1);

/// Submits the lines, of which `?` is a stale query.
async fn submitted(handle: &Handle<Journal>, lines: &[&str]) -> Responses<Journal> {
    let (mut pipeline, responses) = handle.pipeline();
    for line in lines {
        match *line {
            "?" => pipeline.query((), LOCAL, &()).await.unwrap(),
            line => pipeline.call((), &line.into()).await.unwrap(),
        }
    }
    responses
}

/// All responses as text, and their positions.
async fn drain(mut responses: Responses<Journal>) -> (String, Vec<Position>) {
    let mut texts = Vec::new();
    let mut positions = Vec::new();
    loop {
        let next = responses.next().await;
        let Ok(Some((position, response))) = next else {
            texts.extend(next.err().map(|error| format!("{error:?}")));
            assert!(positions.is_sorted(), "{positions:?}");
            return (texts.join(" "), positions);
        };
        positions.push(position);
        texts.push(match response {
            Response::Reply((), count) => count.to_string(),
            Response::Answer((), lines) => format!("[{}]", lines.concat()),
            Response::Change(change) => format!("+{}", change.command),
        });
    }
}

#[tokio::test(start_paused = true)]
async fn a_query_sees_exactly_the_calls_before_it() {
    for is_remote in [false, true] {
        let (cluster, _, follower) = start().await;
        let handle = if is_remote { cluster.handle() } else { cluster.replica(follower).handle() };
        let responses = submitted(&handle, &["?", "a", "b", "?", "?", "c", "?"]).await;
        assert_eq!(drain(responses).await.0, "[] 1 2 [ab] [ab] 3 [abc]");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_that_is_cut_off_has_no_hole() {
    let (cluster, _, follower) = start().await;
    let journal = cluster.replica(follower).handle();
    cluster.partition(follower);
    sleep(3 * SECOND).await;
    let (mut pipeline, responses) = journal.pipeline();
    let responses = tokio::spawn(drain(responses));
    pipeline.call((), &"configuration".into()).await.unwrap();
    sleep(8 * SECOND).await;
    pipeline.call((), &"ready".into()).await.unwrap();
    sleep(3 * SECOND).await;
    cluster.heal();
    assert!(responses.await.unwrap().0.starts_with("Request(Unavailable"));
    assert_eq!(pipeline.call((), &"late".into()).await, Err(PipelineError::Ended));
    sleep(10 * SECOND).await;
    assert_eq!(journal.query(&()).await.unwrap(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_executed_behind_a_rejected_call() {
    let (cluster, leader, _) = start().await;
    let journal = cluster.replica(leader).handle();
    let (text, _) = drain(submitted(&journal, &["a", "newer", "b", "c"]).await).await;
    assert!(text.starts_with("1 Request(Rejected"), "{text}");
    assert_eq!(journal.query(&()).await.unwrap(), ["a"]);
}

#[tokio::test(start_paused = true)]
async fn a_late_call_of_a_client_that_has_moved_is_fenced() {
    let (cluster, leader, follower) = start().await;
    let (mut old, late) = cluster.replica(follower).handle().named_pipeline("client").await.unwrap();
    cluster.partition_silently(follower);
    old.call((), &"abandoned".into()).await.unwrap();
    let late = tokio::spawn(drain(late));
    sleep(5 * SECOND).await;
    let journal = cluster.replica(leader).handle();
    let (mut new, responses) = journal.named_pipeline("client").await.unwrap();
    new.call((), &"last".into()).await.unwrap();
    drop(new);
    assert_eq!(drain(responses).await.0, "1");
    cluster.heal();
    assert_eq!(late.await.unwrap().0, "Fenced");
    assert_eq!(journal.query(&()).await.unwrap(), ["last"]);
}

#[tokio::test(start_paused = true)]
async fn a_name_survives_a_snapshot_and_a_failover() {
    let (mut cluster, leader, follower) = start().await;
    let journal = cluster.handle();
    let (mut pipeline, responses) = journal.named_pipeline("client").await.unwrap();
    cluster.kill(follower).await;
    for _ in 0..40 {
        journal.call(&"quiet".into()).await.unwrap();
    }
    cluster.restart(follower).await;
    cluster.replica(follower).handle().query(&()).await.unwrap();
    assert!(cluster.replica(follower).group().metrics().snapshot_received_bytes.get() > 0);
    cluster.kill(leader).await;
    pipeline.call((), &"a".into()).await.unwrap();
    drop(pipeline);
    assert_eq!(drain(responses).await.0, "41");
    assert_eq!(cluster.replica(follower).handle().query(&()).await.unwrap().len(), 41);
}

#[tokio::test(start_paused = true)]
async fn a_change_precedes_the_first_response_that_includes_it() {
    let (cluster, _, follower) = start().await;
    let journal = cluster.replica(follower).handle();
    let (_, begin) = journal.query_with_position(&()).await.unwrap();
    cluster.handle().call(&"x".into()).await.unwrap();
    let mut responses = submitted(&journal, &["quiet", "a", "quiet", "b", "c", "?", "quiet", "?"]).await;
    responses.follow(Some(begin));
    let (text, positions) = drain(responses).await;
    assert_eq!(text, "+x 2 +a 3 4 +b 5 +c 6 [xquietaquietbc] 7 [xquietaquietbcquiet]");

    // Any node continues exactly after the position of any response.
    journal.call(&"z".into()).await.unwrap();
    for (position, next) in positions.into_iter().zip("aabbbcczzzzz".chars()) {
        let mut feed = Feed::new(&cluster.handle(), position.to_string().parse().unwrap());
        let change = feed.next().await.unwrap();
        assert_eq!((change.command, change.position > position), (next.into(), true));
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_pipeline_returns_changes_and_learns_that_it_is_cut_off() {
    let (cluster, _, follower) = start().await;
    let journal = cluster.replica(follower).handle();
    let (_pipeline, mut responses) = journal.pipeline::<()>();
    responses.follow(Some(Position::default()));
    assert!(timeout(60 * SECOND, responses.next()).await.is_err());
    cluster.handle().call(&"a".into()).await.unwrap();
    assert!(
        matches!(responses.next().await, Ok(Some((_, Response::Change(change)))) if change.command == "a")
    );
    cluster.partition_silently(follower);
    let error = timeout(60 * SECOND, responses.next()).await.unwrap().unwrap_err();
    assert!(matches!(error, PipelineError::Feed(FeedError::Request(Error::Unavailable(_)))), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn a_full_pipeline_makes_its_caller_wait() {
    let (cluster, ..) = start().await;
    let (mut pipeline, mut responses) = cluster.handle().pipeline();
    let line = "a".repeat(1_000_000);
    let accepted = (0..10).take_while(|_| pipeline.call((), &line).now_or_never().is_some()).count();
    assert_eq!(accepted, 4);
    responses.next().await.unwrap();
    pipeline.call((), &line).await.unwrap();
    drop(responses);
    assert_eq!(pipeline.call((), &line).await, Err(PipelineError::Ended));
}

/// Together, they are more than a handle lets wait.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn overload_slows_pipelines_down_without_failing_one() {
    let (cluster, leader, _) = start().await;
    cluster.stop_comparing();
    let journal = cluster.replica(leader).handle();
    let run = async |_| drain(submitted(&journal, &["slow"; 25]).await).await;
    for (text, positions) in join_all((0..120).map(run)).await {
        assert_eq!(positions.len(), 25, "{text}");
    }
    assert_eq!(journal.query(&()).await.unwrap().len(), 3_000);
}

#[tokio::test(start_paused = true)]
async fn a_feed_that_retains_little_survives_a_burst() {
    let (cluster, leader, _) = start().await;
    let journal = cluster.replica(leader).handle();
    let mut feed = Feed::from_end(&journal).await.unwrap();
    try_join_all((0..40).map(|_| journal.call(&"a".repeat(100_000)))).await.unwrap();
    for count in 1..=40 {
        let before = feed.position();
        let change = feed.next().await.unwrap();
        assert_eq!((change.command.len(), change.reply, change.position > before), (20, Some(count), true));
    }
}

#[tokio::test(start_paused = true)]
async fn inspect_reaches_a_state_in_memory_that_includes_a_position() {
    let (cluster, leader, follower) = start().await;
    cluster.partition_silently(follower);
    let (_, positions) = drain(submitted(&cluster.replica(leader).handle(), &["a", "quiet"]).await).await;
    let replica = cluster.replica(follower);
    assert_eq!(replica.inspect(LOCAL, |journal| journal.0.len()).await.unwrap().0, 0);
    cluster.heal();
    let inspected = replica.inspect(Read::at_least(positions[1]), |journal| journal.0.len());
    assert_eq!(inspected.await, Ok((2, positions[1])));
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_of_the_log_can_unwrap_the_command_of_a_pipeline() {
    let (cluster, leader, _) = start().await;
    let replica = cluster.replica(leader);
    let mut log = replica.group().subscribe(Slot(1));
    drain(submitted(&replica.handle(), &["a"]).await).await;
    let is_own = |it: &&ApplyCommand| service::payload(&it.payload).is_some();
    let logged = loop {
        if let Some(command) = log.next().await.unwrap().iter().flat_map(|entry| &entry.commands).find(is_own)
        {
            break command.clone();
        }
    };
    assert_eq!(decode_command::<String>(service::payload(&logged.payload).unwrap()).unwrap(), "a");
}
