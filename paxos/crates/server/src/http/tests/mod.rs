//! A port, with its clients in the same process.

mod flow;
mod memory;
mod retries;

use std::{convert::Infallible, future::poll_fn, net::SocketAddr, pin::Pin, sync::Arc, time::Duration};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::DefaultBodyLimit,
    http::{HeaderMap, Request, StatusCode, header},
    routing::post,
};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future::join_all, stream::pending};
use hyper::{
    Response,
    body::{Body as _, Incoming},
    client::conn::http2::{Builder, SendRequest},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpListener, TcpStream},
    sync::{Notify, mpsc},
    task::JoinHandle,
    time::{pause, resume, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{Budget, Limits, Site, serve};
use crate::{
    net::{Listeners, incidents::Incidents, socket::listener_set},
    platform::Startup,
};

const MIB: usize = 1 << 20;
const HOUR: Duration = Duration::from_hours(1);
const GRPC: [(header::HeaderName, &str); 1] = [(header::CONTENT_TYPE, "application/grpc")];

struct Port {
    address: SocketAddr,
    site: Arc<Site>,
    budget: Arc<Budget>,
    incidents: Arc<Incidents>,
    stop: CancellationToken,
    served: JoinHandle<()>,
}

impl Port {
    async fn starting(budget: usize, drain: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let site = Site::starting(Startup::default());
        let stop = CancellationToken::new();
        let limits = Limits { connections: 3, drain, allows_http2: true };
        let listeners = listener_set(Listeners::from(listener));
        let incidents = Arc::default();
        let budget = Budget::new(budget, Arc::clone(&incidents), "");
        let served = tokio::spawn(serve(
            site.clone(),
            listeners,
            limits,
            Arc::clone(&budget),
            stop.clone().cancelled_owned(),
        ));
        Self { address, site, budget, incidents, stop, served }
    }

    async fn serving(more: Router) -> Self {
        Self::starting(128 * MIB, HOUR).await.with(more)
    }

    fn with(self, more: Router) -> Self {
        let routes = more
            .route("/watch", post(async || (GRPC, endless())))
            .route("/echo", post(async |text: String| text));
        self.site.attach(routes.layer(DefaultBodyLimit::disable()), |_| ());
        self
    }

    async fn connect(&self) -> Client {
        let stream = TokioIo::new(TcpStream::connect(self.address).await.unwrap());
        let mut settings = Builder::new(TokioExecutor::new());
        settings.initial_stream_window_size(64 << 10).initial_connection_window_size(1 << 30);
        let (sender, connection) = settings.handshake(stream).await.unwrap();
        Client(sender, tokio::spawn(connection))
    }
}

struct Client(SendRequest<Body>, JoinHandle<hyper::Result<()>>);

impl Client {
    fn send(
        &self,
        path: &str,
        body: Body,
    ) -> impl Future<Output = hyper::Result<Response<Incoming>>> + use<> {
        let request =
            Request::post(format!("http://localhost{path}")).header(header::CONTENT_TYPE, "application/grpc");
        self.0.clone().send_request(request.body(body).unwrap())
    }

    async fn call(&self, path: &str) -> Response<Incoming> {
        self.send(path, "text".into()).await.unwrap()
    }
}

/// A gRPC message.
fn message(length: usize) -> Bytes {
    [&[0][..], &u32::try_from(length).unwrap().to_be_bytes(), &vec![b'a'; length]].concat().into()
}

/// A body that sends `first`, then what its sender is given, and ends when that is dropped.
fn open_body(first: Bytes) -> (mpsc::UnboundedSender<Bytes>, Body) {
    let (sender, mut chunks) = mpsc::unbounded_channel();
    sender.send(first).unwrap();
    let chunks = futures_util::stream::poll_fn(move |context| chunks.poll_recv(context));
    (sender, Body::from_stream(chunks.map(Ok::<_, Infallible>)))
}

async fn length(body: Body) -> Result<usize, axum::Error> {
    body.into_data_stream().try_fold(0, async |length, chunk| Ok(length + chunk.len())).await
}

async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_mins(2), wait).await.expect("the condition never held");
}

fn endless() -> Body {
    Body::from_stream(pending::<Result<String, Infallible>>())
}

async fn trailers(mut response: Response<Incoming>) -> HeaderMap {
    let frame = poll_fn(|context| Pin::new(response.body_mut()).poll_frame(context)).await;
    frame.unwrap().unwrap().into_trailers().unwrap()
}

async fn text(response: Response<Incoming>) -> Bytes {
    to_bytes(Body::new(response.into_body()), 100).await.unwrap()
}

#[tokio::test]
async fn a_call_is_unavailable_while_the_node_loads_and_an_unknown_method_is_unimplemented() {
    let port = Port::starting(128 * MIB, HOUR).await;
    let client = port.connect().await;
    let refused = client.call("/echo").await;
    assert_eq!((refused.status(), refused.headers()["grpc-status"].as_bytes()), (StatusCode::OK, &b"14"[..]));
    assert!(refused.headers()["grpc-message"].as_bytes().starts_with(b"not ready: "));
    port.site.attach(Router::new(), |_| ());
    assert_eq!(client.call("/echo").await.headers()["grpc-status"], "12");
}

#[tokio::test]
async fn draining_interrupts_streams_in_both_directions_and_answers_a_complete_call() {
    let finish = Arc::new(Notify::new());
    let finished = finish.clone();
    let slow = async move |_: String| (GRPC, finished.notified().await, "done");
    let port = Port::serving(Router::new().route("/slow", post(slow))).await;
    let client = port.connect().await;
    let call = client.send("/slow", "text".into());
    let upload = client.send("/echo", endless());
    let watch = client.call("/watch").await;
    port.stop.cancel();
    assert_eq!(trailers(watch).await["grpc-status"], "14");
    assert_eq!(upload.await.unwrap().headers()["grpc-status"], "14");
    assert!(client.send("/echo", Body::empty()).await.is_err(), "GOAWAY has arrived");
    finish.notify_one();
    assert_eq!(text(call.await.unwrap()).await, "done");
    port.served.await.unwrap();
}

#[tokio::test]
async fn a_refusal_that_closes_the_connection_also_ends_its_streams() {
    let removed = async || (StatusCode::SERVICE_UNAVAILABLE, [(header::CONNECTION, "close")], "removed\n");
    let port = Port::serving(Router::new().route("/removed", post(removed))).await;
    let client = port.connect().await;
    let watch = client.call("/watch").await;
    assert_eq!(client.call("/removed").await.headers()["grpc-message"], "removed");
    assert_eq!(trailers(watch).await["grpc-status"], "14");
    client.1.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_quiet_stream_outlasts_strangers_and_the_idle_timeout() {
    let port = Port::serving(Router::new()).await;
    let watcher = port.connect().await;
    let _watch = watcher.call("/watch").await;
    assert_eq!(text(watcher.call("/echo").await).await, "text");
    let mut strangers = Vec::new();
    for start in ["", "PR", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"].repeat(4) {
        let mut stranger = TcpStream::connect(port.address).await.unwrap();
        stranger.write_all(start.as_bytes()).await.unwrap();
        strangers.push(stranger);
    }
    let idle = port.connect().await;
    assert_eq!(text(idle.call("/echo").await).await, "text");
    pause();
    sleep(Duration::from_mins(10)).await;
    resume();
    idle.1.await.unwrap().unwrap();
    assert_eq!(text(watcher.call("/echo").await).await, "text");
}

#[tokio::test]
async fn a_connection_has_thousands_of_streams_and_survives_their_cancellation_and_large_headers() {
    let port = Port::serving(Router::new()).await;
    let client = port.connect().await;
    client.call("/echo").await;
    drop(join_all((0..3_000).map(|_| client.call("/watch"))).await);
    for (bytes, status) in
        [(32 << 10, StatusCode::OK), (70 << 10, StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE)]
    {
        let request = Request::post("http://localhost/echo").header("token", "a".repeat(bytes));
        let response = client.0.clone().send_request(request.body(Body::empty()).unwrap()).await;
        assert_eq!(response.unwrap().status(), status);
    }
    assert_eq!(text(client.call("/echo").await).await, "text");
}
