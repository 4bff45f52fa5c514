//! Reads arbitrary archive objects. The first byte selects the layer: the container with valid lengths and
//! checksums, the content of an object, or the names in a listing.
#![no_main]

use libfuzzer_sys::fuzz_target;
use paxos_server::fuzz_archive;

const NAME: &str = "name";

/// Splits `data` at each `0xfe` into the header's fields and the blocks.
fn sealed(data: &[u8]) -> Vec<u8> {
    let mut pieces = data.split(|byte| *byte == 0xfe);
    let mut header = [b"pxarchiv", pieces.next().unwrap_or_default()].concat();
    header.resize(50, 0);
    let mut object = Vec::new();
    let mut checksum = crc32c::crc32c(NAME.as_bytes());
    for part in [header].into_iter().chain(pieces.map(with_length)) {
        checksum = crc32c::crc32c_append(checksum, &part);
        object.extend(part);
        object.extend(checksum.to_le_bytes());
    }
    object
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_le_bytes(), bytes].concat()
}

fuzz_target!(|data: &[u8]| {
    match data {
        [0, stored @ ..] => {
            fuzz_archive::container(NAME, stored);
            fuzz_archive::container(NAME, &sealed(stored));
        }
        [1, content @ ..] => {
            fuzz_archive::content(content);
            let end_of_header = content.iter().position(|byte| *byte == 0xfe).unwrap_or(content.len());
            let entries = content.get(end_of_header + 1..).unwrap_or_default();
            fuzz_archive::content(&[&with_length(&content[..end_of_header]), entries].concat());
        }
        [2, names @ ..] => {
            let text = String::from_utf8_lossy(names);
            let mut directories = text.lines().map(|line| line.split(' ').collect::<Vec<_>>());
            let directories = [(); 3].map(|()| directories.next().unwrap_or_default());
            fuzz_archive::listing(directories.each_ref().map(Vec::as_slice));
        }
        _ => {}
    }
});
