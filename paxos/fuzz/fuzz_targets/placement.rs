//! Decodes an arbitrary placement map, and applies arbitrary records to it. A rejected record must change
//! nothing, and the resulting map must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use paxos::placement::Map;

fuzz_target!(|data: &[u8]| {
    // No CBOR item starts with this byte.
    let mut pieces = data.split(|byte| *byte == 0xfe);
    let mut map = pieces.next().and_then(|bytes| Map::from_bytes(bytes).ok()).unwrap_or_default();
    for record in pieces {
        let before = map.clone();
        if map.apply_record(record).is_err() {
            assert_eq!(map, before);
        }
    }
    let _ = map.to_string();
    assert_eq!(Map::from_bytes(&map.to_bytes()), Ok(map));
});
