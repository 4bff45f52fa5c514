//! The size of an engine's files.

use std::{fs, io, path::Path};

/// The bytes allocated to the files under `path`. An engine may delete files during the walk.
pub(crate) fn disk_usage(path: &Path) -> io::Result<u64> {
    let usage = fs::metadata(path).and_then(|metadata| {
        if !metadata.is_dir() {
            return Ok(allocated(&metadata));
        }
        fs::read_dir(path)?.map(|entry| disk_usage(&entry?.path())).sum()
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
