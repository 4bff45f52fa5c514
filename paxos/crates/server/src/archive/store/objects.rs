//! Lists, reads, writes and deletes objects.

use std::{
    fs::{self, DirBuilder, Permissions},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _},
    path::Path,
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::{ObjectMeta, ObjectStoreExt as _, aws::AmazonS3ConfigKey};

use super::{
    connect::connect,
    container::{Decoder, Encoder, MAGIC, NOT_ENCRYPTED},
    keys::Key,
    location::Location,
    transfer::{Upload, download},
};
use crate::{
    archive::{ArchiveAccess, Error, error::Result, object::Listed},
    platform::Platform,
};

/// The number of objects that S3 lists or deletes per request.
const PAGE: usize = 1_000;
/// All backups are encoded under this name, so that they can be renamed.
const BACKUP: &str = "backup";
/// The longest outage that a restore waits for.
const MAX_OUTAGE: Duration = Duration::from_mins(15);
/// The objects that are deleted with one time limit if each takes a request.
const SINGLE_DELETES: usize = 100;

/// The objects under a URL. Their names are relative to it, so an archive can be moved.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    root: Location,
    keys: Arc<[Key]>,
}

pub(crate) type Reader = Decoder<Box<dyn Read + Send>>;

impl Store {
    /// Makes no request.
    pub(crate) fn open(url: &str, access: &ArchiveAccess) -> Result<Self> {
        let keys = access.key_file.as_deref().map(Key::read_all).transpose().map_err(Error::Config)?;
        Ok(Self { root: connect(url, access).map_err(Error::Config)?, keys: keys.unwrap_or_default().into() })
    }

    /// Makes reads wait through an outage or throttling, which they log.
    pub(crate) fn retrying(mut self) -> Self {
        self.root.retry_for = MAX_OUTAGE;
        self
    }

    /// Lets `platform` fail requests.
    pub(crate) fn on(mut self, platform: Arc<dyn Platform>) -> Self {
        self.root.platform = Some(platform);
        self
    }

    /// The URL of an object, or of the store if `name` is empty.
    pub(crate) fn url(&self, name: &str) -> String {
        self.root.join(name).url
    }

    pub(crate) fn without_keys(&self) -> Self {
        Self { root: self.root.clone(), keys: Arc::default() }
    }

    /// The names of the top-level directories.
    pub(crate) fn directories(&self) -> Result<Vec<String>> {
        let list = || self.root.call(async |root| root.client.list_with_delimiter(Some(&root.path)).await);
        let listed = self.root.read(list)?;
        Ok(listed.common_prefixes.iter().filter_map(|path| Some(path.filename()?.to_owned())).collect())
    }

    /// The objects in `directory` whose names sort after `after`, in any order.
    pub(crate) fn list<T>(
        &self,
        directory: &str,
        after: &str,
        parse: impl Fn(Listed<'_>) -> Option<T>,
    ) -> Result<Vec<T>> {
        let directory = self.root.join(directory);
        let mut all = Vec::new();
        let mut after = directory.join(after).path;
        let mut listing = None;
        loop {
            // Only S3 is retried, and it lists in order, so a new listing can start after the last page.
            let (page, rest): (Vec<ObjectMeta>, _) = directory.read(|| {
                let listing = listing.take();
                let after = after.clone();
                directory.call(async move |it| {
                    let mut rest =
                        listing.unwrap_or_else(|| it.client.list_with_offset(Some(&it.path), &after));
                    Ok((rest.by_ref().take(PAGE).try_collect().await?, rest))
                })
            })?;
            all.extend(
                page.iter().filter_map(|it| parse(Listed { name: it.location.filename()?, bytes: it.size })),
            );
            let Some(last) = page.get(PAGE - 1) else { return Ok(all) };
            after = last.location.clone();
            listing = Some(rest);
        }
    }

    /// When an object was written, by the store's clock.
    pub(crate) fn modified(&self, name: &str) -> Result<u64> {
        let at = self.root.join(name);
        let object = at.read(|| at.call(async |it| it.client.head(&it.path).await))?;
        Ok(object.last_modified.timestamp_millis().try_into().unwrap_or_default())
    }

    /// Begins a download, and abandons it. A listing also shows objects that are in cold storage.
    pub(crate) fn probe(&self, name: &str) -> Result<()> {
        download(self.root.join(name)).map(drop)
    }

    pub(crate) fn read(&self, name: &str) -> Result<Reader> {
        Decoder::new(download(self.root.join(name))?, self.url(name), name, &self.keys)
    }

    pub(crate) fn create(&self, name: &str) -> Result<Writer> {
        Writer::new(self.root.join(name), |upload| Sink::encoded(upload, name, self.keys.first()))
    }

    /// Reads the object that the store's own URL names.
    pub(crate) fn read_backup(&self) -> Result<Box<dyn Read + Send>> {
        let url = self.url("");
        if self.root.path.as_ref().is_empty() {
            return Err(Error::Missing(url));
        }
        let mut rest = download(self.root.clone())?;
        let mut start = Vec::new();
        (&mut rest)
            .take(MAGIC.len() as u64)
            .read_to_end(&mut start)
            .map_err(|error| Error::reading(&url, error))?;
        let whole = io::Cursor::new(start.clone()).chain(rest);
        match &*start {
            // Some stores represent a directory as an empty object.
            [] => Err(Error::Missing(url)),
            start if start == MAGIC => Ok(Box::new(Decoder::new(whole, url, BACKUP, &self.keys)?)),
            _ if self.keys.is_empty() => Ok(Box::new(whole)),
            _ => Err(Error::Key(url, NOT_ENCRYPTED)),
        }
    }

    /// Without a key, the object is an ordinary backup file, which has its own checksums.
    pub(crate) fn create_backup(&self, name: &str) -> Result<Writer> {
        Writer::new(self.root.join(name), |upload| match self.keys.first() {
            None => Ok(Sink::Plain(Box::new(upload))),
            key => Sink::encoded(upload, BACKUP, key),
        })
    }

    /// An object that is already gone is not an error.
    pub(crate) fn delete(&self, names: &[String]) -> Result<()> {
        let in_bulk = names.chunks(PAGE).try_for_each(|names| delete(&self.root, names));
        let (Err(Error::Store(..)), Some(s3)) = (&in_bulk, &self.root.s3) else { return in_bulk };
        // Google Cloud Storage, for one, has no bulk deletion.
        let Ok(client) = (**s3).clone().with_config(AmazonS3ConfigKey::DisableBulkDelete, "true").build()
        else {
            return in_bulk;
        };
        let root = Location { client: Arc::new(client), ..self.root.clone() };
        names.chunks(SINGLE_DELETES).try_for_each(|names| delete(&root, names))
    }
}

fn delete(root: &Location, names: &[String]) -> Result<()> {
    let paths: Vec<_> = names.iter().map(|name| Ok(root.join(name).path)).collect();
    root.call(async move |root| {
        let results: Vec<_> = root.client.delete_stream(stream::iter(paths).boxed()).collect().await;
        let mut errors = results.into_iter().filter_map(Result::err);
        errors.find(|error| !matches!(error, object_store::Error::NotFound { .. })).map_or(Ok(()), Err)
    })
}

/// An object that appears only on [`finish`](Self::finish).
pub(crate) struct Writer {
    to: Location,
    sink: Sink,
    /// A snapshot source may ignore an error, but the object then lacks a part.
    failure: Option<Error>,
}

enum Sink {
    Plain(Box<Upload>),
    Encoded(Box<Encoder<Upload>>),
}

impl Sink {
    fn encoded(upload: Upload, name: &str, key: Option<&Key>) -> io::Result<Self> {
        Ok(Self::Encoded(Box::new(Encoder::new(upload, name, key)?)))
    }
}

fn failed(to: &Location, error: io::Error) -> Error {
    error.downcast().unwrap_or_else(|error| Error::Store(to.url.clone(), error.to_string()))
}

impl Writer {
    fn new(to: Location, sink: impl FnOnce(Upload) -> io::Result<Sink>) -> Result<Self> {
        if let Some(directory) = to.file().as_deref().and_then(Path::parent) {
            create_private(directory).map_err(|error| failed(&to, error))?;
        }
        let sink = sink(Upload::new(to.clone())).map_err(|error| failed(&to, error))?;
        Ok(Self { to, sink, failure: None })
    }

    /// Returns the object's size.
    pub(crate) fn finish(self) -> Result<u64> {
        self.failure.map_or(Ok(()), Err)?;
        let bytes = match self.sink {
            Sink::Plain(upload) => upload.finish(),
            Sink::Encoded(encoder) => encoder.finish().map_err(|error| failed(&self.to, error))?.finish(),
        }?;
        if let Some(file) = self.to.file() {
            // Some network file systems have no permissions.
            let _ = fs::set_permissions(file, Permissions::from_mode(0o600));
        }
        Ok(bytes)
    }
}

/// Durably creates the missing directories of a path, for their owner only.
fn create_private(directory: &Path) -> io::Result<()> {
    let Some(parent) = directory.parent().filter(|_| !directory.is_dir()) else { return Ok(()) };
    create_private(parent)?;
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    paxos::internal::directory::sync(parent)
}

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = match &mut self.sink {
            Sink::Plain(upload) => upload.write(bytes),
            Sink::Encoded(encoder) => encoder.write(bytes),
        };
        written.map_err(|error| self.failure.insert(failed(&self.to, error)).clone().into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
