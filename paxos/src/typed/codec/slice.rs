//! A fast deserializer for the common forms of CBOR in a slice.
//!
//! It calls a visitor as the full deserializer would, or gives up: on tags, `undefined`, chunked strings, and any error. The full
//! one then decides, so it alone defines what decodes, and words the errors.

use std::fmt;

use ciborium_ll::Header;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Visitor};

use super::{
    item::{
        ARRAY, BYTES, DOUBLE, MAP, NEGATIVE, ONE_BYTE, POSITIVE, SIMPLE, TEXT, read_header, split_header,
    },
    writer::TAG,
};

const FALSE: u8 = 0xf4;
const TRUE: u8 = 0xf5;
const NULL: u8 = 0xf6;
const UNDEFINED: u8 = 0xf7;
const BREAK: u8 = 0xff;
const INDEFINITE: u8 = 31;
/// ciborium lends no longer strings.
const MAX_BORROWED_BYTES: usize = 4_096;
/// Far below the limits of the full deserializers, which count differently.
const MAX_LEVELS: u8 = 100;

/// The full deserializer that defines the result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    Ciborium,
    Reader,
}

/// The value that spans all of `bytes`.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8], dialect: Dialect) -> Option<T> {
    let mut slice = Slice { rest: bytes, name: "", dialect, level: 0, has_given_up: false };
    T::deserialize(&mut slice).ok().filter(|_| slice.rest.is_empty() && !slice.has_given_up)
}

#[derive(Debug, thiserror::Error)]
#[error("uncommon or invalid CBOR")]
struct GaveUp;

impl de::Error for GaveUp {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self
    }
}

type Result<T> = core::result::Result<T, GaveUp>;

#[derive(Clone, Copy)]
struct Slice<'a> {
    rest: &'a [u8],
    /// The field that probably comes next. Comparing is faster than validating UTF-8.
    name: &'static str,
    dialect: Dialect,
    level: u8,
    /// A visitor may swallow the error.
    has_given_up: bool,
}

impl<'a> Slice<'a> {
    #[inline]
    fn require<T>(&mut self, value: Option<T>) -> Result<T> {
        value.ok_or_else(|| {
            self.rest = &[];
            self.has_given_up = true;
            GaveUp
        })
    }

    #[inline]
    fn major(&self) -> Option<u8> {
        self.rest.first().map(|first| first >> 5)
    }

    /// Consumes `byte` if it is next.
    #[inline]
    fn skip(&mut self, byte: u8) -> bool {
        self.rest.strip_prefix(&[byte]).map(|rest| self.rest = rest).is_some()
    }

    #[inline(always)]
    fn argument(&mut self, major: u8) -> Result<u64> {
        let (argument, rest) = self.require(split_header(self.rest, major))?;
        self.rest = rest;
        Ok(argument)
    }

    #[inline]
    fn content(&mut self, major: u8, max_bytes: usize) -> Result<&'a [u8]> {
        let length = usize::try_from(self.argument(major)?).ok().filter(|length| *length <= max_bytes);
        let content = length.and_then(|length| self.rest.split_off(..length));
        self.require(content)
    }

    #[inline]
    fn text(&mut self, max_bytes: usize) -> Result<&'a str> {
        let bytes = self.content(TEXT, max_bytes)?;
        if bytes == self.name.as_bytes() { Ok(self.name) } else { self.require(str::from_utf8(bytes).ok()) }
    }

    /// Whether the full deserializer lends the next string to a visitor that takes any type.
    fn is_lent(&self, major: u8) -> bool {
        self.dialect == Dialect::Ciborium
            && split_header(self.rest, major).is_some_and(|(length, _)| length <= MAX_BORROWED_BYTES as u64)
    }

    #[inline]
    fn float(&mut self) -> Result<f64> {
        let value = if self.skip(DOUBLE) {
            self.rest.split_off(..8).and_then(|bytes| bytes.try_into().ok()).map(f64::from_be_bytes)
        } else if let Ok(Header::Float(value)) = read_header(&mut self.rest) {
            Some(value)
        } else {
            None
        };
        self.require(value)
    }

    #[inline]
    fn open(&mut self, major: u8, names: &'static [&'static str]) -> Result<Items<'_, 'a>> {
        let is_indefinite = self.skip(major << 5 | INDEFINITE);
        let left = if is_indefinite { 0 } else { self.argument(major)? };
        let left = self.require(
            usize::try_from(left).ok().filter(|left| *left <= self.rest.len() && self.level < MAX_LEVELS),
        )?;
        let slice = Self { level: self.level + 1, ..*self };
        self.has_given_up = true;
        Ok(Items { outer: self, slice, left, is_indefinite, names })
    }
}

macro_rules! forward {
    ($($($method:ident($($argument:ty),*))+ => $target:ident;)*) => {$($(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $(_: $argument,)* visitor: V) -> Result<V::Value> {
            self.$target(visitor)
        }
    )+)*};
}

impl<'de> de::Deserializer<'de> for &mut Slice<'_> {
    type Error = GaveUp;

    forward! {
        deserialize_u16() deserialize_u32() => deserialize_u64;
        deserialize_i8() deserialize_i16() deserialize_i32() => deserialize_i64;
        deserialize_f32() => deserialize_f64;
        deserialize_identifier() => deserialize_str;
        deserialize_ignored_any() => deserialize_any;
        deserialize_unit_struct(&'static str) => deserialize_unit;
        deserialize_tuple(usize) deserialize_tuple_struct(&'static str, usize) => deserialize_seq;
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match (self.major(), self.rest) {
            (Some(POSITIVE), _) => self.deserialize_u64(visitor),
            (Some(NEGATIVE), _) => self.deserialize_i64(visitor),
            (Some(BYTES), _) if self.is_lent(BYTES) => self.deserialize_bytes(visitor),
            (Some(BYTES), _) => self.deserialize_byte_buf(visitor),
            (Some(TEXT), _) if self.is_lent(TEXT) => self.deserialize_str(visitor),
            (Some(TEXT), _) => self.deserialize_string(visitor),
            (Some(ARRAY), _) => self.deserialize_seq(visitor),
            (Some(MAP), _) => self.deserialize_map(visitor),
            (_, [FALSE | TRUE, ..]) => self.deserialize_bool(visitor),
            (_, [NULL, ..]) if self.dialect == Dialect::Ciborium => self.deserialize_option(visitor),
            (_, [NULL, ..]) => self.deserialize_unit(visitor),
            (Some(SIMPLE), _) => self.deserialize_f64(visitor),
            _ => self.require(None),
        }
    }

    #[inline]
    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let value = self.skip(TRUE);
        if value || self.skip(FALSE) { visitor.visit_bool(value) } else { self.require(None) }
    }

    /// Leaves the wider forms to the full deserializer, which keeps the loop of a `Vec<u8>` short.
    #[inline]
    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let ([ONE_BYTE, number, rest @ ..] | [number @ ..ONE_BYTE, rest @ ..]) = self.rest else {
            return self.require(None);
        };
        self.rest = rest;
        visitor.visit_u64((*number).into())
    }

    #[inline]
    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u64(self.argument(POSITIVE)?)
    }

    #[inline]
    fn deserialize_i64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let is_negative = self.major() == Some(NEGATIVE);
        let argument = self.argument(if is_negative { NEGATIVE } else { POSITIVE })?;
        if !is_negative && self.dialect == Dialect::Reader {
            return visitor.visit_u64(argument);
        }
        let number = self.require(i64::try_from(argument).ok())?;
        visitor.visit_i64(if is_negative { !number } else { number })
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.dialect {
            Dialect::Ciborium => visitor.visit_u128(self.argument(POSITIVE)?.into()),
            Dialect::Reader => self.deserialize_u64(visitor),
        }
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.dialect {
            Dialect::Ciborium => visitor.visit_i128(<i64 as de::Deserialize>::deserialize(self)?.into()),
            Dialect::Reader => self.deserialize_i64(visitor),
        }
    }

    #[inline]
    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_f64(self.float()?)
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let text = self.text(size_of::<char>())?;
        match self.dialect {
            Dialect::Ciborium => visitor.visit_char(self.require(text.parse().ok())?),
            Dialect::Reader => visitor.visit_str(text),
        }
    }

    #[inline]
    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_str(self.text(MAX_BORROWED_BYTES)?)
    }

    #[inline]
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_string(self.text(usize::MAX)?.into())
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_bytes(self.content(BYTES, MAX_BORROWED_BYTES)?)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_byte_buf(self.content(BYTES, usize::MAX)?.into())
    }

    #[inline]
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.rest {
            [] | [UNDEFINED, ..] => self.require(None),
            [NULL, rest @ ..] => {
                self.rest = rest;
                visitor.visit_none()
            }
            _ => visitor.visit_some(self),
        }
    }

    #[inline]
    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.skip(NULL) { visitor.visit_unit() } else { self.require(None) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let value = visitor.visit_seq(self.open(ARRAY, &[])?);
        self.require(value.ok())
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_struct("", &[], visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let value = visitor.visit_map(self.open(MAP, names)?);
        self.require(value.ok())
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let has_value = self.skip(MAP << 5 | 1);
        if name == TAG || self.level == MAX_LEVELS || self.major() != Some(TEXT) {
            return self.require(None);
        }
        self.level += 1;
        let value = visitor.visit_enum(Variant { slice: self, has_value });
        self.level -= 1;
        self.require(value.ok())
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The elements of an array or map.
///
/// The visitor owns them, so that its loop keeps the position in registers. Behind a reference, the position
/// would be stored after each element, which doubles the time for a `Vec<u8>`.
struct Items<'s, 'a> {
    /// Gets the position back when the items are dropped, and counts as having given up until then.
    outer: &'s mut Slice<'a>,
    slice: Slice<'a>,
    left: usize,
    /// More follow, up to a break.
    is_indefinite: bool,
    /// The remaining fields of a struct.
    names: &'static [&'static str],
}

impl Drop for Items<'_, '_> {
    #[inline]
    fn drop(&mut self) {
        self.outer.rest = self.slice.rest;
        self.outer.has_given_up = self.slice.has_given_up || self.left > 0 || self.is_indefinite;
    }
}

impl<'de> de::SeqAccess<'de> for Items<'_, '_> {
    type Error = GaveUp;

    #[inline(always)]
    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        if self.left > 0 {
            self.left -= 1;
        } else if !self.is_indefinite || self.slice.has_given_up || self.slice.skip(BREAK) {
            self.is_indefinite = false;
            return Ok(None);
        }
        seed.deserialize(&mut self.slice).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        (!self.is_indefinite).then_some(self.left)
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, '_> {
    type Error = GaveUp;

    #[inline]
    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        self.slice.name = self.names.split_off_first().unwrap_or(&"");
        de::SeqAccess::next_element_seed(self, seed)
    }

    #[inline]
    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value> {
        seed.deserialize(&mut self.slice)
    }

    fn size_hint(&self) -> Option<usize> {
        de::SeqAccess::size_hint(self)
    }
}

struct Variant<'s, 'a> {
    slice: &'s mut Slice<'a>,
    has_value: bool,
}

impl<'s, 'a> Variant<'s, 'a> {
    #[inline]
    fn expect(self, has_value: bool) -> Result<&'s mut Slice<'a>> {
        self.slice.require((self.has_value == has_value).then_some(()))?;
        Ok(self.slice)
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, '_> {
    type Error = GaveUp;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self)> {
        Ok((seed.deserialize(&mut *self.slice)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, '_> {
    type Error = GaveUp;

    fn unit_variant(self) -> Result<()> {
        self.expect(false).map(drop)
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(self.expect(true)?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        de::Deserializer::deserialize_seq(self.expect(true)?, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, names: &'static [&'static str], visitor: V) -> Result<V::Value> {
        de::Deserializer::deserialize_struct(self.expect(true)?, "", names, visitor)
    }
}
