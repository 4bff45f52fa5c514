//! Splits a byte stream into frames.

use std::{fmt, io};

use bytes::{Buf, BytesMut};
use paxos::{
    transport::Frames,
    wire::{WireError, frame_length},
};
use tokio_util::codec::Decoder;

/// Sent on an idle connection to show that the sender is alive.
pub(super) const KEEPALIVE: &[u8] = b"Px..";

/// The size of a connection's read buffer, unless a frame is larger.
pub(super) const BUFFER_BYTES: usize = 64 << 10;
/// The buffer is extended before a read if it has less free space than this.
const MIN_READ_BYTES: usize = 4 << 10;
/// For a frame larger than `BUFFER_BYTES`, the buffer grows to at most this multiple of the bytes received.
const GROWTH: usize = 16;

/// Yields all complete frames in the buffer at once, without copying.
#[derive(Debug)]
pub(super) struct FrameCodec {
    pub(super) max_frame_bytes: usize,
}

/// Why nothing more can be read from a connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReadError {
    /// The connection broke.
    Io(io::ErrorKind),
    /// The bytes are not a valid frame.
    Wire(WireError),
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        Self::Io(error.kind())
    }
}

impl From<WireError> for ReadError {
    fn from(error: WireError) -> Self {
        Self::Wire(error)
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => error.fmt(f),
            Self::Wire(error) => error.fmt(f),
        }
    }
}

impl Decoder for FrameCodec {
    type Item = Frames;
    type Error = ReadError;

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Frames>, ReadError> {
        let frames = self.split_frames(buffer)?;
        if frames.is_none() && buffer.capacity() - buffer.len() < MIN_READ_BYTES {
            buffer.reserve(BUFFER_BYTES);
        }
        Ok(frames)
    }

    /// A partial frame at the end of the stream is lost like any other frame in flight.
    fn decode_eof(&mut self, buffer: &mut BytesMut) -> Result<Option<Frames>, ReadError> {
        self.split_frames(buffer)
    }
}

impl FrameCodec {
    fn split_frames(&self, buffer: &mut BytesMut) -> Result<Option<Frames>, ReadError> {
        while buffer.starts_with(KEEPALIVE) {
            buffer.advance(KEEPALIVE.len());
        }
        if buffer.len() < KEEPALIVE.len() {
            return Ok(None);
        }
        let Some(first) = frame_length(buffer, self.max_frame_bytes)? else {
            return Ok(None);
        };
        if buffer.len() < first {
            // Grow with the bytes received, not the announced length. Each step copies the buffer, so steps
            // are large.
            let capacity = first.min((GROWTH * buffer.len()).max(BUFFER_BYTES));
            if buffer.capacity() < capacity {
                let mut larger = BytesMut::with_capacity(capacity);
                larger.extend_from_slice(buffer);
                *buffer = larger;
            }
            return Ok(None);
        }
        let mut whole = first;
        // A keepalive or invalid data ends this loop, and is handled by the next call.
        while let Ok(Some(next)) = frame_length(&buffer[whole..], self.max_frame_bytes)
            && next <= buffer.len() - whole
        {
            whole += next;
        }
        Ok(Some(Frames::verify(buffer.split_to(whole).freeze())?))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use paxos::{ClusterId, GroupId, NodeId, StorageId, core::Message, transport::Outgoing, wire::Envelope};

    use super::*;

    fn frame(token: u64) -> Bytes {
        let envelope = Envelope {
            cluster: ClusterId(1),
            from: NodeId(2),
            storage: StorageId(3),
            group: GroupId(4),
            message: Message::ReadIndex { token },
        };
        Outgoing::encode(&envelope).unwrap().to_bytes()
    }

    fn take(buffer: &mut BytesMut) -> Result<Option<Frames>, ReadError> {
        let mut codec = FrameCodec { max_frame_bytes: 1 << 20 };
        codec.decode(buffer)
    }

    #[test]
    fn frames_and_keepalives_decode_however_the_stream_is_split() {
        let [one, two, three] = [frame(1), frame(2), frame(3)];
        let stream = [&one, KEEPALIVE, &two, KEEPALIVE, KEEPALIVE, &three].concat();
        for piece in 1..stream.len() {
            let mut buffer = BytesMut::new();
            let mut tokens = Vec::new();
            for bytes in stream.chunks(piece) {
                buffer.extend_from_slice(bytes);
                while let Some(frames) = take(&mut buffer).unwrap() {
                    tokens.extend(frames.iter().map(|frame| frame.message().unwrap()));
                }
            }
            assert!(buffer.is_empty());
            assert_eq!(tokens, [1, 2, 3].map(|token| Message::ReadIndex { token }));
        }
    }

    #[test]
    fn frames_that_arrive_together_decode_together_even_before_invalid_data() {
        let good = [frame(1), frame(2), frame(3)].concat();
        let mut buffer = BytesMut::from(&[&good, &frame(4)[..20]].concat()[..]);
        assert_eq!(take(&mut buffer).unwrap().map(|frames| frames.len()), Some(good.len()));
        assert_eq!(take(&mut buffer), Ok(None));
        let mut buffer = BytesMut::from(&[&good, &b"rubbish"[..]].concat()[..]);
        assert_eq!(take(&mut buffer).unwrap().map(|frames| frames.len()), Some(good.len()));
        assert_eq!(take(&mut buffer), Err(WireError::NotAFrame.into()));
    }

    #[test]
    fn a_declared_length_alone_allocates_no_memory() {
        let mut buffer = BytesMut::from(&frame(1)[..]);
        buffer[3..7].copy_from_slice(&((1 << 20) as u32).to_le_bytes());
        assert!(matches!(take(&mut buffer), Ok(None)));
        assert!(buffer.capacity() <= 2 * BUFFER_BYTES, "{}", buffer.capacity());
    }

    #[test]
    fn corrupt_foreign_and_oversized_frames_are_errors() {
        let mut damaged = BytesMut::from(&frame(1)[..]);
        *damaged.last_mut().unwrap() ^= 1;
        let mut stranger = BytesMut::from("GET / HTTP/1.1\r\n");
        let mut oversized = BytesMut::from(&frame(1)[..]);
        oversized[3..7].copy_from_slice(&((1 << 20) as u32 + 1).to_le_bytes());
        for (buffer, expected) in
            [(&mut damaged, "damaged"), (&mut stranger, "not a frame"), (&mut oversized, "exceeds the limit")]
        {
            match take(buffer) {
                Err(error) => assert!(error.to_string().contains(expected), "{error}"),
                other => panic!("{other:?}"),
            }
        }
    }
}
