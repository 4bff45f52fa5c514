//! Decoding of values by RDB type.

use std::io::Read;

use super::{
    Length, Result, Snapshot, Value,
    packs::{intset, listpack, ziplist, zipmap},
};
use crate::part::{Field, Part, StreamId};

/// The maximum number of elements in a part.
const ELEMENTS_PER_PART: u64 = 256;

impl<R: Read> Snapshot<R> {
    /// Reads a value of the RDB type `kind`.
    #[doc(hidden)]
    pub fn value(&mut self, kind: u8) -> Result<Value> {
        let parts = match kind {
            0 => return self.string().map(Value::String),
            7 => {
                self.length()?;
                self.skip_module()?;
                return Ok(Value::Other("module's value"));
            }
            1 => self.parts(Self::string, Part::Elements)?,
            2 => self.parts(Self::string, Part::Members)?,
            3 => self.parts(|snapshot| Ok((snapshot.string()?, snapshot.digits()?)), Part::Scores)?,
            5 => {
                let score = |snapshot: &mut Self| snapshot.take().map(f64::from_le_bytes);
                self.parts(|snapshot| Ok((snapshot.string()?, score(snapshot)?)), Part::Scores)?
            }
            4 => self.parts(
                |snapshot| Ok(Field { name: snapshot.string()?, value: snapshot.string()?, deadline: None }),
                Part::Fields,
            )?,
            9 => self.packed(zipmap).and_then(|all| self.fields(all))?,
            13 => self.packed(ziplist).and_then(|all| self.fields(all))?,
            16 => self.listpack().and_then(|all| self.fields(all))?,
            10 => vec![Part::Elements(self.packed(ziplist)?)],
            11 => vec![Part::Members(self.packed(intset)?)],
            20 => vec![Part::Members(self.listpack()?)],
            12 => self.packed(ziplist).and_then(|all| self.scores(all))?,
            17 => self.listpack().and_then(|all| self.scores(all))?,
            14 => self.each(|snapshot| snapshot.packed(ziplist).map(Part::Elements))?,
            18 => self.each(|snapshot| match snapshot.length()? {
                // A plain quicklist node, which holds one large element.
                1 => Ok(Part::Elements(vec![snapshot.string()?])),
                _ => snapshot.listpack().map(Part::Elements),
            })?,
            15 | 19 | 21 | 26 | 27 => self.stream(kind)?,
            28 => {
                self.skip_array()?;
                return Ok(Value::Other("sparse array"));
            }
            22 if self.is_valkey => self.parts(
                |snapshot| {
                    let (name, value) = (snapshot.string()?, snapshot.string()?);
                    let deadline = u64::try_from(i64::from_le_bytes(snapshot.take()?)).ok();
                    Ok(Field { name, value, deadline })
                },
                Part::Fields,
            )?,
            24 if !self.is_valkey => {
                // Expiry times are offsets from the earliest one, plus 1. Zero means no TTL.
                let earliest = u64::from_le_bytes(self.take()?);
                self.parts(
                    |snapshot| {
                        let offset = snapshot.length()?;
                        let deadline = offset.checked_sub(1).map(|offset| earliest.saturating_add(offset));
                        Ok(Field { name: snapshot.string()?, value: snapshot.string()?, deadline })
                    },
                    Part::Fields,
                )?
            }
            25 if !self.is_valkey => {
                self.take::<8>()?;
                let all = self.listpack()?;
                let fields = all.chunks_exact(3).map(|field| {
                    let deadline = std::str::from_utf8(&field[2]).ok()?.parse().ok()?;
                    let deadline = Some(deadline).filter(|deadline| *deadline > 0);
                    Some(Field { name: field[0].clone(), value: field[1].clone(), deadline })
                });
                let fields = fields.collect::<Option<_>>();
                vec![Part::Fields(fields.ok_or_else(|| self.damaged("invalid expiry time of a hash field"))?)]
            }
            _ => return Err(self.newer(format!("a value of type {kind}"))),
        };
        Ok(Value::Parts(parts))
    }

    fn each<T>(&mut self, read: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let count = self.length()?;
        self.times(count, read)
    }

    fn times<T>(&mut self, count: u64, mut read: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        (0..count).map(|_| read(self)).collect()
    }

    /// Reads an element count followed by the elements, and groups them into parts.
    fn parts<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T>,
        part: impl Fn(Vec<T>) -> Part,
    ) -> Result<Vec<Part>> {
        let (mut left, mut parts) = (self.length()?, Vec::new());
        while left > 0 {
            let count = left.min(ELEMENTS_PER_PART);
            left -= count;
            parts.push(part(self.times(count, &mut read)?));
        }
        Ok(parts)
    }

    /// Reads a string and decodes it with `read` as a compact collection.
    fn packed(&mut self, read: impl Fn(&[u8]) -> Option<Vec<Vec<u8>>>) -> Result<Vec<Vec<u8>>> {
        let pack = self.string()?;
        let elements =
            read(&pack).ok_or_else(|| self.damaged("malformed listpack, ziplist, intset or zipmap"))?;
        self.reserve(elements.len(), 0)?;
        Ok(elements)
    }

    fn listpack(&mut self) -> Result<Vec<Vec<u8>>> {
        let dialect = self.dialect;
        self.packed(|pack| listpack(pack, dialect))
    }

    fn fields(&self, all: Vec<Vec<u8>>) -> Result<Vec<Part>> {
        let mut all = all.into_iter();
        let mut fields = Vec::new();
        while let Some(name) = all.next() {
            let value = all.next().ok_or_else(|| self.damaged("a hash field has no value"))?;
            fields.push(Field { name, value, deadline: None });
        }
        Ok(vec![Part::Fields(fields)])
    }

    fn scores(&self, all: Vec<Vec<u8>>) -> Result<Vec<Part>> {
        let mut all = all.into_iter();
        let mut scores = Vec::new();
        while let Some(member) = all.next() {
            let score = all.next().and_then(|score| std::str::from_utf8(&score).ok()?.parse().ok());
            scores
                .push((member, score.ok_or_else(|| self.damaged("a sorted set member has no valid score"))?));
        }
        Ok(vec![Part::Scores(scores)])
    }

    /// Reads a score stored as a length-prefixed decimal string. The lengths 253 to 255 mean NaN and the
    /// infinities.
    fn digits(&mut self) -> Result<f64> {
        match self.byte()? {
            253 => Ok(f64::NAN),
            254 => Ok(f64::INFINITY),
            255 => Ok(f64::NEG_INFINITY),
            length => {
                let digits = self.bytes(length.into())?;
                let score = std::str::from_utf8(&digits).ok().and_then(|digits| digits.parse().ok());
                score.ok_or_else(|| self.damaged("invalid sorted set score"))
            }
        }
    }

    fn stream(&mut self, kind: u8) -> Result<Vec<Part>> {
        let mut parts = Vec::new();
        for _ in 0..self.length()? {
            let first =
                self.string()?.try_into().map_err(|_| self.damaged("a stream ID is not 16 bytes long"))?;
            let block = self.listpack()?;
            let entries = entries(id(first), &block, |name| self.reserve(1, name.len()).ok());
            // If decoding stopped because the memory budget ran out, report that instead of corruption.
            self.reserve(0, 0)?;
            parts.extend(entries.ok_or_else(|| self.damaged("malformed stream listpack"))?);
        }
        let entry_count = self.length()?;
        let last = StreamId(self.length()?, self.length()?);
        let (mut added, mut deleted) = (entry_count, StreamId::default());
        if kind > 15 {
            self.skip_lengths(2)?;
            deleted = StreamId(self.length()?, self.length()?);
            added = self.length()?;
        }
        let groups = self.each(|snapshot| snapshot.group(kind))?;
        if entry_count == 0 {
            parts.push(Part::EmptyStream);
        }
        parts.push(Part::Stream { last, added, deleted });
        parts.extend(groups.into_iter().flatten());
        if kind >= 26 {
            self.skip_producers()?;
        }
        Ok(parts)
    }

    fn group(&mut self, kind: u8) -> Result<Vec<Part>> {
        let group = self.string()?;
        let last = StreamId(self.length()?, self.length()?);
        // -1 means unknown.
        let read =
            if kind > 15 { Some(self.length()?).filter(|read| i64::try_from(*read).is_ok()) } else { None };
        let pending = self.each(|snapshot| {
            let id = id(snapshot.take()?);
            Ok((id, u64::from_le_bytes(snapshot.take()?), snapshot.length()?))
        })?;
        let mut parts = vec![Part::Group { name: group.clone(), last, read }];
        let ids = |snapshot: &mut Self| snapshot.each(|snapshot| snapshot.take().map(id));
        let mut consumers = self.each(|snapshot| {
            let name = snapshot.string()?;
            // Skip the consumer's seen time and, from type 21 on, its active time.
            snapshot.bytes(if kind < 21 { 8 } else { 16 })?;
            Ok((name, ids(snapshot)?))
        })?;
        // Entries released with `XNACK` wait to be claimed. Like Redis, list them under an empty consumer
        // name.
        let returned = if kind >= 27 { ids(self)? } else { Vec::new() };
        if !returned.is_empty() {
            consumers.push((Vec::new(), returned));
        }
        for (name, ids) in consumers {
            self.reserve(1, group.len())?;
            parts.push(Part::Consumer { group: group.clone(), name: name.clone() });
            for id in ids {
                let pending =
                    pending.binary_search_by_key(&id, |(id, ..)| *id).ok().and_then(|at| pending.get(at));
                let (_, given_at, count) =
                    *pending.ok_or_else(|| self.damaged("a consumer's entry is not pending in its group"))?;
                self.reserve(2, group.len() + name.len())?;
                parts.push(Part::Pending {
                    group: group.clone(),
                    consumer: name.clone(),
                    id,
                    given_at,
                    count,
                });
            }
        }
        Ok(parts)
    }

    /// Skips the deduplication state of a stream's idempotent producers.
    fn skip_producers(&mut self) -> Result<()> {
        self.skip_lengths(2)?;
        self.each(|snapshot| {
            snapshot.skip_string()?;
            snapshot.each(|snapshot| {
                snapshot.skip_string()?;
                snapshot.skip_lengths(2)
            })
        })?;
        self.skip_lengths(2)
    }

    /// Skips a sparse array: the element count, an optional insert position, then the index, encoding and
    /// value of each element.
    fn skip_array(&mut self) -> Result<()> {
        let count = self.length()?;
        if self.length()? > 0 {
            self.length()?;
        }
        (0..count).try_for_each(|_| match (self.length()?, self.length()?) {
            (_, 0 | 3) => self.skip_string(),
            (_, 1 | 2) => self.take::<8>().map(drop),
            (_, encoding) => Err(self.newer(format!("an array element with encoding {encoding}"))),
        })
    }

    pub(super) fn skip_lengths(&mut self, count: usize) -> Result<()> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    pub(super) fn skip_string(&mut self) -> Result<()> {
        let length = match self.length_or_encoding()? {
            Length::Is(length) => length,
            Length::Encoding(0) => 1,
            Length::Encoding(1) => 2,
            Length::Encoding(2) => 4,
            Length::Encoding(3) => {
                let packed = self.length()?;
                self.length()?;
                packed
            }
            Length::Encoding(encoding) => {
                return Err(self.newer(format!("a string with encoding {encoding}")));
            }
        };
        const PIECE: u64 = 64 << 10;
        let mut rest = length;
        while rest > 0 {
            rest -= self.bytes(rest.min(PIECE))?.len() as u64;
        }
        Ok(())
    }

    /// Skips a module value, in which each field is preceded by its type.
    pub(super) fn skip_module(&mut self) -> Result<()> {
        loop {
            match self.length()? {
                0 => return Ok(()),
                1 | 2 => _ = self.length()?,
                3 => _ = self.take::<4>()?,
                4 => _ = self.take::<8>()?,
                5 => self.skip_string()?,
                part => return Err(self.newer(format!("a module field of type {part}"))),
            }
        }
    }
}

fn id(bytes: [u8; 16]) -> StreamId {
    let (millis, number) = (u128::from_be_bytes(bytes) >> 64, u128::from_be_bytes(bytes));
    StreamId(millis as u64, number as u64)
}

/// Decodes the entries of a stream listpack whose master ID is `first`. An entry may reuse the field names of
/// the master entry, so `reserve` is called before each name is copied.
fn entries(
    first: StreamId,
    block: &[Vec<u8>],
    mut reserve: impl FnMut(&[u8]) -> Option<()>,
) -> Option<Vec<Part>> {
    const IS_DELETED: i64 = 1;
    const HAS_SAME_FIELDS: i64 = 2;
    let mut rest = block.iter();
    fn number(element: Option<&Vec<u8>>) -> Option<i64> {
        std::str::from_utf8(element?).ok()?.parse().ok()
    }
    let all = number(rest.next())?.checked_add(number(rest.next())?)?;
    let names = number(rest.next())?;
    let names: Vec<_> = (0..names).map(|_| rest.next().cloned()).collect::<Option<_>>()?;
    // A zero terminates the master entry.
    rest.next()?;
    let mut entries = Vec::new();
    for _ in 0..all {
        let flags = number(rest.next())?;
        let (millis, sequence) = (number(rest.next())?, number(rest.next())?);
        let id = StreamId(first.0.wrapping_add(millis as u64), first.1.wrapping_add(sequence as u64));
        let mut fields = Vec::new();
        if flags & HAS_SAME_FIELDS != 0 {
            for name in &names {
                reserve(name)?;
                fields.extend([name.clone(), rest.next()?.clone()]);
            }
        } else {
            for _ in 0..number(rest.next())?.checked_mul(2)? {
                fields.push(rest.next()?.clone());
            }
        }
        // The entry's element count, which allows reverse traversal.
        rest.next()?;
        if flags & IS_DELETED == 0 {
            entries.push(Part::Entry(id, fields));
        }
    }
    Some(entries)
}
