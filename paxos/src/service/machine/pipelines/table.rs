//! Decides which commands of the pipelines are executed. It follows from the log alone.
//!
//! ```text
//! snapshot = "" | "PPIP" length u64, `Pipelines` in CBOR            empty until the first pipeline
//! ```
//!
//! The table may forget anything, because a missing entry only refuses a call. After `OutOfOrder`, the
//! pipeline sends it again as a `First`, which needs no entry.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    mem,
    vec::Vec,
};

use serde::{Deserialize, Serialize};

use super::wire::{Header, Kind, Verdict};
use crate::{
    planted::{self, Bug},
    support::hash::mix,
};

const MAGIC: [u8; 4] = *b"PPIP";
/// Several times the calls that all handles of a cluster can have in flight.
const NUMBERS: usize = 1 << 14;
/// Several times the connections of a cluster.
const NAMES: usize = 1 << 17;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pipelines {
    /// The number of each pipeline's last executed call.
    numbers: Recent<NUMBERS>,
    /// The pipeline that has each name.
    owners: Recent<NAMES>,
    /// A running hash of all decisions. Zero until the first.
    hash: u64,
}

/// Keeps at least the `N` entries that were inserted last, and at most twice as many.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Recent<const N: usize> {
    newer: BTreeMap<u64, u64>,
    older: BTreeMap<u64, u64>,
}

impl<const N: usize> Recent<N> {
    fn get(&self, key: u64) -> Option<u64> {
        self.newer.get(&key).or_else(|| self.older.get(&key)).copied()
    }

    fn insert(&mut self, key: u64, value: u64) {
        if self.newer.insert(key, value).is_none() {
            self.older.remove(&key);
        }
        if self.newer.len() >= N {
            self.older = mem::take(&mut self.newer);
        }
    }

    fn remove(&mut self, key: u64) {
        self.newer.remove(&key);
        self.older.remove(&key);
    }
}

impl Pipelines {
    pub(crate) fn admit(&mut self, header: Header) -> Verdict {
        let verdict = self.decide(header);
        self.hash = mix(mix(self.hash, header.pipeline ^ header.number), header.name ^ verdict as u64).max(1);
        verdict
    }

    fn decide(&mut self, Header { pipeline, name, number, kind }: Header) -> Verdict {
        let is_fenced = name != 0 && self.owners.get(name) != Some(pipeline);
        if is_fenced && kind != Kind::Open && !planted::is(Bug::FenceIsIgnored) {
            return Verdict::Fenced;
        }
        let has_hole = kind == Kind::Next && self.numbers.get(pipeline) != Some(number.wrapping_sub(1));
        if has_hole && !planted::is(Bug::PipelineLeavesHoles) {
            return Verdict::OutOfOrder;
        }
        if kind == Kind::Close {
            self.owners.remove(name);
            self.numbers.remove(pipeline);
            return Verdict::Executed;
        }
        if name != 0 {
            self.owners.insert(name, pipeline);
        }
        self.numbers.insert(pipeline, number);
        Verdict::Executed
    }

    /// Zero until the first pipeline.
    pub(crate) const fn digest(&self) -> u64 {
        self.hash
    }

    pub(crate) fn write(&self, to: &mut dyn Write) -> io::Result<()> {
        if self.hash == 0 {
            return Ok(());
        }
        let mut bytes = Vec::new();
        ciborium::into_writer(self, &mut bytes).map_err(io::Error::other)?;
        to.write_all(&MAGIC)?;
        to.write_all(&(bytes.len() as u64).to_le_bytes())?;
        to.write_all(&bytes)
    }

    /// Also returns the rest of the snapshot.
    pub(crate) fn read(mut from: impl Read) -> io::Result<(Self, impl Read)> {
        let mut magic = [0; 4];
        from.read_exact(&mut magic)?;
        if magic != MAGIC {
            return Ok((Self::default(), io::Cursor::new(magic.to_vec()).chain(from)));
        }
        let mut length = [0; 8];
        from.read_exact(&mut length)?;
        let table = io::BufReader::new((&mut from as &mut dyn Read).take(u64::from_le_bytes(length)));
        let pipelines = ciborium::from_reader(table).map_err(io::Error::other)?;
        Ok((pipelines, io::Cursor::new(Vec::new()).chain(from)))
    }
}

#[cfg(test)]
mod tests {
    use super::{Kind::*, Verdict::*, *};

    fn admit(table: &mut Pipelines, pipeline: u64, name: u64, number: u64, kind: Kind) -> Verdict {
        let (header, _) = Header::split(&Header { pipeline, name, number, kind }.encode(&[])).unwrap();
        table.admit(header)
    }

    #[test]
    fn a_call_needs_its_predecessor_unless_it_is_a_first() {
        let table = &mut Pipelines::default();
        let calls =
            [(2, Next), (1, First), (2, Next), (4, Next), (5, Next), (6, First), (4, Next), (7, Next)];
        assert_eq!(
            calls.map(|(number, kind)| admit(table, 1, 0, number, kind)),
            [OutOfOrder, Executed, Executed, OutOfOrder, OutOfOrder, Executed, OutOfOrder, Executed]
        );
    }

    #[test]
    fn a_fence_outlasts_the_pipeline_that_has_set_it() {
        let table = &mut Pipelines::default();
        admit(table, 1, 9, 0, Open);
        assert_eq!(admit(table, 1, 9, 1, First), Executed);
        admit(table, 2, 9, 0, Open);
        assert_eq!(admit(table, 1, 9, 2, Next), Fenced);
        assert_eq!(admit(table, 1, 9, 3, Close), Fenced);
        assert_eq!(admit(table, 2, 9, 1, First), Executed);
        admit(table, 2, 9, 2, Close);
        assert_eq!(admit(table, 1, 9, 4, First), Fenced);
    }

    #[test]
    fn the_table_forgets_only_what_was_used_least_recently() {
        let mut recent = Recent::<4>::default();
        for key in 1..100 {
            recent.insert(0, key);
            recent.insert(key, key);
            assert!(recent.newer.len() + recent.older.len() < 8);
            assert_eq!([recent.get(0), recent.get(key)], [Some(key); 2]);
        }
        assert_eq!(recent.get(1), None);
    }

    #[test]
    fn a_snapshot_has_the_table_only_after_the_first_pipeline() {
        let mut table = Pipelines::default();
        for is_used in [false, true] {
            let mut bytes = Vec::new();
            table.write(&mut bytes).unwrap();
            assert_eq!(bytes.is_empty(), !is_used);
            bytes.extend(b"PSES");
            let (read, rest) = Pipelines::read(&*bytes).unwrap();
            assert_eq!((&read, &*io::read_to_string(rest).unwrap()), (&table, "PSES"));
            admit(&mut table, 1, 9, 0, Open);
        }
    }
}
