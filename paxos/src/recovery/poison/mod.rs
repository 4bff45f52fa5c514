//! Poison commands: chosen commands that make `apply` fail, crash the process or never return.
//!
//! This module holds what a running node and an offline [replay](crate::replay) share: the two records that a
//! node stores per group, and the context in which a state machine applies a run.

mod progress;
pub(crate) mod scope;
mod skips;

use alloc::{string::ToString, vec::Vec};

use serde::{Serialize, de::DeserializeOwned};

#[cfg(feature = "runtime")]
pub(crate) use self::{progress::Attempt, skips::Skip};
pub(crate) use self::{
    progress::{Cause, Progress},
    skips::Skips,
};
use crate::{
    snapshot::{Metadata, SnapshotError, SnapshotStore},
    types::{GroupId, Slot},
};

const FORMAT: u8 = 1;

/// Encodes a record as `format u8, CBOR, crc32c u32`.
pub(crate) fn encode(record: &impl Serialize) -> Vec<u8> {
    let mut bytes = alloc::vec![FORMAT];
    ciborium::into_writer(record, &mut bytes).expect("plain fields can be encoded into memory");
    let checksum = crc32c::crc32c(&bytes);
    bytes.extend(checksum.to_le_bytes());
    bytes
}

/// Ignores trailing bytes, which an earlier, longer record may have left.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let mut rest = bytes.strip_prefix(&[FORMAT])?;
    let record = ciborium::from_reader(&mut rest).ok()?;
    let checked = bytes.get(..bytes.len() - rest.len())?;
    let checksum = rest.first_chunk()?;
    (crc32c::crc32c(checked) == u32::from_le_bytes(*checksum)).then_some(record)
}

/// Reads a group's records. A store without metadata has empty ones.
pub(crate) fn load(store: &dyn SnapshotStore, group: GroupId) -> Result<(Progress, Skips), SnapshotError> {
    let Some(store) = store.metadata() else { return Ok(Default::default()) };
    // The progress is never synced, so a power failure may have torn it.
    let progress = store.read_metadata(group, Metadata::Progress)?.and_then(|bytes| decode(&bytes));
    let skips = match store.read_metadata(group, Metadata::Skips)? {
        None => Skips::default(),
        Some(bytes) => decode(&bytes).ok_or_else(|| SnapshotError::Damaged {
            group,
            upto: Slot::ZERO,
            detail: "the list of skipped commands is unreadable, and the log cannot be applied without it; \
                     copy the group's `skips` file from another node"
                .to_string(),
        })?,
    };
    Ok((progress.unwrap_or_default(), skips))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_survives_trailing_bytes_but_no_damage() {
        let bytes = encode(&(7_u64, "text"));
        let read = |bytes: &[u8]| decode::<(u64, alloc::string::String)>(bytes);
        assert_eq!(read(&[&bytes[..], b"left over"].concat()), Some((7, "text".into())));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!((read(&damaged), read(&bytes[..at])), (None, None), "byte {at}");
        }
    }
}
