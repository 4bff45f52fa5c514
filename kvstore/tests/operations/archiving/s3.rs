//! An S3 server with one bucket in memory, which counts requests and can fail or hang.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    net::TcpListener,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use axum::{
    Router,
    extract::{DefaultBodyLimit, Query, State},
    http::{HeaderMap, Method, StatusCode, Uri},
    response::{IntoResponse as _, Response},
};
use bytes::Bytes;
use tempfile::NamedTempFile;
use tokio::runtime::{Builder, Runtime};

pub(super) const URL: &str = "s3://bucket/prefix";
pub(super) const SECRET: &str = "test-secret";

type Parameters = BTreeMap<String, String>;

#[derive(Default)]
pub(super) struct Bucket {
    pub(super) objects: BTreeMap<String, Bytes>,
    parts: BTreeMap<String, BTreeMap<u32, Bytes>>,
    pub(super) requests: usize,
    /// The objects that were replaced with other content.
    pub(super) overwritten: Vec<String>,
    pub(super) fails: bool,
    pub(super) hangs: bool,
}

pub(super) struct S3 {
    bucket: Arc<Mutex<Bucket>>,
    endpoint: String,
    secret: NamedTempFile,
    _runtime: Runtime,
}

impl S3 {
    pub(super) fn start() -> Self {
        let (bucket, listener) = (Arc::default(), TcpListener::bind("127.0.0.1:0").unwrap());
        let (endpoint, secret) =
            (format!("http://{}", listener.local_addr().unwrap()), NamedTempFile::new().unwrap());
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
    if bucket.fails || !headers["authorization"].to_str().unwrap().contains("Credential=test-id/") {
        return StatusCode::FORBIDDEN.into_response();
    }
    let key = uri.path().trim_start_matches("/bucket").trim_start_matches('/');
    let headers = [("etag", "tag"), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")];
    bucket
        .execute(&method, key, &query, body)
        .map(|body| (headers, body))
        .ok_or(StatusCode::NOT_FOUND)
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
        let (prefix, mut directories, mut items) = (&query["prefix"], BTreeSet::new(), String::new());
        for (key, content) in self.objects.iter().filter(|(key, _)| Some(*key) > query.get("start-after")) {
            let Some(rest) = key.strip_prefix(prefix) else { continue };
            let (size, time) = (content.len(), "<LastModified>2026-01-01T00:00:00Z</LastModified>");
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
