//! Verifies arbitrary backup files of a service, both raw and as parts with valid lengths and checksums.
#![no_main]

use libfuzzer_sys::fuzz_target;
use paxos_server::fuzz_backup;

/// Splits `data` at each `0xfd` into parts, and those at each `0xfe` into blocks.
fn sealed(data: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    for part in data.split(|byte| *byte == 0xfd) {
        file.extend(b"PXBACKUP\x01");
        let mut checksum = 0;
        for block in part.split(|byte| *byte == 0xfe) {
            let length = (block.len() as u32).to_le_bytes();
            checksum = crc32c::crc32c_append(crc32c::crc32c_append(checksum, &length), block);
            file.extend([&length, &checksum.to_le_bytes(), block].concat());
        }
    }
    file
}

fuzz_target!(|data: &[u8]| {
    fuzz_backup(data);
    fuzz_backup(&sealed(data));
});
