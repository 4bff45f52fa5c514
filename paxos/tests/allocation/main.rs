//! Allocation budgets. Decoding arbitrary bytes allocates at most a small multiple of the input size,
//! whatever counts and lengths the input claims. Taking a snapshot of sessions does not copy them.

use allocation_counter::measure;
use bytes::Bytes;
use paxos::{
    ApplyCommand, Ballot, Chosen, GroupId, Identity, MachineError, ProposalId, Slot, SnapshotSource,
    StateMachine,
    core::batch,
    record::{self, Records},
    sessions::{Answer, Call, Command, Sessions},
    wire::{self, Frames, PREFIX_BYTES},
};
use proptest::prelude::*;

/// The allocation budget per input byte. A decoded entry or command is several times larger than its
/// encoding, and the vectors that hold them grow by doubling.
const PER_BYTE: u64 = 64;
/// The fixed budget, for the CBOR reader's buffers and error messages.
const FIXED_BYTES: u64 = 16 << 10;

fn is_bounded(bytes: usize, decode: impl FnOnce()) -> Result<(), TestCaseError> {
    let allocated = measure(decode).bytes_total;
    let bound = PER_BYTE * bytes as u64 + FIXED_BYTES;
    prop_assert!(allocated <= bound, "{bytes} input bytes allocated {allocated} bytes");
    Ok(())
}

/// Random bytes, biased toward values that decode as large lengths and counts.
fn claims() -> impl Strategy<Value = Vec<u8>> {
    // CBOR headers of byte strings, text strings, arrays and maps with 4-byte and 8-byte lengths.
    const HEADS: [u8; 8] = [0x5a, 0x5b, 0x7a, 0x7b, 0x9a, 0x9b, 0xba, 0xbb];
    let weighted = |byte: u8| match byte {
        0..64 => 0xff,
        64..96 => 0,
        96..160 => HEADS[usize::from(byte) % HEADS.len()],
        _ => byte,
    };
    let bytes = prop::collection::vec(any::<u8>(), 0..200);
    bytes.prop_map(move |bytes| bytes.into_iter().map(weighted).collect())
}

/// A frame with a valid prefix and checksum.
fn sealed_frame(kind: u8, fields: &[u8]) -> Vec<u8> {
    let mut frame = vec![0; PREFIX_BYTES];
    frame.push(kind);
    frame.extend_from_slice(fields);
    let length = frame.len() as u32;
    frame[..3].copy_from_slice(&[b'P', b'x', wire::VERSION]);
    frame[3..7].copy_from_slice(&length.to_le_bytes());
    let checksum = crc32c::crc32c(&frame[11..]);
    frame[7..11].copy_from_slice(&checksum.to_le_bytes());
    frame
}

/// A record for group 1, slot 1 of the store with the all-zero identity, with a valid checksum.
fn sealed_record(kind: [u8; 2], body: &[u8]) -> Vec<u8> {
    let mut record = vec![record::VERSION, kind[0], kind[1], 0, 0, 0, 0, 0];
    record.extend_from_slice(body);
    let mut sum = crc32c::crc32c(&[0; 24]);
    sum = crc32c::crc32c_append(sum, &1_u32.to_le_bytes());
    sum = crc32c::crc32c_append(sum, &1_u64.to_le_bytes());
    sum = crc32c::crc32c_append(sum, &record[..4]);
    sum = crc32c::crc32c_append(sum, body);
    record[4..8].copy_from_slice(&sum.to_le_bytes());
    record
}

proptest! {
    #![proptest_config(paxos_testkit::search::cases(256))]

    #[test]
    fn frames_with_valid_checksums_stay_within_the_budget(kind in 0_u8..64, fields in claims()) {
        let frame = Bytes::from(sealed_frame(kind, &fields));
        let frames = Frames::verify(frame).unwrap();
        is_bounded(frames.len(), || frames.iter().for_each(|frame| drop(frame.message())))?;
    }

    #[test]
    fn arbitrary_frames_stay_within_the_budget(bytes in claims()) {
        let bytes = Bytes::from(bytes);
        is_bounded(bytes.len(), || drop(Frames::verify(bytes.clone())))?;
    }

    #[test]
    fn records_with_valid_checksums_stay_within_the_budget(kind: [u8; 2], body in claims()) {
        let records = Records::new(Identity::default());
        let record = Bytes::from(sealed_record([kind[0] % 5, kind[1] % 3], &body));
        is_bounded(record.len(), || drop(records.decode_slot(GroupId(1), Slot(1), &record)))?;
    }

    #[test]
    fn arbitrary_batches_stay_within_the_budget(bytes in claims()) {
        let bytes = Bytes::from(bytes);
        is_bounded(bytes.len(), || drop(batch::decode(&bytes)))?;
    }

    #[test]
    fn batches_of_many_empty_commands_stay_within_the_budget(counts in prop::collection::vec(0_u32..40, 0..10), claimed: u32) {
        let mut bytes = vec![0; 16];
        for count in counts {
            bytes.extend_from_slice(&[0; 24]);
            bytes.extend_from_slice(&count.to_le_bytes());
            bytes.extend(std::iter::repeat_n(0, 4 * count as usize));
        }
        bytes.extend_from_slice(&[0; 24]);
        bytes.extend_from_slice(&claimed.to_le_bytes());
        let bytes = Bytes::from(bytes);
        is_bounded(bytes.len(), || drop(batch::decode(&bytes)))?;
    }
}

#[test]
fn the_check_detects_a_large_allocation() {
    let outcome = is_bounded(10, || drop(Vec::<u8>::with_capacity(1 << 20)));
    assert!(outcome.is_err(), "a large reservation exceeds the budget");
}

#[test]
fn the_record_builder_produces_valid_records() {
    let records = Records::new(Identity::default());
    let body = [&[0_u8; 16][..], &3_u32.to_le_bytes(), b"abc"].concat();
    let record = Bytes::from(sealed_record([1, 1], &body));
    assert!(records.decode_slot(GroupId(1), Slot(1), &record).is_ok());
}

/// A state machine with no state, so that only the sessions take memory.
#[derive(Default)]
struct Stateless(Slot);

impl StateMachine for Stateless {
    fn applied(&self) -> Slot {
        self.0
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        replies.extend(chosen.commands.iter().map(|command| command.payload.clone()));
        self.0 = chosen.upto;
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        query
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(Nothing))
    }

    fn restore(&mut self, upto: Slot, _: &mut dyn std::io::Read) -> Result<(), MachineError> {
        self.0 = upto;
        Ok(())
    }
}

struct Nothing;

impl SnapshotSource for Nothing {
    fn write_to(self: Box<Self>, _: &mut dyn std::io::Write) -> std::io::Result<()> {
        Ok(())
    }
}

/// A snapshot is captured on the group's task, so it must not copy the cached replies of thousands of
/// sessions.
#[test]
fn capturing_a_snapshot_does_not_copy_the_sessions() {
    const SESSIONS: usize = 4_000;
    let mut machine = Sessions::new(Stateless::default());
    let mut run = |payloads: Vec<Bytes>| {
        let slot = machine.applied().next();
        let command =
            |payload| ApplyCommand { slot, ballot: Ballot::default(), id: ProposalId::default(), payload };
        let commands: Vec<_> = payloads.into_iter().map(command).collect();
        let mut replies = Vec::new();
        let upto = slot;
        let commands = &commands[..];
        machine.apply(Chosen { upto, commands }, &mut replies).unwrap();
        replies
    };
    let open = Command::Open { ttl_ms: 60_000, stamp_ms: 1 };
    let opened = run(vec![open.encode(); SESSIONS]);
    for sequence in 1..=4 {
        let call = |opened| {
            let Some(Answer::Opened(session)) = Answer::decode(opened) else {
                panic!("no session was opened");
            };
            let acked = 1;
            let stamp_ms = 1;
            Call { session, sequence, acked, stamp_ms }.encode(&[7; 100])
        };
        run(opened.iter().map(call).collect());
    }
    assert!(machine.sessions() == SESSIONS && machine.reply_bytes() > SESSIONS * 400);
    let allocated = measure(|| drop(machine.snapshot().unwrap()));
    assert!(allocated.bytes_total < 16 << 10, "{allocated:?}");
}
