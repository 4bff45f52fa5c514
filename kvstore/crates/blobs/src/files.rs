//! The size and format of an engine's files.

use std::{fs, io, path::Path};

/// The error for a store that is intact, but was written by another version of its engine.
#[cfg(feature = "fjall")]
pub(crate) fn unsupported_format(detail: impl std::fmt::Display) -> io::Error {
    let advice = "it was left unchanged, so run the release that wrote it, or rebuild this node";
    io::Error::new(io::ErrorKind::Unsupported, format!("its format is not supported ({detail}); {advice}"))
}

/// The bytes allocated to the files under `path`. An engine may delete files during the walk.
pub(crate) fn disk_usage(path: &Path) -> io::Result<u64> {
    let usage = fs::metadata(path).and_then(|metadata| {
        if !metadata.is_dir() {
            return Ok(allocated(&metadata));
        }
        paxos::internal::directory::with_descriptors(|| fs::read_dir(path))?
            .map(|entry| disk_usage(&entry?.path()))
            .sum()
    });
    match usage {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        usage => usage,
    }
}

/// Both engines create sparse files, whose length overstates their size.
#[cfg(unix)]
fn allocated(metadata: &fs::Metadata) -> u64 {
    std::os::unix::fs::MetadataExt::blocks(metadata) * 512
}

#[cfg(not(unix))]
fn allocated(metadata: &fs::Metadata) -> u64 {
    metadata.len()
}
