//! Decoding an arbitrary request, reply or snapshot allocates at most a small multiple of the input size.

use allocation_counter::measure;
use bytes::BytesMut;
use kvstore::{
    engine::Machine,
    resp::{Limits, Parser, Value},
};
use paxos::{Slot, StateMachine};
use proptest::prelude::*;

/// The allocation budget per input byte. A few input bytes can produce a fixed-size offset or value.
const PER_BYTE: u64 = 64;

fn is_bounded(bytes: usize, fixed_bytes: u64, read: impl FnOnce()) -> Result<(), TestCaseError> {
    let allocated = measure(read).bytes_total;
    let bound = PER_BYTE * bytes as u64 + fixed_bytes;
    prop_assert!(allocated <= bound, "{bytes} input bytes allocated {allocated} bytes");
    Ok(())
}

proptest! {
    #![proptest_config(kvstore_testkit::search::cases(128))]

    #[test]
    fn parsing_requests_allocates_a_bounded_amount(text in "([*$]-?[0-9]{0,12}\r\n|[a-z\"' \\\\x]{0,9}\r?\n?){0,30}") {
        let mut bytes = text.into_bytes();
        is_bounded(bytes.len(), 4 << 10, || {
            let mut parser = Parser::new(Limits::default());
            let _ = parser.parse(&mut bytes);
        })?;
    }

    #[test]
    fn parsing_replies_allocates_a_bounded_amount(text in "([*$%~>:+_,#=-]-?[0-9]{0,12}\r\n|[a-z]{0,9}\r\n){0,30}") {
        let mut bytes = BytesMut::from(text.as_bytes());
        is_bounded(bytes.len(), 4 << 10, || while let Ok(Some(_)) = Value::take(&mut bytes) {})?;
    }

    /// The fixed budget covers the buffer and the empty hash slot table that every restore allocates.
    #[test]
    fn restoring_a_snapshot_allocates_a_bounded_amount(rest in prop::collection::vec(prop_oneof![any::<u8>(), Just(0_u8), Just(0xff)], 0..100)) {
        let bytes = [&b"KVSTORE\x01"[..], &rest].concat();
        let mut machine = Machine::default();
        is_bounded(bytes.len(), 448 << 10, || drop(machine.restore(Slot(1), &mut bytes.as_slice())))?;
    }
}
