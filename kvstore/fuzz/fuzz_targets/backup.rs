//! Reads arbitrary backups, both raw and as blocks with valid lengths and checksums. Whatever is read to its
//! end must round-trip.
#![no_main]

use kvstore::backup::{FileError, Reader, Writer};
use libfuzzer_sys::fuzz_target;

/// Splits `data` at each `0xfe` into blocks, whose first byte is their kind.
fn sealed(data: &[u8]) -> Vec<u8> {
    let mut file = b"kvbackup".to_vec();
    let mut checksum = crc32c::crc32c(&file);
    for (kind, payload) in data.split(|byte| *byte == 0xfe).filter_map(<[u8]>::split_first) {
        let block = [&[*kind][..], &(payload.len() as u32).to_le_bytes(), payload].concat();
        checksum = crc32c::crc32c_append(checksum, &block);
        file.extend(block);
        file.extend(checksum.to_le_bytes());
    }
    file
}

fn copy(file: &[u8]) -> Result<Vec<u8>, FileError> {
    let mut reader = Reader::open(file)?;
    let _ = (reader.header().keys(), reader.header().bytes());
    let mut copy = Vec::new();
    let mut writer = Writer::new(&mut copy, reader.header())?;
    while let Some(record) = reader.record()? {
        writer.record(&record)?;
    }
    reader.libraries().iter().try_for_each(|source| writer.library(source))?;
    writer.end()?;
    Ok(copy)
}

fuzz_target!(|data: &[u8]| {
    let _ = copy(data);
    if let Ok(file) = copy(&sealed(data)) {
        assert_eq!(copy(&file).expect("a backup can be read back"), file);
    }
});
