//! Property tests of frames with arbitrary contents.

use proptest::prelude::*;

use super::*;

fn key() -> impl Strategy<Value = Key> {
    let group = (0..3_u32).prop_map(GroupId);
    prop_oneof![
        Just(Key::Store),
        group.clone().prop_map(Key::Group),
        (group, 1..9_u64).prop_map(|(group, slot)| Key::Slot(group, Slot(slot))),
    ]
}

fn changes() -> impl Strategy<Value = Changes> {
    let record = prop::collection::vec(any::<u8>(), 0..600).prop_map(Bytes::from);
    let record = prop::option::of(record);
    prop::collection::vec((key(), record), 0..12).prop_map(|chosen| {
        let mut changes = Changes::default();
        for (key, record) in chosen {
            // The store's record is never removed.
            if key != Key::Store || record.is_some() {
                changes.set(key, record.as_deref());
            }
        }
        changes
    })
}

fn decoded(frame: &Frame) -> Changes {
    let mut changes = Changes::default();
    for change in &frame.changes {
        match change {
            Change::Put(key, range) => {
                changes.set(*key, Some(&frame.bytes[range.clone()]));
            }
            Change::RemoveGroup(group) => {
                changes.remove(Key::Group(*group));
            }
            Change::RemoveSlots(group, slots) => {
                for slot in slots.start().0..=slots.end().0 {
                    changes.remove(Key::Slot(*group, Slot(slot)));
                }
            }
        }
    }
    changes
}

proptest! {
    #![proptest_config(paxos_testkit::search::cases(256))]

    #[test]
    fn frames_round_trip(changes in changes(), at in 0..3_usize) {
        let frames = Frames::new(Identity::default());
        let position = Position { segment: 3, sequence: 8, commit: 9 };
        let mut blocks = Blocks::default();
        frames.encode(&mut blocks, position, &changes);
        let buffer = blocks.as_slice();
        prop_assert!(buffer.len() <= frame_bytes(&changes));
        prop_assert_eq!(buffer.len(), padded(buffer.len()));
        let at = at * BLOCK_BYTES;
        let mut contents = vec![0; at];
        contents.extend_from_slice(buffer);
        let contents = Bytes::from(contents);
        let frame = frames.parse(3, &contents, at).expect("the frame");
        prop_assert_eq!(frame.position, position);
        prop_assert_eq!(decoded(&frame), changes);
        prop_assert!(frames.parse(4, &contents, at).is_none(), "a frame of another segment is rejected");
        let other = Frames::new(Identity { storage: StorageId(1), ..Identity::default() });
        prop_assert!(other.parse(3, &contents, at).is_none(), "a frame of another store is rejected");
    }

    #[test]
    fn arbitrary_bytes_do_not_parse_as_a_frame(bytes in prop::collection::vec(any::<u8>(), 0..5_000)) {
        let mut bytes = bytes;
        if bytes.len() > 8 {
            bytes[..4].copy_from_slice(b"PXWL");
        }
        prop_assert!(Frames::new(Identity::default()).parse(0, &Bytes::from(bytes), 0).is_none());
    }
}
