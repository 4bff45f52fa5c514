//! Reads arbitrary bytes as an RDB file, and with a valid checksum as the payloads of `DUMP` and
//! `FUNCTION DUMP`. Whatever decodes is also translated to commands, as an import does.
#![no_main]

use bytes::BytesMut;
use kvstore::rdb::{Snapshot, Value, functions, packed::crc64, part, read_whole_dump};
use libfuzzer_sys::fuzz_target;

fn translate(value: Value) {
    if let Value::Parts(parts) = value {
        let parts: Vec<_> = parts.into_iter().flat_map(part::Part::split).collect();
        part::encode(&parts, b"key", &mut BytesMut::new());
    }
}

fuzz_target!(|data: &[u8]| {
    // The checksum of a file is verified after its last key, so it does not have to be valid.
    if let Ok(mut snapshot) = Snapshot::open(data) {
        while let Ok(Some(key)) = snapshot.key() {
            translate(key.value);
        }
    }
    let payload = [data, &crc64(0, data).to_le_bytes()].concat();
    let _ = read_whole_dump(&payload).map(|(value, _)| translate(value));
    let _ = functions::decode(&payload, 1 << 20);
});
