//! The budget.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use axum::extract::Path;
use tokio::io::AsyncReadExt as _;

use super::*;

const LIMIT: usize = 16 * MIB;

/// Also returns the number of uploads that have been executed.
async fn small() -> (Port, Arc<AtomicUsize>) {
    let executed = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&executed);
    let put = async move |_: Bytes| {
        counter.fetch_add(1, Relaxed);
        (GRPC, "done")
    };
    let events = async |Path((count, bytes))| {
        let events = futures_util::stream::repeat(Ok::<_, Infallible>(message(bytes))).take(count);
        let created = futures_util::stream::iter([Ok(message(0)), Ok(message(0))]);
        (GRPC, Body::from_stream(created.chain(events)))
    };
    let routes = Router::new()
        .route("/put", post(put))
        .route("/count", post(async |body: Body| length(body).await.unwrap().to_string()))
        .route("/get/{bytes}", post(async |Path(bytes)| vec![0_u8; bytes]))
        .route("/events/{count}/{bytes}", post(events));
    (Port::starting(LIMIT, HOUR).await.with(routes), executed)
}

async fn download(response: Response<Incoming>) -> Option<usize> {
    length(Body::new(response.into_body())).await.ok()
}

#[tokio::test]
async fn uploads_beyond_the_budget_are_refused_unexecuted_and_the_others_finish() {
    let (port, executed) = small().await;
    let client = port.connect().await;
    let put = message(MIB);
    let calls = join_all((0..100).map(|_| client.send("/put", put.clone().into()))).await;
    let statuses: Vec<_> =
        calls.into_iter().filter_map(|it| it.unwrap().headers_mut().remove("grpc-status")).collect();
    assert!(statuses.iter().all(|status| status == "8"), "{statuses:?}");
    assert_eq!(executed.load(Relaxed) + statuses.len(), 100);
    assert!(executed.load(Relaxed) >= 15);
    assert_eq!(port.incidents.count(), statuses.len() as u64);
    until(|| port.budget.held() == 0).await;
}

#[tokio::test]
async fn abandoned_uploads_make_way_for_another_client() {
    let (port, executed) = small().await;
    let hog = port.connect().await;
    let (_rests, bodies): (Vec<_>, Vec<_>) = (0..40).map(|_| open_body(message(MIB).slice(..100))).unzip();
    let uploads: Vec<_> = bodies.into_iter().map(|body| hog.send("/put", body)).collect();
    until(|| port.incidents.count() >= 25).await;
    assert!(port.budget.held() <= LIMIT);
    let other = port.connect().await;
    assert_eq!(text(other.send("/put", message(3 * MIB).into()).await.unwrap()).await, "done");
    until(|| port.budget.held() <= LIMIT / 2).await;
    let answers = uploads.into_iter().collect::<futures_util::stream::FuturesUnordered<_>>().take(32);
    assert!(answers.all(async |it| it.unwrap().headers()["grpc-status"] == "8").await);
    assert_eq!(executed.load(Relaxed), 1);
}

#[tokio::test]
async fn streams_that_are_not_read_end_and_a_quiet_one_on_their_connection_does_not() {
    let (port, _) = small().await;
    let hog = port.connect().await;
    let (_rest, request) = open_body(message(100_000));
    let mut quiet = hog.send("/watch", request).await.unwrap();
    let path = format!("/events/{}/{MIB}", usize::MAX);
    let stalled = join_all((0..100).map(|_| hog.call(&path))).await;
    let other = port.connect().await;
    assert_eq!(download(other.call("/events/30/999995").await).await, Some(30_000_010));
    until(|| port.incidents.count() >= 92).await;
    assert!(port.budget.held() <= LIMIT);
    drop(stalled);
    until(|| port.budget.held() == 0).await;
    assert_eq!(text(hog.call("/echo").await).await, "text");
    port.stop.cancel();
    let frame = poll_fn(|context| Pin::new(quiet.body_mut()).poll_frame(context)).await;
    assert_eq!(frame.unwrap().unwrap().into_trailers().unwrap()["grpc-status"], "14");
}

#[tokio::test]
async fn streams_that_are_read_take_turns_instead_of_ending() {
    let (port, _) = small().await;
    let client = port.connect().await;
    let watch = async || download(client.call("/events/3/999995").await).await;
    assert_eq!(join_all((0..24).map(|_| watch())).await, [Some(3_000_010); 24]);
    assert_eq!(port.incidents.count(), 0);
}

#[tokio::test]
async fn one_message_may_exceed_the_budget_in_either_direction() {
    let (port, _) = small().await;
    let client = port.connect().await;
    let large = client.call(&format!("/get/{}", 2 * LIMIT)).await;
    assert_eq!(text(client.send("/put", message(MIB).into()).await.unwrap()).await, "done");
    assert_eq!(download(large).await, Some(2 * LIMIT));
    until(|| port.budget.held() == 0).await;
    assert_eq!(text(client.send("/put", message(2 * LIMIT).into()).await.unwrap()).await, "done");
}

#[tokio::test]
async fn calls_are_counted_and_another_client_still_gets_in() {
    let (port, _) = small().await;
    let hog = port.connect().await;
    hog.call("/echo").await;
    let watches = join_all((0..1_076).map(|_| hog.call("/watch"))).await;
    let refused = watches.iter().filter_map(|it| it.headers().get("grpc-status")).filter(|it| *it == "8");
    assert!((52..=53).contains(&refused.count()));
    let other = port.connect().await;
    let _watch = other.call("/watch").await;
    assert_eq!(text(other.call("/echo").await).await, "text");
}

async fn post_http1(port: &Port, path: &str, length: usize, sent: usize) -> TcpStream {
    let mut stream = TcpStream::connect(port.address).await.unwrap();
    let head = format!("POST {path} HTTP/1.1\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n");
    stream.write_all(&[head.as_bytes(), &vec![0; sent]].concat()).await.unwrap();
    stream
}

async fn status_line(stream: &mut TcpStream) -> String {
    let mut line = [0; 12];
    stream.read_exact(&mut line).await.unwrap();
    String::from_utf8_lossy(&line).into_owned()
}

#[tokio::test]
async fn http1_refuses_an_upload_beyond_the_budget_and_streams_a_long_one() {
    let (port, _) = small().await;
    let mut long = post_http1(&port, "/count", 3 * LIMIT, 3 * LIMIT).await;
    assert_eq!(status_line(&mut long).await, "HTTP/1.1 200");

    let tiny = Port::starting(MIB, HOUR).await.with(Router::new());
    let _oversize = post_http1(&tiny, "/echo", 2 * MIB, 1).await;
    until(|| tiny.budget.held() > 0).await;
    let mut refused = post_http1(&tiny, "/echo", 2 * MIB, 1_000).await;
    assert_eq!(status_line(&mut refused).await, "HTTP/1.1 503");
}

#[tokio::test]
async fn http1_disconnects_a_client_that_does_not_read_once_the_port_is_tight() {
    let (port, _) = small().await;
    let path = format!("/events/{}/{}", usize::MAX, 7 * MIB);
    let mut streams = [post_http1(&port, &path, 0, 0).await, post_http1(&port, &path, 0, 0).await];
    until(|| port.incidents.count() > 0 && port.budget.held() <= LIMIT / 2).await;
    assert_eq!(status_line(&mut streams[0]).await, "HTTP/1.1 200");
}
