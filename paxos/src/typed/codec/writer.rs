//! A `serde` serializer that emits CBOR items, either to encode them or to hash them.

use std::vec::Vec;

use ciborium_ll::{
    Header,
    tag::{BIGNEG, BIGPOS},
};
use serde::ser::{self, Serialize};

use super::{
    byte,
    fault::Fault,
    item::{FALSE, MAX_NUMBERS, NULL, Output, Sink, TRUE, UNDEFINED, read_header},
    order::{Order, Stored, Tracker, is_hash_set},
};

/// The magic names by which ciborium's types mark CBOR tags.
pub(super) const TAG: &str = "@@TAG@@";
pub(super) const TAGGED: &str = "@@TAGGED@@";
pub(super) const UNTAGGED: &str = "@@UNTAGGED@@";

pub(super) struct Writer<S> {
    to: S,
    max_levels: usize,
    level: usize,
    /// How many `Some`s directly wrap the next value.
    somes: u8,
    tracker: Tracker,
}

impl<S: Sink> Writer<S> {
    pub(super) const fn new(to: S, max_levels: usize) -> Self {
        Self { to, max_levels, level: 0, somes: 0, tracker: Tracker::OFF }
    }

    /// Serializes a whole state into a sink that needs to know the order.
    pub(super) fn tracking<T: Serialize>(state: &T, to: &mut S, max_levels: usize) -> Result<(), Fault> {
        Tracker::run::<T, _>(&mut |tracker| {
            state.serialize(&mut Writer { tracker, ..Writer::new(&mut *to, max_levels) })
        })
    }

    fn part<T: Serialize + ?Sized>(&mut self, value: &T, stored: Stored) -> Result<(), Fault> {
        if S::NEEDS_ORDER {
            self.tracker.enter(value, stored);
        }
        value.serialize(self)
    }

    #[inline(always)]
    fn item(&mut self, item: Header) -> Result<(), Fault> {
        self.somes = 0;
        Ok(self.to.item(item)?)
    }

    #[inline]
    fn text(&mut self, text: &str) -> Result<(), Fault> {
        self.item(Header::Text(Some(text.len())))?;
        Ok(self.to.content(text.as_bytes())?)
    }

    fn big(&mut self, tag: u64, number: u128) -> Result<(), Fault> {
        let bytes = number.to_be_bytes();
        let digits = &bytes[number.leading_zeros() as usize / 8..];
        self.item(Header::Tag(tag))?;
        self.item(Header::Bytes(Some(digits.len())))?;
        Ok(self.to.content(digits)?)
    }

    /// Starts an array or map.
    fn open(&mut self, item: Header, order: Order) -> Result<(), Fault> {
        if self.level == self.max_levels {
            return Err(Fault::too_deep(self.max_levels));
        }
        self.level += 1;
        if S::NEEDS_ORDER {
            self.to.order(order);
        }
        self.item(item)
    }

    /// Starts a tuple or a struct.
    fn open_fields(&mut self, item: Header) -> Result<Items<'_, S>, Fault> {
        let order = if matches!(item, Header::Map(_)) { Order::Named } else { Order::Significant };
        self.open_items(item, |tracker| (order, tracker.fields()))
    }

    fn open_items(
        &mut self,
        item: Header,
        classify: impl FnOnce(&Tracker) -> (Order, Stored),
    ) -> Result<Items<'_, S>, Fault> {
        let (order, stored) =
            if S::NEEDS_ORDER { classify(&self.tracker) } else { (Order::Ignored, Stored::None) };
        self.open(item, order)?;
        let is_indefinite = matches!(item, Header::Array(None) | Header::Map(None));
        Ok(Items { writer: self, levels: 1, is_indefinite, is_tag: false, stored })
    }

    /// Starts a tuple or struct variant, encoded as a map from its name to its fields.
    fn open_variant(&mut self, variant: &str, fields: Header) -> Result<Items<'_, S>, Fault> {
        self.open(Header::Map(Some(1)), Order::Variant)?;
        self.text(variant)?;
        Ok(Items { levels: 2, ..self.open_fields(fields)? })
    }
}

macro_rules! as_wider {
    ($($method:ident($from:ty) => $wider:ident;)*) => {$(
        fn $method(self, value: $from) -> Result<(), Fault> {
            self.$wider(value.into())
        }
    )*};
}

impl<'a, S: Sink> ser::Serializer for &'a mut Writer<S> {
    type Ok = ();
    type Error = Fault;
    type SerializeSeq = Items<'a, S>;
    type SerializeTuple = Items<'a, S>;
    type SerializeTupleStruct = Items<'a, S>;
    type SerializeTupleVariant = Items<'a, S>;
    type SerializeMap = Items<'a, S>;
    type SerializeStruct = Items<'a, S>;
    type SerializeStructVariant = Items<'a, S>;

    as_wider! {
        serialize_i8(i8) => serialize_i64;
        serialize_i16(i16) => serialize_i64;
        serialize_i32(i32) => serialize_i64;
        serialize_u8(u8) => serialize_u64;
        serialize_u16(u16) => serialize_u64;
        serialize_u32(u32) => serialize_u64;
        serialize_f32(f32) => serialize_f64;
    }

    fn serialize_bool(self, value: bool) -> Result<(), Fault> {
        self.item(if value { TRUE } else { FALSE })
    }

    fn serialize_i64(self, value: i64) -> Result<(), Fault> {
        self.item(if value < 0 { Header::Negative(!value as u64) } else { Header::Positive(value as u64) })
    }

    fn serialize_u64(self, value: u64) -> Result<(), Fault> {
        self.item(Header::Positive(value))
    }

    fn serialize_i128(self, value: i128) -> Result<(), Fault> {
        if value >= 0 {
            return self.serialize_u128(value as u128);
        }
        let number = !value as u128;
        match u64::try_from(number) {
            Ok(number) => self.item(Header::Negative(number)),
            Err(_) => self.big(BIGNEG, number),
        }
    }

    fn serialize_u128(self, value: u128) -> Result<(), Fault> {
        match u64::try_from(value) {
            Ok(value) => self.serialize_u64(value),
            Err(_) => self.big(BIGPOS, value),
        }
    }

    fn serialize_f64(self, value: f64) -> Result<(), Fault> {
        self.item(Header::Float(value))
    }

    fn serialize_char(self, value: char) -> Result<(), Fault> {
        self.text(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Result<(), Fault> {
        self.text(value)
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Fault> {
        self.item(Header::Bytes(Some(value.len())))?;
        Ok(self.to.content(value)?)
    }

    fn serialize_none(self) -> Result<(), Fault> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Fault> {
        self.somes = self.somes.saturating_add(1);
        self.part(value, self.tracker.fields())
    }

    fn serialize_unit(self) -> Result<(), Fault> {
        match self.somes {
            0 => self.item(NULL),
            1 => self.item(UNDEFINED),
            // This text can end up in a stored reply, so it must not change.
            _ => Err(Fault("it holds a `Some(Some(None))`, which would come back as something else".into())),
        }
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), Fault> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result<(), Fault> {
        self.text(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), Fault> {
        self.part(value, self.tracker.fields())
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Fault> {
        if (name, variant) == (TAG, UNTAGGED) {
            return value.serialize(self);
        }
        self.open(Header::Map(Some(1)), Order::Variant)?;
        self.text(variant)?;
        self.part(value, self.tracker.fields())?;
        self.level -= 1;
        Ok(())
    }

    fn serialize_seq(self, items: Option<usize>) -> Result<Items<'a, S>, Fault> {
        self.open_items(Header::Array(items), Tracker::sequence)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Result<(), Fault> {
        let mut elements = elements.into_iter();
        let (least, most) = elements.size_hint();
        let mut items = self.serialize_seq(most.filter(|most| *most == least))?;
        if S::SORTS_SETS && is_hash_set::<I>() {
            let mut sorted: Vec<_> = elements.collect();
            sorted.sort_by_cached_key(|element| super::encode(element).ok());
            sorted.iter().try_for_each(|element| items.put(element))?;
        } else if byte::is_byte::<I::Item>() {
            items.put_bytes(elements)?;
        } else {
            elements.try_for_each(|element| items.put(&element))?;
        }
        items.close()
    }

    fn serialize_tuple(self, items: usize) -> Result<Items<'a, S>, Fault> {
        self.open_fields(Header::Array(Some(items)))
    }

    fn serialize_tuple_struct(self, _: &'static str, items: usize) -> Result<Items<'a, S>, Fault> {
        self.open_fields(Header::Array(Some(items)))
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        items: usize,
    ) -> Result<Items<'a, S>, Fault> {
        if (name, variant) == (TAG, TAGGED) {
            return Ok(Items {
                writer: self,
                levels: 0,
                is_indefinite: false,
                is_tag: true,
                stored: Stored::None,
            });
        }
        self.open_variant(variant, Header::Array(Some(items)))
    }

    fn serialize_map(self, items: Option<usize>) -> Result<Items<'a, S>, Fault> {
        self.open_items(Header::Map(items), |tracker| tracker.map(items))
    }

    fn serialize_struct(self, _: &'static str, items: usize) -> Result<Items<'a, S>, Fault> {
        self.open_fields(Header::Map(Some(items)))
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        items: usize,
    ) -> Result<Items<'a, S>, Fault> {
        self.open_variant(variant, Header::Map(Some(items)))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Serializes the elements of an array or map.
pub(super) struct Items<'a, S> {
    writer: &'a mut Writer<S>,
    /// How many nesting levels end with the last element.
    levels: usize,
    is_indefinite: bool,
    /// The next element is a tag number.
    is_tag: bool,
    stored: Stored,
}

impl<S: Sink> Items<'_, S> {
    #[inline]
    fn put<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        self.writer.part(value, self.stored)
    }

    fn put_bytes(&mut self, mut elements: impl Iterator<Item: Serialize>) -> Result<(), Fault> {
        let mut chunk = [0; MAX_NUMBERS];
        loop {
            let mut length = 0;
            for (place, element) in chunk.iter_mut().zip(&mut elements) {
                *place = byte::of(&element).ok_or_else(|| Fault::new("expected a byte"))?;
                length += 1;
            }
            if length == 0 {
                return Ok(());
            }
            self.writer.to.numbers(&chunk[..length])?;
        }
    }

    fn put_field_or_tag<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        if !std::mem::take(&mut self.is_tag) {
            return self.put(value);
        }
        let mut number = Vec::new();
        value.serialize(&mut Writer::new(Output(&mut number), 0))?;
        match read_header(&mut &number[..])? {
            Header::Positive(tag) => self.writer.item(Header::Tag(tag)),
            other => Err(Fault(std::format!("expected a tag number, found {other:?}"))),
        }
    }

    #[inline]
    fn put_named<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Fault> {
        self.writer.text(name)?;
        self.put(value)
    }

    fn close(self) -> Result<(), Fault> {
        self.writer.level -= self.levels;
        if self.is_indefinite { self.writer.item(Header::Break) } else { Ok(()) }
    }
}

macro_rules! of_items {
    ($($of:ident::$method:ident($($name:ident)?) => $put:ident;)*) => {$(
        impl<S: Sink> ser::$of for Items<'_, S> {
            type Ok = ();
            type Error = Fault;

            #[inline]
            fn $method<T: Serialize + ?Sized>(
                &mut self,
                $($name: &'static str,)?
                value: &T,
            ) -> Result<(), Fault> {
                self.$put($($name,)? value)
            }

            fn end(self) -> Result<(), Fault> {
                self.close()
            }
        }
    )*};
}

of_items! {
    SerializeSeq::serialize_element() => put;
    SerializeTuple::serialize_element() => put;
    SerializeTupleStruct::serialize_field() => put;
    SerializeTupleVariant::serialize_field() => put_field_or_tag;
    SerializeStruct::serialize_field(name) => put_named;
    SerializeStructVariant::serialize_field(name) => put_named;
}

impl<S: Sink> ser::SerializeMap for Items<'_, S> {
    type Ok = ();
    type Error = Fault;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Fault> {
        self.put(key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Fault> {
        self.put(value)
    }

    fn end(self) -> Result<(), Fault> {
        self.close()
    }
}
