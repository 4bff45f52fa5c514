//! Blocking uploads and downloads of any size, in bounded memory.

use std::{
    collections::VecDeque,
    io::{self, Read, Write},
    mem,
    sync::Arc,
};

use bytes::{Buf as _, Bytes};
use futures_util::{TryStreamExt as _, stream::BoxStream};
use object_store::{
    GetOptions, GetRange, GetResultPayload, MultipartUpload, ObjectMeta, ObjectStoreExt as _, PutPayloadMut,
};
use tokio::sync::Mutex;

use super::{connect::is_at, location::Location};
use crate::archive::{error::Result, runtime::Pending};

/// More than a full segment, which therefore takes one request.
const PART_BYTES: usize = 10 << 20;
/// S3 allows 10,000 parts, so their size doubles after this many.
const PARTS_PER_SIZE: usize = 2_000;
/// Cloudflare R2 requires equal parts. These allow 312 GiB.
const R2_PART_BYTES: usize = 32 << 20;
const MAX_PARTS_IN_FLIGHT: usize = 2;

type Multipart = Arc<Mutex<Box<dyn MultipartUpload>>>;

/// An object that appears only on [`finish`](Self::finish).
pub(super) struct Upload {
    to: Location,
    buffer: PutPayloadMut,
    multipart: Option<Multipart>,
    in_flight: VecDeque<Pending<Result<()>>>,
    has_equal_parts: bool,
    parts: usize,
    bytes: u64,
}

fn new_buffer() -> PutPayloadMut {
    PutPayloadMut::new().with_block_size(256 << 10)
}

impl Upload {
    pub(super) fn new(to: Location) -> Self {
        let has_equal_parts = to.s3.as_ref().is_some_and(|s3| is_at(s3, ".r2.cloudflarestorage.com"));
        Self {
            to,
            buffer: new_buffer(),
            multipart: None,
            in_flight: VecDeque::new(),
            has_equal_parts,
            parts: 0,
            bytes: 0,
        }
    }

    /// The size of the part that is being filled.
    fn part_bytes(&self) -> usize {
        if self.has_equal_parts { R2_PART_BYTES } else { PART_BYTES << (self.parts / PARTS_PER_SIZE).min(5) }
    }

    fn send_part(&mut self) -> Result<()> {
        let multipart = match self.multipart.take() {
            Some(multipart) => multipart,
            None => Arc::new(Mutex::new(self.to.call(async |to| to.client.put_multipart(&to.path).await)?)),
        };
        self.multipart = Some(Arc::clone(&multipart));
        if self.in_flight.len() >= MAX_PARTS_IN_FLIGHT {
            self.in_flight.pop_front().map(Pending::wait).transpose()?;
        }
        let part = mem::replace(&mut self.buffer, new_buffer()).freeze();
        let bytes = part.content_length();
        // Parts are numbered in the order of these calls.
        let request = self.to.call(async move |_| Ok(multipart.lock().await.put_part(part)))?;
        self.in_flight.push_back(self.to.start(bytes, request));
        self.parts += 1;
        Ok(())
    }

    /// Returns the object's size.
    pub(super) fn finish(mut self) -> Result<u64> {
        if let Some(multipart) = self.multipart.clone() {
            self.send_part()?;
            self.in_flight.drain(..).try_for_each(Pending::wait)?;
            // The store may take minutes to assemble or sync a large object.
            let effort = (self.bytes / 100) as usize;
            self.to.start(effort, async move { multipart.lock().await.complete().await }).wait()?;
            self.multipart = None;
        } else {
            let to = self.to.clone();
            let content = mem::take(&mut self.buffer).freeze();
            self.to
                .start(content.content_length(), async move { to.client.put(&to.path, content).await })
                .wait()?;
        }
        Ok(self.bytes)
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.content_length() == self.part_bytes() && !bytes.is_empty() {
            self.send_part()?;
        }
        let count = bytes.len().min(self.part_bytes() - self.buffer.content_length());
        self.buffer.extend_from_slice(&bytes[..count]);
        self.bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(multipart) = self.multipart.take() {
            // If this fails too, the parts remain, but are not listed.
            let _ = self.to.call(async move |_| multipart.lock().await.abort().await);
        }
    }
}

pub(super) fn download(from: Location) -> Result<Box<dyn Read + Send>> {
    let found = from.read(|| from.call(async |from| from.client.get(&from.path).await))?;
    Ok(match found.payload {
        GetResultPayload::File(file, _) => Box::new(file),
        GetResultPayload::Stream(stream) => {
            let chunk = Bytes::new();
            let stream = Some(stream);
            let object = found.meta;
            Box::new(Download { from, object, stream, chunk, received: 0 })
        }
    })
}

struct Download {
    from: Location,
    object: ObjectMeta,
    /// `None` after a failure.
    stream: Option<BoxStream<'static, object_store::Result<Bytes>>>,
    chunk: Bytes,
    received: u64,
}

impl Download {
    /// After a failure, requests the rest of the same object.
    fn next_chunk(&mut self) -> Result<Bytes> {
        let stream = self.stream.take();
        let range = Some(GetRange::Offset(self.received));
        let rest = stream.ok_or_else(|| GetOptions {
            range,
            if_match: self.object.e_tag.clone(),
            ..GetOptions::default()
        });
        let (chunk, stream) = self.from.call(async move |from| {
            let mut stream = match rest {
                Ok(stream) => stream,
                Err(options) => from.client.get_opts(&from.path, options).await?.into_stream(),
            };
            // The object is not at fault, and must not pass for truncated.
            let cut = || object_store::Error::Generic {
                store: "HTTP",
                source: "the download has ended early".into(),
            };
            Ok((stream.try_next().await?.ok_or_else(cut)?, stream))
        })?;
        self.stream = Some(stream);
        Ok(chunk)
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() && self.received < self.object.size {
            let chunk = self.from.clone().read(|| self.next_chunk())?;
            self.received += chunk.len() as u64;
            self.chunk = chunk;
        }
        (&mut self.chunk).reader().read(buffer)
    }
}
