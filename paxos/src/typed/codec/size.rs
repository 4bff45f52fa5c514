//! A size of CBOR that is the same on all replicas, even if a release of the service has added an empty field on some. Whether a
//! command succeeds depends on it, so it must never change.

use ciborium_ll::Header;

use super::{
    SHALLOW,
    hashes::has_more,
    item::{TEXT, read_header},
};

/// A map with more entries is not a struct, so its empty entries count too.
const MAX_FIELDS: usize = 256;

/// About the length of `cbor`, without the fields that [`hashes`](super::hashes::hashes) ignores.
pub(in crate::typed) fn size(cbor: &[u8]) -> usize {
    item(&mut { cbor }, 2 * SHALLOW).unwrap_or(cbor.len())
}

/// Zero if the item is empty.
fn item(from: &mut &[u8], levels: usize) -> Option<usize> {
    const FALSE: u8 = 20;
    const NULL: u8 = 22;
    let before = from.len();
    Some(match read_header(from).ok()? {
        Header::Positive(0) | Header::Simple(FALSE | NULL) => 0,
        Header::Float(value) if value.to_bits() == 0 => 0,
        Header::Positive(_) | Header::Negative(_) | Header::Simple(_) | Header::Float(_) => {
            before - from.len()
        }
        Header::Bytes(length) | Header::Text(length) => from.split_off(..length?)?.len(),
        Header::Array(length) => array(from, length, levels.checked_sub(1)?)?,
        Header::Map(length) => map(from, length, levels.checked_sub(1)?)?,
        Header::Tag(_) => 1 + item(from, levels.checked_sub(1)?)?,
        Header::Break => return None,
    })
}

fn array(from: &mut &[u8], mut left: Option<usize>, levels: usize) -> Option<usize> {
    let mut size = 0;
    while has_more(from, &mut left) {
        size += item(from, levels)?.max(1);
    }
    Some(size)
}

fn map(from: &mut &[u8], mut left: Option<usize>, levels: usize) -> Option<usize> {
    let mut entries = 0;
    let mut filled = 0;
    let mut empty = 0;
    while has_more(from, &mut left) {
        let may_be_field = from.first()? >> 5 == TEXT;
        let key = item(from, levels)?;
        match item(from, levels)? {
            0 if may_be_field => empty += 1 + key,
            value => filled += 1 + key + value,
        }
        entries += 1;
    }
    Some(if entries > MAX_FIELDS { filled + empty } else { filled })
}
