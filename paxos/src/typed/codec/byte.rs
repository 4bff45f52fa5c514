//! Recognizes the elements of a `Vec<u8>`, which `serde` passes one by one.

use std::{any::type_name, fmt};

use serde::ser::{Impossible, Serialize, Serializer};

/// The optimizer makes it a constant. A wrong "no" only costs time.
pub(super) fn is_byte<T>() -> bool {
    type_name::<T>() == "&u8"
}

pub(super) fn of(value: &impl Serialize) -> Option<u8> {
    value.serialize(Byte).ok()
}

struct Byte;

type Never = Impossible<u8, fmt::Error>;
type Name = &'static str;

macro_rules! refuse {
    ($result:ty: $($method:ident $(<$type:ident>)? ($($argument:ty),*))*) => {$(
        fn $method$(<$type: Serialize + ?Sized>)?(self, $(_: $argument),*) -> Result<$result, fmt::Error> {
            Err(fmt::Error)
        }
    )*};
}

impl Serializer for Byte {
    type Ok = u8;
    type Error = fmt::Error;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Never;
    type SerializeStructVariant = Never;

    #[inline]
    fn serialize_u8(self, value: u8) -> Result<u8, fmt::Error> {
        Ok(value)
    }

    refuse! {
        u8: serialize_bool(bool) serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_u16(u16)
        serialize_u32(u32) serialize_u64(u64) serialize_f32(f32) serialize_f64(f64) serialize_char(char) serialize_str(&str)
        serialize_bytes(&[u8]) serialize_none() serialize_some<T>(&T) serialize_unit() serialize_unit_struct(Name)
        serialize_unit_variant(Name, u32, Name) serialize_newtype_struct<T>(Name, &T) serialize_newtype_variant<T>(Name, u32, Name, &T)
    }

    refuse! {
        Never: serialize_seq(Option<usize>) serialize_tuple(usize) serialize_tuple_struct(Name, usize)
        serialize_tuple_variant(Name, u32, Name, usize) serialize_map(Option<usize>) serialize_struct(Name, usize)
        serialize_struct_variant(Name, u32, Name, usize)
    }
}
