//! Shorthands for writing replies.

use bytes::BytesMut;

use crate::resp::write;

/// Writes bulk strings, without a header.
pub(super) fn texts(reply: &mut BytesMut, texts: &[&str]) {
    texts.iter().for_each(|text| write::bulk(reply, text.as_bytes()));
}

/// Writes an array of bulk strings.
pub(super) fn list(reply: &mut BytesMut, items: &[impl AsRef<[u8]>]) {
    write::array(reply, items.len());
    items.iter().for_each(|item| write::bulk(reply, item.as_ref()));
}

/// Writes one entry of a map.
pub(super) fn number_field(reply: &mut BytesMut, name: &str, value: u64) {
    write::bulk(reply, name.as_bytes());
    write::count(reply, value);
}
