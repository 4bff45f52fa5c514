//! The values of a key-value service.

use std::{
    format,
    string::{String, ToString},
    vec::Vec,
};

use serde::{Serialize, de::DeserializeOwned};

use super::codec;
pub use super::codec::Hashes;

/// The CBOR of a value that can be read back, and the digest that release 0.2.5 compares. The Rust type decides whether order
/// counts in that.
pub fn encode<V: Serialize + DeserializeOwned>(value: &V) -> Result<(Vec<u8>, u64), String> {
    let (bytes, digest) = codec::encode_with_sparse_digest(value).map_err(|why| why.to_string())?;
    decode::<V>(&bytes).map_err(|why| format!("it cannot be read back: {why}"))?;
    Ok((bytes, digest))
}

/// Reads what [`encode`] has written.
pub fn decode<V: DeserializeOwned>(bytes: &[u8]) -> Result<V, String> {
    codec::decode(bytes).map_err(|why| why.to_string())
}

/// The hashes of what [`encode`] has written. A field that is zero or empty does not count, because an upgrade may add it.
pub fn hashes(bytes: &[u8]) -> Hashes {
    codec::hashes::<true>(bytes)
}

/// About the length of what [`encode`] has written, without such fields.
pub fn size(bytes: &[u8]) -> usize {
    codec::size(bytes)
}
