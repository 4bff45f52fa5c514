//! Decodes arbitrary peer frames, both raw and with a valid length and checksum, so that the fuzzer reaches
//! the message fields. Whatever decodes must round-trip.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use paxos::wire::{self, Envelope, Frames, Outgoing, PREFIX_BYTES, Prefix};

/// Overwrites the magic, version, length and checksum with valid values.
fn sealed(data: &[u8]) -> Bytes {
    let mut frame = data.to_vec();
    frame.resize(frame.len().max(PREFIX_BYTES), 0);
    frame[..3].copy_from_slice(&[b'P', b'x', wire::VERSION]);
    let length = frame.len() as u32;
    frame[3..7].copy_from_slice(&length.to_le_bytes());
    let checksum = crc32c::crc32c(&frame[11..]);
    frame[7..11].copy_from_slice(&checksum.to_le_bytes());
    frame.into()
}

fuzz_target!(|data: &[u8]| {
    let _ = wire::frame_length(data, wire::MAX_FRAME_BYTES);
    let _ = Frames::verify(Bytes::copy_from_slice(data));
    let frames = Frames::verify(sealed(data)).expect("the frame was sealed");
    for frame in frames.iter() {
        let _ = frame.beat();
        if let Ok(message) = frame.message() {
            let Prefix {
                cluster,
                from,
                storage,
                group,
            } = frame.prefix();
            let envelope = Envelope {
                cluster,
                from,
                storage,
                group,
                message,
            };
            let again = Outgoing::encode(&envelope).expect("a decoded message fits in a frame");
            let again = again.to_frames();
            assert!(
                again
                    .iter()
                    .all(|frame| frame.message().as_ref() == Ok(&envelope.message))
            );
        }
    }
});
