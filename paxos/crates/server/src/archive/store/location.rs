//! The address of an object or a directory, and the time limits and retries of requests for it.

use std::{
    error::Error as _,
    fmt, iter,
    path::PathBuf,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use object_store::{ObjectStore, aws::AmazonS3Builder, path::Path};

use crate::{
    archive::{Error, error::Result, runtime::Pending},
    platform::Platform,
};

const TIMEOUT: Duration = Duration::from_secs(20);
/// An upload gets another second for this many bytes.
const MIN_BYTES_PER_SECOND: u64 = 100_000;
/// A proxy's error may be a whole web page.
const MAX_ERROR_CHARACTERS: usize = 600;
const MIN_RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(8);

#[derive(Clone)]
pub(super) struct Location {
    pub(super) client: Arc<dyn ObjectStore>,
    pub(super) path: Path,
    pub(super) url: String,
    /// What `client` was built from, unless it is a directory.
    pub(super) s3: Option<Arc<AmazonS3Builder>>,
    /// How long a read is [repeated](Self::read) while the store is unavailable.
    pub(super) retry_for: Duration,
    pub(super) platform: Option<Arc<dyn Platform>>,
}

impl Location {
    /// The same location if `name` is empty.
    pub(super) fn join(&self, name: &str) -> Self {
        let path = self.path.parts().chain(Path::from(name).parts()).collect();
        let url = if name.is_empty() { self.url.clone() } else { format!("{}/{name}", self.url) };
        Self { path, url, ..self.clone() }
    }

    pub(super) fn file(&self) -> Option<PathBuf> {
        self.url.starts_with("file:").then(|| format!("/{}", self.path).into())
    }

    /// Starts a request that sends `bytes`.
    pub(super) fn start<T: Send + 'static>(
        &self,
        bytes: usize,
        request: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> Pending<Result<T>> {
        let url = self.url.clone();
        let limit = TIMEOUT + Duration::from_secs(bytes as u64 / MIN_BYTES_PER_SECOND);
        let admitted = self.platform.as_ref().map_or(Ok(()), |platform| platform.admit_store_request());
        Pending::task(async move {
            admitted.map_err(|error| Error::Store(url.clone(), error.to_string()))?;
            match tokio::time::timeout(limit, request).await {
                Ok(Ok(value)) => Ok(value),
                Ok(Err(error)) => Err(convert(url, &error)),
                Err(_) => Err(Error::Unavailable(url, format!("no answer within {limit:?}"))),
            }
        })
    }

    /// Makes a small request, and blocks.
    pub(super) fn call<T: Send + 'static, F>(&self, request: impl FnOnce(Self) -> F) -> Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        self.start(0, request(self.clone())).wait()
    }

    /// Repeats `attempt` while the store is unavailable, for up to `retry_for`.
    pub(super) fn read<T>(&self, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
        let began = Instant::now();
        let mut delay = MIN_RETRY_DELAY;
        loop {
            let result = attempt();
            let left = self.retry_for.saturating_sub(began.elapsed());
            match result {
                Err(error @ Error::Unavailable(..)) if !left.is_zero() => {
                    tracing::warn!("{error}; retrying for another {} s", left.as_secs());
                }
                result => return result,
            }
            thread::sleep(delay.mul_f64(1.0 + fastrand::f64()));
            delay = MAX_RETRY_DELAY.min(delay * 2);
        }
    }
}

fn convert(url: String, error: &object_store::Error) -> Error {
    let mut text = error.to_string();
    if text.contains("NoSuchBucket") {
        return Error::Store(url, "the bucket does not exist".into());
    }
    if matches!(error, object_store::Error::NotFound { .. }) {
        return Error::Missing(url);
    }
    if text.contains("InvalidObjectState") {
        return Error::Cold(url);
    }
    let cause = iter::successors(error.source(), |error| (*error).source()).last().map(ToString::to_string);
    if let Some(cause) = cause.filter(|cause| !text.contains(cause)) {
        text = format!("{text}: {cause}");
    }
    // After its message, S3 may repeat the request with its session token.
    let words = text.split_inclusive("</Message>").take(1).flat_map(str::split_whitespace);
    let mut text: String = words.collect::<Vec<_>>().join(" ").chars().take(MAX_ERROR_CHARACTERS).collect();
    if text.contains("Content-MD5") {
        text += "; for a bucket with Object Lock, set AWS_CHECKSUM_ALGORITHM=sha256";
    }
    if text.contains("region") {
        text += "; set AWS_REGION to the bucket's region";
    }
    if url.starts_with("s3:") && is_transient(&text) {
        Error::Unavailable(url, text)
    } else {
        Error::Store(url, text)
    }
}

/// Whether the same request may succeed later. `object_store` reveals most causes only in its message.
fn is_transient(error: &str) -> bool {
    match error.split_once("status code: ").and_then(|(_, rest)| rest.get(..3)?.parse::<u16>().ok()) {
        Some(status) => matches!(status, 408 | 429 | 500 | 502..=504 | 507..),
        // The connection has failed. A redirect, a malformed reply or a rejected certificate would only recur.
        None => {
            error.contains("HTTP error")
                && !["certificate", "builder error", "redirect"].iter().any(|it| error.contains(it))
        }
    }
}

/// Omits the client, which holds the credentials.
impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}
