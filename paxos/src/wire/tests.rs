mod any;
mod released;

use alloc::{
    collections::BTreeSet,
    format,
    string::{String, ToString},
    vec,
    vec::Vec,
};

use core::time::Duration;

use bytes::{Bytes, BytesMut};
use proptest::{collection::vec as many, prelude::*, strategy::ValueTree, test_runner::TestRunner};

use self::any::any_message;
use super::*;
use crate::{
    core::LogHash,
    types::{Ballot, Entry, EntryKind, Identity, Incarnation, Slot},
};

fn envelope(message: Message) -> Envelope {
    Envelope {
        cluster: ClusterId(0x0123_4567_89ab_cdef),
        from: NodeId(1),
        storage: StorageId(0xfedc_ba98_7654_3210),
        group: GroupId(7),
        message,
    }
}

fn encoded(message: Message) -> Bytes {
    Outgoing::encode(&envelope(message)).unwrap().to_bytes()
}

/// Decodes exactly one frame.
fn decode(frame: Bytes) -> Result<Envelope, WireError> {
    let frames = Frames::verify(frame)?;
    let mut frames = frames.iter();
    let first = frames.next().expect("verified bytes hold at least one frame");
    assert!(frames.next().is_none(), "a single frame was given");
    let Prefix { cluster, from, storage, group } = first.prefix();
    first.message().map(|message| Envelope { cluster, from, storage, group, message })
}

const BALLOT: Ballot = Ballot { round: 12, node: NodeId(2) };

/// An `Accept` of `count` entries of `bytes` bytes each, with large slot numbers.
fn accept(count: usize, bytes: usize) -> Message {
    let entry = Entry { kind: EntryKind::Commands, payload: Bytes::from(vec![b'v'; bytes]) };
    Message::Accept {
        ballot: BALLOT,
        start: Slot(1_000_000),
        first: Slot(2_000_000),
        entries: vec![entry; count],
        chosen: Slot(1_999_990),
    }
}

fn heartbeat() -> Message {
    Message::Heartbeat {
        ballot: BALLOT,
        start: Slot(1_000_000),
        chosen: Slot(2_000_000),
        round: 100_000,
        lease: Duration::from_millis(400),
        checkpoint: LogHash { slot: Slot(2_000_000), hash: u64::MAX },
    }
}

/// Recomputes the length and checksum of a deliberately modified frame.
fn sealed(mut frame: Vec<u8>) -> Bytes {
    let length = frame.len() as u32;
    frame[LENGTH].copy_from_slice(&length.to_le_bytes());
    let sum = crc32c::crc32c(&frame[CHECKSUMMED_FROM..]);
    frame[CHECKSUM].copy_from_slice(&sum.to_le_bytes());
    frame.into()
}

#[test]
fn a_frame_has_the_documented_layout() {
    let frame = encoded(Message::ReadIndexReply { token: 5, slot: Some(Slot(0x0102)) });
    let contents = [
        &[0xef, 0xcd, 0xab, 0x89, 0x67, 0x45, 0x23, 0x01][..],
        &[1, 0, 0, 0, 0, 0, 0, 0],
        &[0x10, 0x32, 0x54, 0x76, 0x98, 0xba, 0xdc, 0xfe],
        &[7, 0, 0, 0],
        &[15],
        &[5, 0, 0, 0, 0, 0, 0, 0],
        &[1, 2, 1, 0, 0, 0, 0, 0, 0],
    ]
    .concat();
    let checksum = crc32c::crc32c(&contents).to_le_bytes();
    assert_eq!(frame, [b"Px\x02\x39\0\0\0", &checksum[..], &contents].concat());
}

#[test]
fn the_size_of_frames_is_pinned() {
    // A change here alters the format or its overhead, and needs a new `VERSION` or a good reason.
    assert_eq!(encoded(accept(1, 256)).len(), 345);
    assert_eq!(encoded(accept(64, 256)).len(), 16_788);
    assert_eq!(encoded(heartbeat()).len(), 104);
}

#[test]
fn large_values_are_not_copied() {
    let payload = Bytes::from(vec![7; 100_000]);
    let message = Message::Forward {
        ballot: Ballot::ZERO,
        incarnation: Incarnation(1),
        first: 1,
        commands: vec![Bytes::from_static(b"small"), payload.clone(), payload.clone()],
    };
    let frame = Outgoing::encode(&envelope(message.clone())).unwrap();
    let shared = frame.parts().iter().filter(|part| part.as_ptr() == payload.as_ptr());
    assert_eq!(shared.count(), 2);
    assert_eq!(decode(frame.to_bytes()), Ok(envelope(message)));
}

#[test]
fn decoded_values_are_slices_of_the_frame() {
    let frame = encoded(accept(3, 300));
    let Message::Accept { entries, .. } = decode(frame.clone()).unwrap().message else {
        panic!("an Accept was encoded");
    };
    let within = frame.as_ptr_range();
    assert!(entries.iter().all(|entry| within.contains(&entry.payload.as_ptr())));
}

#[test]
fn bulk_messages_take_the_bulk_lane() {
    let learned = Message::Learned { from: Slot(1), entries: vec![], chosen: Slot(0) };
    assert_eq!(Outgoing::encode(&envelope(learned)).unwrap().lane(), Lane::Bulk);
    assert_eq!(Outgoing::encode(&envelope(heartbeat())).unwrap().lane(), Lane::Control);
}

#[test]
fn encoding_an_oversized_frame_fails() {
    let too_large = Outgoing::encode(&envelope(accept(1, MAX_FRAME_BYTES)));
    assert!(matches!(too_large, Err(WireError::TooLarge { .. })), "{too_large:?}");
}

#[test]
fn the_length_is_known_after_seven_bytes_and_other_protocols_fail_earlier() {
    let frame = encoded(heartbeat());
    for cut in 0..LENGTH_BYTES {
        assert_eq!(frame_length(&frame[..cut], 1 << 20), Ok(None));
    }
    assert_eq!(frame_length(&frame[..LENGTH_BYTES], 1 << 20), Ok(Some(frame.len())));
    assert_eq!(frame_length(b"G", 1 << 20), Err(WireError::NotAFrame));
    assert_eq!(frame_length(b"GET / HTTP/1.1", 1 << 20), Err(WireError::NotAFrame));
    assert_eq!(frame_length(b"Px\x09", 1 << 20), Err(WireError::Version { found: 9 }));
    assert_eq!(frame_length(&frame, 50), Err(WireError::TooLarge { bytes: frame.len(), max: 50 }));
    let short = b"Px\x02\x26\0\0\0";
    assert!(matches!(frame_length(short, 1 << 20), Err(WireError::Length { told: 38, .. })));
}

#[test]
fn every_flipped_bit_is_noticed() {
    let frame = encoded(accept(2, 20));
    for bit in 0..frame.len() * 8 {
        let mut damaged = frame.to_vec();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(decode(damaged.into()).is_err(), "bit {bit}");
    }
}

#[test]
fn a_truncated_or_extended_frame_is_refused() {
    let frame = encoded(accept(2, 20));
    for cut in 0..frame.len() {
        assert!(decode(frame.slice(..cut)).is_err(), "cut after {cut}");
    }
    let mut longer = frame.to_vec();
    longer.push(b'P');
    assert!(matches!(decode(longer.into()), Err(WireError::Length { .. })));
}

#[test]
fn concatenated_frames_are_verified_together() {
    let alone = [accept(2, 20), heartbeat(), accept(1, 3)].map(encoded);
    let together = Frames::verify(alone.concat().into()).unwrap();
    assert_eq!(together.len(), alone.iter().map(Bytes::len).sum::<usize>());
    let messages: Vec<_> = together.iter().map(|frame| frame.message().unwrap()).collect();
    assert_eq!(messages, [accept(2, 20), heartbeat(), accept(1, 3)]);
    assert!(together.iter().all(|frame| frame.prefix().from == NodeId(1)));
    for damaged in 0..alone.len() {
        let mut frames = alone.clone().map(Vec::from);
        *frames[damaged].last_mut().unwrap() ^= 1;
        let error = Frames::verify(frames.concat().into()).unwrap_err();
        assert!(matches!(error, WireError::Checksum { .. }), "{error}");
    }
}

#[test]
fn trailing_bytes_are_refused_even_with_a_good_checksum() {
    for message in [accept(2, 20), heartbeat()] {
        let mut longer = encoded(message).to_vec();
        longer.push(0);
        let error = decode(sealed(longer)).unwrap_err();
        assert!(error.to_string().contains("trailing bytes after the message"), "{error}");
    }
}

#[test]
fn a_message_that_ends_early_is_refused_even_with_a_good_checksum() {
    for message in [accept(2, 20), heartbeat()] {
        let frame = encoded(message);
        for cut in PREFIX_BYTES..frame.len() {
            let error = decode(sealed(frame[..cut].to_vec())).unwrap_err();
            assert!(matches!(error, WireError::Malformed { .. }), "cut after {cut}: {error}");
        }
    }
}

#[test]
fn another_version_and_an_unknown_kind_are_refused() {
    let mut frame = encoded(heartbeat()).to_vec();
    frame[2] = VERSION + 1;
    assert_eq!(decode(sealed(frame.clone())), Err(WireError::Version { found: VERSION + 1 }));
    frame[2] = VERSION;
    frame[PREFIX_BYTES] = 200;
    assert_eq!(decode(sealed(frame)), Err(WireError::UnknownKind(200)));
}

#[test]
fn a_count_or_a_length_beyond_the_frame_is_refused() {
    // The count follows the kind, the ballot and three slots. The entry's length follows the count and the
    // entry's kind.
    let count = PREFIX_BYTES + 1 + 16 + 3 * 8;
    for (at, expected) in [(count, "unexpected end of frame"), (count + 5, "a value exceeds the frame")] {
        let mut frame = encoded(accept(1, 20)).to_vec();
        frame[at..at + 4].copy_from_slice(&u32::MAX.to_le_bytes());
        let error = decode(sealed(frame)).unwrap_err();
        assert_eq!(error.to_string(), format!("malformed Accept message: {expected}"));
    }
}

#[test]
fn an_invalid_boolean_is_refused() {
    let mut frame = encoded(Message::ReadIndexReply { token: 5, slot: None }).to_vec();
    *frame.last_mut().unwrap() = 2;
    let error = decode(sealed(frame)).unwrap_err();
    assert!(error.to_string().contains("neither 0 nor 1"), "{error}");
}

#[test]
fn slots_that_overflow_are_refused() {
    let Message::Accept { ballot, start, entries, chosen, .. } = accept(2, 1) else {
        panic!("`accept` builds an Accept");
    };
    let first = Slot::MAX;
    let frame = encoded(Message::Accept { ballot, start, first, entries, chosen });
    assert!(decode(frame).unwrap_err().to_string().contains("overflow"));
}

#[test]
#[ignore = "slow"]
fn the_strategy_generates_every_message_kind() {
    let is_known = |kind: &u8| {
        let mut frame = encoded(heartbeat())[..PREFIX_BYTES].to_vec();
        frame.push(*kind);
        decode(sealed(frame)) != Err(WireError::UnknownKind(*kind))
    };
    let mut runner = TestRunner::deterministic();
    let tried: BTreeSet<u8> = (0..3_000)
        .map(|_| any_message().new_tree(&mut runner).unwrap().current())
        .map(|message| encoded(message)[PREFIX_BYTES])
        .collect();
    assert_eq!(tried, (0..=u8::MAX).filter(is_known).collect());
}

proptest! {
    #![proptest_config(paxos_testkit::search::cases(256))]

    #[test]
    fn every_message_round_trips(
        cluster: u64, from: u64, storage: u64, group: u32, message in any_message(),
    ) {
        let envelope = Envelope {
            cluster: ClusterId(cluster),
            from: NodeId(from),
            storage: StorageId(storage),
            group: GroupId(group),
            message,
        };
        let frame = Outgoing::encode(&envelope).unwrap();
        let bytes: BytesMut = frame.parts().iter().flatten().copied().collect();
        prop_assert_eq!(bytes.len(), frame.len());
        prop_assert_eq!(frame_length(&bytes, MAX_FRAME_BYTES), Ok(Some(frame.len())));
        prop_assert_eq!(decode(bytes.freeze()), Ok(envelope));
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in many(any::<u8>(), 0..300)) {
        prop_assert!(decode(bytes.into()).is_err());
    }

    #[test]
    fn mutated_frames_with_good_checksums_never_panic(
        message in any_message(),
        changes in many((any::<prop::sample::Index>(), any::<u8>()), 1..8),
        kind in 0..70_u8,
        keep_kind: bool,
    ) {
        let mut frame = encoded(message).to_vec();
        for (at, byte) in changes {
            // Skip the magic, version, length and checksum, which are validated first.
            let at = CHECKSUMMED_FROM + at.index(frame.len() - CHECKSUMMED_FROM);
            frame[at] = byte;
        }
        if !keep_kind {
            frame[PREFIX_BYTES] = kind;
        }
        // Any message that decodes must also encode.
        if let Ok(envelope) = decode(sealed(frame)) {
            prop_assert!(Outgoing::encode(&envelope).is_ok());
        }
    }

    #[test]
    fn arbitrary_fields_with_good_checksums_never_panic(kind in 0..70_u8, fields in many(any::<u8>(), 0..200)) {
        let mut frame = encoded(heartbeat())[..PREFIX_BYTES].to_vec();
        frame.push(kind);
        frame.extend_from_slice(&fields);
        let _ = decode(sealed(frame));
    }
}
