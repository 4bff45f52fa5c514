//! The values of a key-value service.

use std::{
    format,
    string::{String, ToString},
    vec::Vec,
};

use serde::{Serialize, de::DeserializeOwned};

use super::codec;

/// The CBOR of a value that can be read back, and its digest. Order counts in that, but not a field that is zero or empty, which an
/// upgrade may add.
pub fn encode<V: Serialize + DeserializeOwned>(value: &V) -> Result<(Vec<u8>, u64), String> {
    let (bytes, digest) = codec::encode_with_sparse_digest(value).map_err(|why| why.to_string())?;
    decode::<V>(&bytes).map_err(|why| format!("it cannot be read back: {why}"))?;
    Ok((bytes, digest))
}

/// Reads what [`encode`] has written.
pub fn decode<V: DeserializeOwned>(bytes: &[u8]) -> Result<V, String> {
    codec::decode(bytes).map_err(|why| why.to_string())
}
