//! An input that is read once: a file, a pipe, or standard input.

use std::{
    fs::File,
    io::{self, BufReader, Cursor, Read},
    os::fd::AsFd as _,
    path::Path,
};

/// The first bytes of each format, and the command that decompresses it.
const COMPRESSIONS: [(&[u8], &str); 6] = [
    (b"\x1f\x8b", "gzip -dc"),
    (b"\x28\xb5\x2f\xfd", "zstd -dc"),
    (b"\xfd7zX", "xz -dc"),
    (b"BZh", "bzip2 -dc"),
    (b"\x04\x22\x4d\x18", "lz4 -dc"),
    (b"PK\x03\x04", "unzip -p"),
];

/// Opens `path`, or standard input for `-`. A compressed input is an error.
pub fn open_input(path: &Path) -> io::Result<impl Read + Send + use<>> {
    Ok(open_sized_input(path)?.0)
}

/// Also returns the size, which is 0 for a pipe.
pub(crate) fn open_sized_input(path: &Path) -> io::Result<(impl Read + Send + use<>, u64)> {
    let file = if path == Path::new("-") {
        io::stdin().as_fd().try_clone_to_owned()?.into()
    } else {
        File::open(path)?
    };
    let metadata = file.metadata()?;
    let mut head = Vec::new();
    (&file).take(4).read_to_end(&mut head)?;
    refuse_compressed(&head)?;
    let bytes = if metadata.is_file() { metadata.len() } else { 0 };
    Ok((BufReader::with_capacity(256 << 10, Cursor::new(head).chain(file)), bytes))
}

/// Fails with directions if `head` begins a compressed file.
pub fn refuse_compressed(head: &[u8]) -> io::Result<()> {
    let Some((_, command)) = COMPRESSIONS.iter().find(|(magic, _)| head.starts_with(magic)) else {
        return Ok(());
    };
    Err(io::Error::new(
        io::ErrorKind::InvalidData,
        format!("it is compressed; decompress it with '{command} FILE'"),
    ))
}
