//! Flow control, and the parts of HTTP/2 that a handler sees.

use super::*;

/// Its handlers read nothing until the token is cancelled.
async fn pausing() -> (Port, CancellationToken) {
    let resume = CancellationToken::new();
    let resumed = resume.clone();
    let count = async move |body: Body| {
        resumed.cancelled().await;
        length(body).await.unwrap().to_string()
    };
    (Port::serving(Router::new().route("/count", post(count))).await, resume)
}

#[tokio::test]
async fn many_small_messages_wait_for_their_handler() {
    let (port, resume) = pausing().await;
    let client = port.connect().await;
    let messages = futures_util::stream::repeat(Ok::<_, Infallible>(message(10))).take(20_000);
    let upload = client.send("/count", Body::from_stream(messages));
    until(|| port.budget.held() >= 300_000).await;
    resume.cancel();
    assert_eq!(text(upload.await.unwrap()).await, "300000");
}

#[tokio::test]
async fn handlers_that_pause_hold_one_window_each_and_stall_no_other_call() {
    let (port, resume) = pausing().await;
    let client = port.connect().await;
    let uploads: Vec<_> = (0..5).map(|_| client.send("/count", message(6 * MIB).into())).collect();
    until(|| port.budget.held() >= 20 * MIB).await;
    assert_eq!(text(client.call("/echo").await).await, "text");
    assert!(port.budget.held() < 21 * MIB);
    resume.cancel();
    for upload in uploads {
        assert_eq!(text(upload.await.unwrap()).await, (6 * MIB + 5).to_string());
    }
}

#[tokio::test]
async fn a_handler_may_read_its_request_after_its_response_and_sees_a_cancellation() {
    let (lengths, mut read) = mpsc::unbounded_channel();
    let later = async move |body: Body| {
        tokio::spawn(async move { lengths.send(length(body).await.ok()) });
        "accepted"
    };
    let port = Port::serving(Router::new().route("/later", post(later))).await;
    let client = port.connect().await;
    let (rest, body) = open_body("one".into());
    assert_eq!(text(client.send("/later", body).await.unwrap()).await, "accepted");
    rest.send("two".into()).unwrap();
    drop(rest);
    assert_eq!(read.recv().await, Some(Some(6)));

    let (_rest, body) = open_body("one".into());
    client.send("/later", body).await.unwrap();
    client.1.abort();
    drop(client);
    port.served.abort();
    assert_eq!(read.recv().await, Some(None));
}

#[tokio::test]
async fn a_plain_response_has_a_length_and_a_date_and_no_header_of_http1() {
    let page = async || ([("keep-alive", "timeout=5"), ("upgrade", "other")], "page");
    let port = Port::serving(Router::new().route("/page", axum::routing::get(page))).await;
    let mut client = port.connect().await;
    for (method, expected) in [("GET", "page"), ("HEAD", "")] {
        let request = Request::builder().method(method).uri("http://localhost/page").body(Body::empty());
        let response = client.0.send_request(request.unwrap()).await.unwrap();
        assert_eq!(response.headers()[header::CONTENT_LENGTH], "4");
        assert!(response.headers().contains_key(header::DATE));
        assert_eq!(text(response).await, expected);
    }
}
