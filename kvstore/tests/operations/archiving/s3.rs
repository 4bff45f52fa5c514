//! An S3 server with one bucket in memory, which counts requests and can fail or hang.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    fmt::Write as _,
    net::TcpListener,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use axum::{
    Router,
    body::Body,
    extract::{DefaultBodyLimit, Query, State},
    http::{HeaderMap, Method, StatusCode, Uri},
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tempfile::NamedTempFile;
use tokio::runtime::{Builder, Runtime};

pub(super) const URL: &str = "s3://bucket/prefix";
pub(super) const SECRET: &str = "test-secret";

type Parameters = BTreeMap<String, String>;

type Refusal = dyn FnMut(&str, &str) -> Option<(u16, &'static str)> + Send;

#[derive(Default)]
pub(super) struct Bucket {
    pub(super) objects: BTreeMap<String, Bytes>,
    parts: BTreeMap<String, BTreeMap<u32, Bytes>>,
    pub(super) requests: usize,
    /// The objects that were replaced with other content.
    pub(super) overwritten: Vec<String>,
    pub(super) fails: bool,
    pub(super) hangs: bool,
    /// Replaces answers with a status and an error code. It gets the method, and the key or the listed prefix.
    pub(super) refusal: Option<Box<Refusal>>,
    /// Every download ends after this many bytes.
    pub(super) cuts_after: Option<usize>,
    /// The access key ID, if it is not the usual one.
    pub(super) key_id: Option<&'static str>,
}

pub(super) struct S3 {
    bucket: Arc<Mutex<Bucket>>,
    endpoint: String,
    pub(super) secret: NamedTempFile,
    _runtime: Runtime,
}

impl S3 {
    pub(super) fn start() -> Self {
        let bucket = Arc::default();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let secret = NamedTempFile::new().unwrap();
        std::fs::write(&secret, SECRET).unwrap();
        listener.set_nonblocking(true).unwrap();
        let routes =
            Router::new().fallback(answer).layer(DefaultBodyLimit::disable()).with_state(Arc::clone(&bucket));
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        runtime
            .spawn(async { axum::serve(tokio::net::TcpListener::from_std(listener).unwrap(), routes).await });
        Self { bucket, endpoint, secret, _runtime: runtime }
    }

    /// `words`, followed by the flags for this server's endpoint and static credentials.
    pub(super) fn with<'a>(&'a self, words: &[&'a str]) -> Vec<&'a str> {
        let secret = ["--archive-secret-key-file", self.secret.path().to_str().unwrap()];
        [words, &["--archive-endpoint", &self.endpoint, "--archive-access-key-id", "test-id"], &secret]
            .concat()
    }

    pub(super) fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.bucket.lock().unwrap()
    }
}

async fn answer(
    State(bucket): State<Arc<Mutex<Bucket>>>,
    (method, uri, headers): (Method, Uri, HeaderMap),
    Query(query): Query<Parameters>,
    body: Bytes,
) -> Response {
    while bucket.lock().unwrap().hangs {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let mut bucket = bucket.lock().unwrap();
    bucket.requests += 1;
    let credential = format!("Credential={}/", bucket.key_id.unwrap_or("test-id"));
    if bucket.fails || !headers["authorization"].to_str().unwrap().contains(&credential) {
        return StatusCode::FORBIDDEN.into_response();
    }
    let key = uri.path().trim_start_matches("/bucket").trim_start_matches('/');
    let refused =
        bucket.refusal.as_mut().and_then(|it| it(method.as_str(), query.get("prefix").map_or(key, |it| it)));
    // Like Google Cloud Storage.
    if let Some((status, code)) = refused.or(query.contains_key("delete").then_some((400, "NotImplemented")))
    {
        return (StatusCode::from_u16(status).unwrap(), format!("<Error><Code>{code}</Code></Error>"))
            .into_response();
    }
    let Some(body) = bucket.execute(&method, key, &query, body) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let position = bucket.objects.keys().position(|name| name == key).unwrap_or_default();
    let modified = format!("Thu, 01 Jan 2026 {:02}:{:02}:00 GMT", position / 60 % 24, position % 60);
    let common = [("etag", "tag".into()), ("last-modified", modified)];
    let Some(limit) = bucket.cuts_after.filter(|_| method == Method::GET && !key.is_empty()) else {
        return (common, body).into_response();
    };
    let start = headers
        .get("range")
        .map_or(0, |it| it.to_str().unwrap()[6..].split('-').next().unwrap().parse().unwrap());
    let length = (body.len() - start).to_string();
    let range = format!("bytes {start}-{}/{}", body.len() - 1, body.len());
    let status = if headers.contains_key("range") { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
    let part = stream::iter([Ok::<_, Infallible>(body.slice(start..body.len().min(start + limit)))]);
    let flushed = stream::once(tokio::time::sleep(Duration::from_millis(5))).map(|()| Ok(Bytes::new()));
    (
        status,
        common,
        [("content-length", length), ("content-range", range)],
        Body::from_stream(part.chain(flushed)),
    )
        .into_response()
}

impl Bucket {
    fn execute(&mut self, method: &Method, key: &str, query: &Parameters, body: Bytes) -> Option<Bytes> {
        match (method.as_str(), query.contains_key("uploadId")) {
            ("GET", _) if key.is_empty() => return Some(self.list(query).into()),
            ("GET" | "HEAD", _) => return self.objects.get(key).cloned(),
            ("PUT", false) => self.put(key, body),
            ("POST", false) => _ = self.parts.insert(key.into(), BTreeMap::new()),
            ("PUT", true) => _ = self.parts.get_mut(key)?.insert(query["partNumber"].parse().ok()?, body),
            ("POST", true) => {
                let parts: Vec<_> = self.parts.remove(key)?.into_values().collect();
                self.put(key, parts.concat().into());
            }
            ("DELETE", false) => _ = self.objects.remove(key),
            _ => return None,
        }
        Some("<Result><UploadId>1</UploadId><ETag>tag</ETag></Result>".into())
    }

    fn put(&mut self, key: &str, content: Bytes) {
        if self.objects.insert(key.into(), content.clone()).is_some_and(|old| old != content) {
            self.overwritten.push(key.into());
        }
    }

    fn list(&self, query: &Parameters) -> String {
        let prefix = &query["prefix"];
        let mut directories = BTreeSet::new();
        let mut items = String::new();
        for (key, content) in self.objects.iter().filter(|(key, _)| Some(*key) > query.get("start-after")) {
            let Some(rest) = key.strip_prefix(prefix) else { continue };
            let size = content.len();
            let time = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
            match rest.split_once('/').filter(|_| query.contains_key("delimiter")) {
                Some((name, _)) if !directories.insert(name) => Ok(()),
                Some((name, _)) => {
                    write!(items, "<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>")
                }
                None => write!(items, "<Contents><Key>{key}</Key><Size>{size}</Size>{time}</Contents>"),
            }
            .unwrap();
        }
        format!("<ListBucketResult>{items}</ListBucketResult>")
    }
}
