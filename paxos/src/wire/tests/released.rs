//! Rolling upgrades need wire compatibility: frames recorded from releases must decode and re-encode byte for
//! byte.
//!
//! Each line of `released.txt` holds a frame in hex and its decoded form. Add lines, but never change them.

use super::*;

const RELEASED: &str = include_str!("released.txt");

fn frame(hex: &str) -> Bytes {
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("the frames are written in hex");
    (0..hex.len()).step_by(2).map(byte).collect()
}

fn recorded() -> impl Iterator<Item = (Bytes, &'static str)> {
    RELEASED
        .lines()
        .map(|line| line.split_once(' ').expect("each line is a frame, a space and its decoded form"))
        .map(|(hex, description)| (frame(hex), description))
}

/// Decodes a frame, and returns its debug form and its current encoding.
fn read(bytes: Bytes) -> (String, Bytes) {
    let frames = Frames::verify(bytes).unwrap();
    let frame = frames.iter().next().expect("verified bytes hold at least one frame");
    let Prefix { cluster, from, storage, group } = frame.prefix();
    let sender = Identity { cluster, node: from, storage };
    let (description, again) = if frame.is_peer_message() {
        let payload = frame.peer_message().unwrap();
        (format!("{payload:?}"), Outgoing::encode_peer_message(sender, payload))
    } else if frame.is_beat() {
        let beat = frame.beat().unwrap();
        match frame.announcement().unwrap() {
            Some(announcement) => (
                format!("{beat:?} {announcement:?}"),
                Outgoing::encode_announcing_beat(sender, &beat, announcement),
            ),
            None => (format!("{beat:?}"), Outgoing::encode_beat(sender, &beat)),
        }
    } else {
        let message = frame.message().unwrap();
        let description = format!("{message:?}");
        (description, Outgoing::encode(&Envelope { cluster, from, storage, group, message }))
    };
    (description, again.unwrap().to_bytes())
}

#[test]
fn frames_from_releases_round_trip_byte_for_byte() {
    for (bytes, description) in recorded() {
        assert_eq!(read(bytes.clone()), (description.to_string(), bytes));
    }
}

#[test]
fn frames_of_every_kind_are_recorded() {
    let recorded: BTreeSet<u8> = recorded().map(|(bytes, _)| bytes[PREFIX_BYTES]).collect();
    let unknown = |kind: &u8| {
        let mut frame = encoded(heartbeat())[..PREFIX_BYTES].to_vec();
        frame.push(*kind);
        let frames = Frames::verify(sealed(frame)).unwrap();
        let frame = frames.iter().next().expect("verified bytes hold at least one frame");
        !frame.is_beat() && !frame.is_peer_message() && frame.message() == Err(WireError::UnknownKind(*kind))
    };
    let known: BTreeSet<u8> = (0..=u8::MAX).filter(|kind| !unknown(kind)).collect();
    assert_eq!(recorded, known);
}
