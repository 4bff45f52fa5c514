//! A *version* is the file that lists a keyspace's tables. fjall does not verify it, and after damage it may delete the
//! tables that seem unlisted, or abort the process.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use xxhash_rust::xxh3::xxh3_128;

use super::error::to_io;

/// The path and the checksum of the current version. `None` if the file that names it is missing or too short.
pub(super) fn current(keyspace: &Path) -> io::Result<Option<(PathBuf, u128)>> {
    let bytes = match paxos::internal::directory::with_descriptors(|| fs::read(keyspace.join("current"))) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        read => read?,
    };
    let parse = || {
        let (number, rest) = bytes.split_first_chunk()?;
        let path = keyspace.join(format!("v{}", u64::from_le_bytes(*number)));
        Some((path, u128::from_le_bytes(*rest.first_chunk()?)))
    };
    Ok(parse())
}

/// Verifies the current version of each keyspace in a store.
pub(super) fn verify_all(directory: &Path) -> io::Result<()> {
    for keyspace in fs::read_dir(directory.join("keyspaces")).into_iter().flatten() {
        let Some((path, checksum)) = current(&keyspace?.path())? else { continue };
        if xxh3_128(&fs::read(&path).map_err(|error| to_io(error.into()))?) != checksum {
            let why = format!("{} does not match its checksum", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BlobId, BlobStore as _, fjall::FjallBlobs};

    #[test]
    fn a_flipped_bit_in_a_version_is_damage_and_deletes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let id = BlobId { group: 0, number: 1 };
        let store = FjallBlobs::open(directory.path()).unwrap();
        store.put(&[(id, &[7; 1000])]).unwrap();
        store.flush().unwrap();
        drop(store);
        for keyspace in ["keyspaces/0", "keyspaces/1"] {
            let (path, _) = current(&directory.path().join(keyspace)).unwrap().unwrap();
            let intact = fs::read(&path).unwrap();
            for at in 0..intact.len() {
                let mut damaged = intact.clone();
                damaged[at] ^= 1 << (at % 8);
                fs::write(&path, damaged).unwrap();
                let error = FjallBlobs::open(directory.path()).unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::InvalidData, "byte {at} of {keyspace}: {error}");
            }
            fs::write(&path, intact).unwrap();
        }
        assert_eq!(FjallBlobs::open(directory.path()).unwrap().get(id).unwrap().unwrap(), [7; 1000][..]);
    }
}
