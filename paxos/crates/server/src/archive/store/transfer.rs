//! Blocking uploads and downloads of any size, in bounded memory.

use std::{
    collections::VecDeque,
    io::{self, Read, Write},
    mem,
    sync::Arc,
};

use bytes::{Buf as _, Bytes};
use futures_util::{TryStreamExt as _, stream::BoxStream};
use object_store::{GetResultPayload, MultipartUpload, ObjectStoreExt as _, PutPayloadMut};
use tokio::sync::Mutex;

use super::location::Location;
use crate::archive::{error::Result, runtime::Pending};

/// More than a full segment, which therefore takes one request.
const PART_BYTES: usize = 10 << 20;
/// S3 allows 10,000 parts, so their size doubles after this many.
const PARTS_PER_SIZE: usize = 2_000;
const MAX_PARTS_IN_FLIGHT: usize = 2;

type Multipart = Arc<Mutex<Box<dyn MultipartUpload>>>;

/// An object that appears only on [`finish`](Self::finish).
pub(super) struct Upload {
    to: Location,
    buffer: PutPayloadMut,
    multipart: Option<Multipart>,
    in_flight: VecDeque<Pending<Result<()>>>,
    parts: usize,
    bytes: u64,
}

fn new_buffer() -> PutPayloadMut {
    PutPayloadMut::new().with_block_size(256 << 10)
}

impl Upload {
    pub(super) fn new(to: Location) -> Self {
        Self { to, buffer: new_buffer(), multipart: None, in_flight: VecDeque::new(), parts: 0, bytes: 0 }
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
            let (to, content) = (self.to.clone(), mem::take(&mut self.buffer).freeze());
            self.to
                .start(content.content_length(), async move { to.client.put(&to.path, content).await })
                .wait()?;
        }
        Ok(self.bytes)
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let part_bytes = |parts: usize| PART_BYTES << (parts / PARTS_PER_SIZE).min(5);
        if self.buffer.content_length() == part_bytes(self.parts) && !bytes.is_empty() {
            self.send_part()?;
        }
        // Some stores require parts of equal size.
        let count = bytes.len().min(part_bytes(self.parts) - self.buffer.content_length());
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
    Ok(match from.call(async |from| from.client.get(&from.path).await)?.payload {
        GetResultPayload::File(file, _) => Box::new(file),
        GetResultPayload::Stream(stream) => {
            Box::new(Download { from, stream: Arc::new(Mutex::new(stream)), chunk: Some(Bytes::new()) })
        }
    })
}

struct Download {
    from: Location,
    stream: Arc<Mutex<BoxStream<'static, object_store::Result<Bytes>>>>,
    /// `None` at the end.
    chunk: Option<Bytes>,
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.as_ref().is_some_and(Bytes::is_empty) {
            let stream = Arc::clone(&self.stream);
            self.chunk = self.from.call(async move |_| stream.lock().await.try_next().await)?;
        }
        self.chunk.as_mut().map_or(Ok(0), |chunk| chunk.reader().read(buffer))
    }
}
