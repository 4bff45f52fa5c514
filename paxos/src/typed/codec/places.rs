//! Turns CBOR items into places and values, such as `state.queue[3].owner` and `"ann"`.

use std::{
    fmt::Write as _,
    format, io, mem,
    string::{String, ToString},
    vec::Vec,
};

use ciborium_ll::Header;

use super::{
    item::{FALSE, NULL, Sink, TRUE},
    order::Order,
};
use crate::state_machine::Visit;

pub(super) struct Places<'a, 'v> {
    visit: &'a mut Visit<'v>,
    place: String,
    open: Vec<Level>,
    order: Order,
    is_text: bool,
}

struct Level {
    /// The number of items, counting keys and values, or `None` if a break ends them.
    length: Option<usize>,
    count: usize,
    is_map: bool,
    order: Order,
    /// The length of the place of this array or map.
    prefix: usize,
    /// The items so far, if this is part of a name.
    quoted: Option<Vec<String>>,
}

impl Level {
    /// Whether the next item is part of a name: a map's key, or a set's element, which has no position.
    fn expects_name(&self) -> bool {
        self.quoted.is_some()
            || if self.is_map { self.count.is_multiple_of(2) } else { self.order == Order::Ignored }
    }
}

impl<'a, 'v> Places<'a, 'v> {
    pub(super) fn new(visit: &'a mut Visit<'v>) -> Self {
        Self { visit, place: "state".into(), open: Vec::new(), order: Order::Ignored, is_text: false }
    }

    fn open(&mut self, length: Option<usize>, is_map: bool) -> io::Result<()> {
        let quoted = self.open.last().is_some_and(Level::expects_name).then(Vec::new);
        self.open.push(Level {
            length,
            count: 0,
            is_map,
            order: mem::take(&mut self.order),
            prefix: self.place.len(),
            quoted,
        });
        self.advance(0)
    }

    fn value(&mut self, text: String) -> io::Result<()> {
        match self.open.last_mut().filter(|level| level.expects_name()) {
            None => (self.visit)(&self.place, &text).map_err(io::Error::other)?,
            Some(Level { quoted: Some(items), .. }) => items.push(text),
            Some(Level { is_map: false, .. }) => {
                (self.visit)(&format!("{}{{{text}}}", self.place), "present").map_err(io::Error::other)?;
            }
            Some(level) => {
                self.place.truncate(level.prefix);
                let _ = match level.order {
                    Order::Named | Order::Variant => write!(self.place, ".{}", text.trim_matches('"')),
                    Order::Significant => write!(self.place, "[{}: {text}]", level.count / 2),
                    Order::Ignored => write!(self.place, "[{text}]"),
                };
            }
        }
        self.advance(1)
    }

    fn advance(&mut self, items: usize) -> io::Result<()> {
        let Some(level) = self.open.last_mut() else { return Ok(()) };
        level.count += items;
        if level.length == Some(level.count) {
            return self.close();
        }
        if !level.is_map && !level.expects_name() {
            self.place.truncate(level.prefix);
            let _ = write!(self.place, "[{}]", level.count);
        }
        Ok(())
    }

    fn close(&mut self) -> io::Result<()> {
        let Some(level) = self.open.pop() else { return Ok(()) };
        self.place.truncate(level.prefix);
        let Some(mut items) = level.quoted else {
            return if level.count == 0 { self.value("empty".into()) } else { self.advance(1) };
        };
        if level.is_map {
            items = items.chunks(2).map(|entry| entry.join(": ")).collect();
        }
        if level.order == Order::Ignored {
            items.sort_unstable();
        }
        self.value(format!("({})", items.join(", ")))
    }
}

impl Sink for Places<'_, '_> {
    const NEEDS_ORDER: bool = true;

    fn order(&mut self, order: Order) {
        self.order = order;
    }

    fn item(&mut self, item: Header) -> io::Result<()> {
        self.is_text = matches!(item, Header::Text(_));
        match item {
            Header::Positive(number) => self.value(number.to_string()),
            Header::Negative(number) => self.value((-1 - i128::from(number)).to_string()),
            Header::Float(number) => self.value(format!("{number:?}")),
            FALSE | TRUE => self.value((item == TRUE).to_string()),
            NULL => self.value("None".into()),
            Header::Simple(_) => self.value("Some(None)".into()),
            Header::Array(length) => self.open(length, false),
            Header::Map(length) => self.open(length.map(|length| length.saturating_mul(2)), true),
            Header::Break => self.close(),
            Header::Bytes(_) | Header::Text(_) | Header::Tag(_) => Ok(()),
        }
    }

    fn content(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.value(if self.is_text {
            format!("{:?}", String::from_utf8_lossy(bytes))
        } else {
            format!("b\"{}\"", bytes.escape_ascii())
        })
    }
}
