//! The data types, as typed views of a record's string or tables.
//!
//! This layer knows nothing of arguments, replies, costs or events.

pub(crate) mod bitfield;
pub(crate) mod changes;
mod dictionary;
pub(crate) mod float;
pub(crate) mod geohash;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod lcs;
pub(crate) mod list;
pub(crate) mod long_double;
pub(crate) mod parts;
pub(crate) mod producers;
pub(crate) mod set;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod zset;

pub(crate) use self::{
    bitfield::BitField,
    geohash::{Area, Point, Polygon, Shape},
    hash::{Field, Hash, HashMut},
    hyperloglog::{Sketch, Union, cached_count},
    lcs::{Match, Subsequence},
    list::{End, List, ListMut, Work},
    long_double::LongDouble,
    parts::{extras, parts},
    set::{Set, SetMut, fits_intset},
    stream::{
        Consumer, Delivery, Entry, Group, Id, Pending, ReadProgress, Stream, StreamMut, encode_fields,
        unsigned,
    },
    string::{Bitwise, count_ones, first_bit, is_set, mask, substring},
    zset::{AddOptions, Added, SCORE_BYTES, Scored, SortedSet, SortedSetMut},
};
