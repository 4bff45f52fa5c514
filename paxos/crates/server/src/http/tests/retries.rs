//! A call that may have been executed never ends with `UNAVAILABLE` before its response has begun.

use super::*;

#[tokio::test]
async fn a_shutdown_answers_a_complete_upload_and_leaves_the_outcome_of_a_partial_one_open() {
    let (started, mut starts) = mpsc::unbounded_channel();
    let finish = CancellationToken::new();
    let finished = finish.clone();
    // Like tonic, it keeps the body until it returns.
    let add = async move |body: Body| {
        let mut chunks = body.into_data_stream();
        chunks.next().await;
        started.send(()).unwrap();
        finished.cancelled().await;
        (GRPC, "done")
    };
    let port = Port::serving(Router::new().route("/add", post(add))).await;
    let client = port.connect().await;
    let complete = client.send("/add", message(10).into());
    let (_rest, body) = open_body(message(10));
    let after_a_message = client.send("/add", body);
    let (_rest, body) = open_body(message(10).slice(..8));
    let within_the_first = client.send("/add", body);
    for _ in 0..3 {
        starts.recv().await;
    }
    port.stop.cancel();
    assert_eq!(after_a_message.await.unwrap().headers()["grpc-status"], "4");
    assert_eq!(within_the_first.await.unwrap().headers()["grpc-status"], "14");
    finish.cancel();
    assert_eq!(text(complete.await.unwrap()).await, "done");
}

#[tokio::test]
async fn a_call_that_outlasts_a_shutdown_has_an_unknown_outcome() {
    let started = Arc::new(Notify::new());
    let start = started.clone();
    let stuck = async move |_: Bytes| {
        start.notify_one();
        std::future::pending::<()>().await;
    };
    let port = Port::starting(128 * MIB, Duration::from_secs(1)).await;
    let port = port.with(Router::new().route("/stuck", post(stuck)));
    let client = port.connect().await;
    let call = client.send("/stuck", message(10).into());
    started.notified().await;
    // Virtual time passes only once the status has been written.
    pause();
    port.stop.cancel();
    assert_eq!(call.await.unwrap().headers()["grpc-status"], "4");
}

#[tokio::test]
async fn only_the_status_503_becomes_unavailable() {
    let fail = async |axum::extract::Path(status)| StatusCode::from_u16(status).unwrap();
    let port = Port::serving(Router::new().route("/fail/{status}", post(fail))).await;
    let client = port.connect().await;
    for (status, code) in [(429, "8"), (502, "4"), (503, "14"), (504, "4")] {
        assert_eq!(client.call(&format!("/fail/{status}")).await.headers()["grpc-status"], code);
    }
}
