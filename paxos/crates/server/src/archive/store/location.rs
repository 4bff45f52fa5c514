//! The address of an object or a directory, and the time limit of requests for it.

use std::{error::Error as _, fmt, iter, path::PathBuf, sync::Arc, time::Duration};

use object_store::{ObjectStore, path::Path};

use crate::archive::{Error, error::Result, runtime::Pending};

const TIMEOUT: Duration = Duration::from_secs(20);
/// An upload gets another second for this many bytes.
const MIN_BYTES_PER_SECOND: u64 = 100_000;
/// A proxy's error may be a whole web page.
const MAX_ERROR_CHARACTERS: usize = 600;

#[derive(Clone)]
pub(super) struct Location {
    pub(super) client: Arc<dyn ObjectStore>,
    pub(super) path: Path,
    pub(super) url: String,
}

impl Location {
    /// The same location if `name` is empty.
    pub(super) fn join(&self, name: &str) -> Self {
        let path = self.path.parts().chain(Path::from(name).parts()).collect();
        let url = if name.is_empty() { self.url.clone() } else { format!("{}/{name}", self.url) };
        Self { client: Arc::clone(&self.client), path, url }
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
        let (url, limit) =
            (self.url.clone(), TIMEOUT + Duration::from_secs(bytes as u64 / MIN_BYTES_PER_SECOND));
        Pending::task(async move {
            match tokio::time::timeout(limit, request).await {
                Ok(Ok(value)) => Ok(value),
                Ok(Err(error)) => Err(convert(url, &error)),
                Err(_) => Err(Error::Store(url, format!("no answer within {limit:?}"))),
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
}

fn convert(url: String, error: &object_store::Error) -> Error {
    let mut text = error.to_string();
    if text.contains("NoSuchBucket") {
        return Error::Store(url, "the bucket does not exist".into());
    }
    if matches!(error, object_store::Error::NotFound { .. }) {
        return Error::Missing(url);
    }
    let cause = iter::successors(error.source(), |error| (*error).source()).last().map(ToString::to_string);
    if let Some(cause) = cause.filter(|cause| !text.contains(cause)) {
        text = format!("{text}: {cause}");
    }
    // After its message, S3 may repeat the request with its session token.
    let words = text.split_inclusive("</Message>").take(1).flat_map(str::split_whitespace);
    Error::Store(url, words.collect::<Vec<_>>().join(" ").chars().take(MAX_ERROR_CHARACTERS).collect())
}

/// Omits the client, which holds the credentials.
impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url)
    }
}
