//! A streaming `serde` deserializer for CBOR.

use std::{
    io::{self, BufRead, Read as _},
    string::String,
    vec::Vec,
};

use ciborium_ll::{
    Header,
    tag::{BIGNEG, BIGPOS},
};
use serde::de::{self, IntoDeserializer, Visitor, value::SeqDeserializer};

use super::{
    fault::Fault,
    item::{FALSE, NULL, POSITIVE, TRUE, UNDEFINED, read_header, split_header},
    writer::{TAG, TAGGED, UNTAGGED},
};

pub(super) struct Reader<R> {
    from: R,
    /// A header that has been peeked but not consumed.
    next: Option<Header>,
    max_levels: usize,
    level: usize,
}

impl<R: BufRead> Reader<R> {
    pub(super) const fn new(from: R, max_levels: usize) -> Self {
        Self { from, next: None, max_levels, level: 0 }
    }

    fn take(&mut self) -> Result<Header, Fault> {
        match self.next.take() {
            Some(item) => Ok(item),
            None => Ok(read_header(&mut self.from)?),
        }
    }

    fn peek(&mut self) -> Result<Header, Fault> {
        let item = self.take()?;
        self.next = Some(item);
        Ok(item)
    }

    /// Skips tags, except for bignums, when the target type does not ask for them.
    fn skip_tags(&mut self) -> Result<(), Fault> {
        while let Header::Tag(tag) = self.peek()?
            && ![BIGPOS, BIGNEG].contains(&tag)
        {
            self.next = None;
        }
        Ok(())
    }

    /// Reads the content of a string. The buffer grows with the bytes read, not with the announced length.
    fn content(&mut self, length: Option<usize>) -> Result<Vec<u8>, Fault> {
        let mut bytes = Vec::new();
        let Some(length) = length else {
            loop {
                match self.take()? {
                    Header::Bytes(Some(part)) | Header::Text(Some(part)) => {
                        bytes.extend(self.content(Some(part))?);
                    }
                    Header::Break => return Ok(bytes),
                    other => return Err(unexpected(other)),
                }
            }
        };
        if length <= 64 << 10 {
            bytes.reserve_exact(length);
            bytes.resize(length, 0);
            self.from.read_exact(&mut bytes)?;
            return Ok(bytes);
        }
        if (&mut self.from).take(length as u64).read_to_end(&mut bytes)? != length {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        Ok(bytes)
    }

    fn text(&mut self, length: Option<usize>) -> Result<String, Fault> {
        String::from_utf8(self.content(length)?).map_err(|_| Fault("invalid UTF-8 in a text string".into()))
    }

    fn big(&mut self) -> Result<u128, Fault> {
        let Header::Bytes(length) = self.take()? else {
            return Err(Fault("expected a byte string after a bignum tag".into()));
        };
        let bytes = self.content(length)?;
        if bytes.len() > 16 {
            return Err(Fault("an integer exceeds 128 bits".into()));
        }
        Ok(bytes.iter().fold(0, |number, byte| number << 8 | u128::from(*byte)))
    }

    /// Calls `read` one nesting level deeper.
    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, Fault>) -> Result<T, Fault> {
        if self.level == self.max_levels {
            return Err(Fault::too_deep(self.max_levels));
        }
        self.level += 1;
        let value = read(self)?;
        self.level -= 1;
        Ok(value)
    }

    fn array<'de, V: Visitor<'de>>(&mut self, length: Option<usize>, visitor: V) -> Result<V::Value, Fault> {
        self.nested(|reader| {
            let mut items = Items { reader, left: length };
            let value = visitor.visit_seq(&mut items)?;
            items.finish()?;
            Ok(value)
        })
    }

    fn map<'de, V: Visitor<'de>>(&mut self, length: Option<usize>, visitor: V) -> Result<V::Value, Fault> {
        self.nested(|reader| {
            let mut items = Items { reader, left: length };
            let value = visitor.visit_map(&mut items)?;
            items.finish()?;
            Ok(value)
        })
    }
}

fn unexpected(item: Header) -> Fault {
    Fault(match item {
        Header::Positive(number) => std::format!("unexpected number {number}"),
        Header::Negative(number) => std::format!("unexpected number -{}", u128::from(number) + 1),
        Header::Float(number) => std::format!("unexpected number {number}"),
        Header::Text(_) => "unexpected text".into(),
        Header::Bytes(_) => "unexpected bytes".into(),
        Header::Array(_) => "unexpected array".into(),
        Header::Map(_) => "unexpected map".into(),
        Header::Tag(_) => "unexpected tag".into(),
        Header::Simple(_) => "unexpected simple value".into(),
        Header::Break => "unexpected end of an array or map".into(),
    })
}

macro_rules! without_tags {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
            self.skip_tags()?;
            self.deserialize_any(visitor)
        }
    )*};
}

impl<'de, R: BufRead> de::Deserializer<'de> for &mut Reader<R> {
    type Error = Fault;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        match self.take()? {
            Header::Positive(number) => visitor.visit_u64(number),
            Header::Negative(number) => match i64::try_from(number) {
                Ok(number) => visitor.visit_i64(!number),
                Err(_) => visitor.visit_i128(!i128::from(number)),
            },
            Header::Float(number) => visitor.visit_f64(number),
            Header::Text(length) => visitor.visit_string(self.text(length)?),
            Header::Bytes(length) => visitor.visit_byte_buf(self.content(length)?),
            Header::Array(length) => self.array(length, visitor),
            Header::Map(length) => self.map(length, visitor),
            Header::Tag(BIGPOS) => visitor.visit_u128(self.big()?),
            Header::Tag(BIGNEG) => match i128::try_from(self.big()?) {
                Ok(number) => visitor.visit_i128(!number),
                Err(_) => Err(Fault("an integer exceeds 128 bits".into())),
            },
            Header::Tag(tag) => self.nested(|reader| visitor.visit_enum(Tagged { reader, tag: Some(tag) })),
            FALSE => visitor.visit_bool(false),
            TRUE => visitor.visit_bool(true),
            NULL => visitor.visit_unit(),
            UNDEFINED => {
                self.next = Some(NULL);
                visitor.visit_some(self)
            }
            other @ (Header::Simple(_) | Header::Break) => Err(unexpected(other)),
        }
    }

    without_tags! {
        deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 deserialize_f32 deserialize_f64
        deserialize_char deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf deserialize_unit
        deserialize_map
    }

    #[inline]
    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        if self.next.is_none()
            && let buffered = self.from.fill_buf()?
            && let Some((number, rest)) = split_header(buffered, POSITIVE)
        {
            let length = buffered.len() - rest.len();
            self.from.consume(length);
            return visitor.visit_u64(number);
        }
        self.deserialize_u64(visitor)
    }

    /// Avoids an allocation for each field.
    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        if let Header::Text(Some(length @ 1..)) = self.peek()?
            && let Some(Ok(name)) = self.from.fill_buf()?.get(..length).map(str::from_utf8)
        {
            let value = visitor.visit_str(name);
            self.next = None;
            self.from.consume(length);
            return value;
        }
        self.deserialize_str(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        match self.peek()? {
            NULL => {
                self.next = None;
                visitor.visit_none()
            }
            UNDEFINED => {
                self.next = Some(NULL);
                visitor.visit_some(self)
            }
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Fault> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Fault> {
        visitor.visit_newtype_struct(self)
    }

    /// A byte string is accepted as a sequence of `u8`.
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Fault> {
        self.skip_tags()?;
        let Header::Bytes(length) = self.peek()? else {
            return self.deserialize_any(visitor);
        };
        self.next = None;
        let bytes = self.content(length)?;
        visitor.visit_seq(SeqDeserializer::new(bytes.into_iter()))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Fault> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, Fault> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        if name == TAG {
            let tag = match self.peek()? {
                Header::Tag(tag) => self.next.take().map(|_| tag),
                _ => None,
            };
            return self.nested(|reader| visitor.visit_enum(Tagged { reader, tag }));
        }
        self.skip_tags()?;
        match self.peek()? {
            Header::Text(_) => visitor.visit_enum(Variant { reader: self, has_value: false }),
            Header::Map(Some(1)) => {
                self.next = None;
                self.nested(|reader| visitor.visit_enum(Variant { reader, has_value: true }))
            }
            other => Err(Fault(std::format!("{}, expected a variant of `{name}`", unexpected(other)))),
        }
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The elements of an array or map.
struct Items<'a, R> {
    reader: &'a mut Reader<R>,
    /// The number of remaining elements, or `None` if a break ends them.
    left: Option<usize>,
}

impl<R: BufRead> Items<'_, R> {
    #[inline]
    fn has_next(&mut self) -> Result<bool, Fault> {
        match &mut self.left {
            Some(0) => Ok(false),
            Some(left) => {
                *left -= 1;
                Ok(true)
            }
            None if self.reader.peek()? == Header::Break => {
                self.reader.next = None;
                self.left = Some(0);
                Ok(false)
            }
            None => Ok(true),
        }
    }

    fn finish(&mut self) -> Result<(), Fault> {
        if self.has_next()? {
            Err(Fault("an array or map has more items than expected".into()))
        } else {
            Ok(())
        }
    }
}

impl<'de, R: BufRead> de::SeqAccess<'de> for &mut Items<'_, R> {
    type Error = Fault;

    fn next_element_seed<T: de::DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Fault> {
        if self.has_next()? { seed.deserialize(&mut *self.reader).map(Some) } else { Ok(None) }
    }

    fn size_hint(&self) -> Option<usize> {
        self.left
    }
}

impl<'de, R: BufRead> de::MapAccess<'de> for &mut Items<'_, R> {
    type Error = Fault;

    fn next_key_seed<K: de::DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Fault> {
        if self.has_next()? { seed.deserialize(&mut *self.reader).map(Some) } else { Ok(None) }
    }

    fn next_value_seed<T: de::DeserializeSeed<'de>>(&mut self, seed: T) -> Result<T::Value, Fault> {
        seed.deserialize(&mut *self.reader)
    }

    fn size_hint(&self) -> Option<usize> {
        self.left
    }
}

/// An enum variant, encoded as its name or as a map from its name to its value.
struct Variant<'a, R> {
    reader: &'a mut Reader<R>,
    has_value: bool,
}

impl<R: BufRead> Variant<'_, R> {
    fn value(&mut self) -> Result<&mut Reader<R>, Fault> {
        if self.has_value {
            Ok(self.reader)
        } else {
            Err(Fault("expected a variant with a value, found a unit variant".into()))
        }
    }
}

impl<'de, R: BufRead> de::EnumAccess<'de> for Variant<'_, R> {
    type Error = Fault;
    type Variant = Self;

    fn variant_seed<V: de::DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Fault> {
        Ok((seed.deserialize(&mut *self.reader)?, self))
    }
}

impl<'de, R: BufRead> de::VariantAccess<'de> for Variant<'_, R> {
    type Error = Fault;

    fn unit_variant(self) -> Result<(), Fault> {
        if self.has_value { de::Deserialize::deserialize(self.reader) } else { Ok(()) }
    }

    fn newtype_variant_seed<T: de::DeserializeSeed<'de>>(mut self, seed: T) -> Result<T::Value, Fault> {
        seed.deserialize(self.value()?)
    }

    fn tuple_variant<V: Visitor<'de>>(mut self, _: usize, visitor: V) -> Result<V::Value, Fault> {
        de::Deserializer::deserialize_seq(self.value()?, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        mut self,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Fault> {
        de::Deserializer::deserialize_map(self.value()?, visitor)
    }
}

/// An optionally tagged value, presented as the magic enum that ciborium's types expect.
struct Tagged<'a, R> {
    reader: &'a mut Reader<R>,
    tag: Option<u64>,
}

impl<'de, R: BufRead> de::EnumAccess<'de> for Tagged<'_, R> {
    type Error = Fault;
    type Variant = Self;

    fn variant_seed<V: de::DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Fault> {
        let name = if self.tag.is_some() { TAGGED } else { UNTAGGED };
        Ok((seed.deserialize(IntoDeserializer::<Fault>::into_deserializer(name))?, self))
    }
}

impl<'de, R: BufRead> de::VariantAccess<'de> for Tagged<'_, R> {
    type Error = Fault;

    fn unit_variant(self) -> Result<(), Fault> {
        Err(Fault("expected a unit variant, found a tagged value".into()))
    }

    fn newtype_variant_seed<T: de::DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Fault> {
        seed.deserialize(self.reader)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Fault> {
        visitor.visit_seq(TagAndValue { tag: self.tag, reader: Some(self.reader) })
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &'static [&'static str], _: V) -> Result<V::Value, Fault> {
        Err(Fault("expected a struct variant, found a tagged value".into()))
    }
}

struct TagAndValue<'a, R> {
    tag: Option<u64>,
    reader: Option<&'a mut Reader<R>>,
}

impl<'de, R: BufRead> de::SeqAccess<'de> for TagAndValue<'_, R> {
    type Error = Fault;

    fn next_element_seed<T: de::DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Fault> {
        if let Some(tag) = self.tag.take() {
            return seed.deserialize(tag.into_deserializer()).map(Some);
        }
        self.reader.take().map(|reader| seed.deserialize(reader)).transpose()
    }
}
