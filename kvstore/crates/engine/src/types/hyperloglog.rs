//! HyperLogLog: estimates the number of distinct elements to about 1%, in at most 12 KiB.
//!
//! Part of an element's hash selects a register, which keeps the longest run of zeros seen in the other bits.
//! A sketch is stored as a string in Redis' format:
//!
//! | Bytes | Content |
//! |---|---|
//! | 4 | `HYLL` |
//! | 1 | the encoding: 0 for dense (6 bits per register, low bits first), 1 for sparse (runs) |
//! | 3 | zeros |
//! | 8 | the cached count, little-endian; the highest bit marks it as stale |
//!
//! | Sparse run | Registers | Value |
//! |---|---|---|
//! | `00llllll` | `l` + 1 | 0 |
//! | `01llllll llllllll` | `l` + 1 | 0 |
//! | `1vvvvvll` | `l` + 1 | `v` + 1 |

use bytes::BufMut;

use crate::spec::{CommandError, Outcome};

const INDEX_BITS: u32 = 14;

const REGISTERS: usize = 1 << INDEX_BITS;

/// The maximum value of a register.
const MAX_ZEROS: usize = 64 - INDEX_BITS as usize + 1;

const HEADER_BYTES: usize = 16;

const MAGIC: &[u8] = b"HYLL";

const ENCODING_AT: usize = 4;

const DENSE: u8 = 0;

const SPARSE: u8 = 1;

const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;

/// A larger sketch switches to the dense encoding.
const MAX_SPARSE_BYTES: usize = 3_000;

/// Consecutive registers with the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    registers: usize,
    value: u8,
}

impl Run {
    const MAX_VALUE: u8 = 32;
    /// The maximum length of a run whose value is not 0.
    const MAX_REGISTERS: usize = 4;
    const MAX_SHORT: usize = 64;

    /// Decodes the first run, and returns it with its encoded size.
    fn first(of: &[u8]) -> Option<(Self, usize)> {
        Some(match *of {
            [byte @ ..0x40, ..] => (Self { registers: usize::from(byte) + 1, value: 0 }, 1),
            [high @ ..0x80, low, ..] => {
                (Self { registers: (usize::from(high & 0x3f) << 8 | usize::from(low)) + 1, value: 0 }, 2)
            }
            [byte, ..] => (Self { registers: usize::from(byte & 3) + 1, value: (byte >> 2 & 0x1f) + 1 }, 1),
            _ => return None,
        })
    }

    fn write_to(self, bytes: &mut Vec<u8>) {
        let Some(length) = self.registers.checked_sub(1) else { return };
        match self.value.checked_sub(1) {
            Some(value) => bytes.push(0x80 | value << 2 | length as u8),
            None if length < Self::MAX_SHORT => bytes.push(length as u8),
            None => bytes.put_u16(0x4000 | length as u16),
        }
    }
}

/// A decoded HyperLogLog.
pub(crate) struct Sketch {
    header: [u8; HEADER_BYTES],
    registers: Vec<u8>,
    /// The sparse encoding of the registers, unless the sketch is dense.
    runs: Option<Vec<u8>>,
}

impl Sketch {
    pub(crate) fn new() -> Self {
        let mut header = [0; HEADER_BYTES];
        header[..ENCODING_AT].copy_from_slice(MAGIC);
        header[ENCODING_AT] = SPARSE;
        let mut runs = Vec::new();
        Run { registers: REGISTERS, value: 0 }.write_to(&mut runs);
        Self { header, registers: vec![0; REGISTERS], runs: Some(runs) }
    }

    pub(crate) fn read(value: &[u8]) -> Outcome<Self> {
        let (header, rest) = split_header(value)?;
        let is_sparse = header[ENCODING_AT] == SPARSE;
        let registers = if is_sparse { unpack_runs(rest)? } else { unpack(rest) };
        Ok(Self { header: *header, registers, runs: is_sparse.then(|| rest.to_vec()) })
    }

    /// Adds an element and returns whether a register changed.
    pub(crate) fn add(&mut self, element: &[u8]) -> bool {
        let (index, value) = register_of(element);
        self.raise(index, value)
    }

    /// Merges `union` into this sketch.
    pub(crate) fn merge(&mut self, union: Union) {
        if union.is_dense {
            self.runs = None;
        }
        for (index, value) in union.registers.into_iter().enumerate() {
            self.raise(index, value);
        }
    }

    /// Raises a register to at least `value`. Returns whether it changed.
    fn raise(&mut self, index: usize, value: u8) -> bool {
        let is_raised = self.registers[index] < value;
        if is_raised {
            self.registers[index] = value;
            self.runs = self.runs.take().and_then(|runs| raise_sparse(runs, index, value));
        }
        is_raised
    }

    /// The string to store, with its cached count marked as stale.
    pub(crate) fn encode(mut self) -> Vec<u8> {
        self.header[ENCODING_AT] = if self.runs.is_some() { SPARSE } else { DENSE };
        self.header[HEADER_BYTES - 1] |= 0x80;
        let rest = self.runs.unwrap_or_else(|| pack(&self.registers));
        [&self.header, &rest[..]].concat()
    }
}

/// Validates the header and splits it from the registers.
fn split_header(value: &[u8]) -> Outcome<(&[u8; HEADER_BYTES], &[u8])> {
    let parts = value.split_first_chunk().filter(|(header, _)| {
        header.starts_with(MAGIC)
            && (header[ENCODING_AT] == SPARSE || header[ENCODING_AT] == DENSE && value.len() == DENSE_BYTES)
    });
    parts.ok_or(CommandError::NotAHyperLogLog)
}

/// The cached count, unless it is stale.
pub(crate) fn cached_count(value: &[u8]) -> Outcome<Option<u64>> {
    let (header, _) = split_header(value)?;
    let count = header.last_chunk().map_or(u64::MAX, |count| u64::from_le_bytes(*count));
    Ok((count >> 63 == 0).then_some(count))
}

/// Decodes the dense encoding.
fn unpack(packed: &[u8]) -> Vec<u8> {
    let (threes, _) = packed.as_chunks::<3>();
    let four = |[a, b, c]: &[u8; 3]| {
        let bits = u32::from_le_bytes([*a, *b, *c, 0]);
        [0, 6, 12, 18].map(|at| (bits >> at & 0x3f) as u8)
    };
    threes.iter().flat_map(four).collect()
}

fn pack(registers: &[u8]) -> Vec<u8> {
    let (fours, _) = registers.as_chunks::<4>();
    let three = |four: &[u8; 4]| {
        let bits = four.iter().rev().fold(0, |bits: u32, register| bits << 6 | u32::from(*register));
        let [a, b, c, _] = bits.to_le_bytes();
        [a, b, c]
    };
    fours.iter().flat_map(three).collect()
}

fn unpack_runs(mut runs: &[u8]) -> Outcome<Vec<u8>> {
    let mut registers = Vec::with_capacity(REGISTERS);
    while let Some((run, bytes)) = Run::first(runs)
        && registers.len() + run.registers <= REGISTERS
    {
        registers.resize(registers.len() + run.registers, run.value);
        runs = &runs[bytes..];
    }
    if registers.len() == REGISTERS && runs.is_empty() {
        Ok(registers)
    } else {
        Err(CommandError::CorruptHyperLogLog)
    }
}

/// Updates the sparse encoding for a raised register, splitting and merging runs exactly as Redis does.
/// Returns `None` if the sketch must become dense.
fn raise_sparse(mut runs: Vec<u8>, index: usize, value: u8) -> Option<Vec<u8>> {
    let mut before = 0;
    let mut at = 0;
    let mut first = 0;
    let (run, bytes) = loop {
        let (run, bytes) = Run::first(&runs[at..])?;
        if index < first + run.registers {
            break (run, bytes);
        }
        before = at;
        at += bytes;
        first += run.registers;
    };
    let mut parts = Vec::new();
    Run { registers: index - first, ..run }.write_to(&mut parts);
    Run { registers: 1, value }.write_to(&mut parts);
    Run { registers: first + run.registers - index - 1, ..run }.write_to(&mut parts);
    let is_longer = parts.len() > bytes;
    runs.splice(at..at + bytes, parts);
    if value > Run::MAX_VALUE || is_longer && HEADER_BYTES + runs.len() > MAX_SPARSE_BYTES {
        return None;
    }
    merge_runs(&mut runs, before);
    Some(runs)
}

/// Merges adjacent runs with the same value, among the five runs that start at the byte offset `at`.
fn merge_runs(runs: &mut Vec<u8>, mut at: usize) {
    for _ in 0..5 {
        let Some((run, bytes)) = Run::first(&runs[at..]) else { return };
        if run.value > 0
            && let Some((next, _)) = Run::first(&runs[at + bytes..])
            && next.value == run.value
            && next.registers + run.registers <= Run::MAX_REGISTERS
        {
            let mut joined = Vec::new();
            Run { registers: next.registers + run.registers, ..run }.write_to(&mut joined);
            runs.splice(at..at + 2, joined);
        } else {
            at += bytes;
        }
    }
}

/// MurmurHash64A.
fn hash(element: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    const SEED: u64 = 0xadc8_3b19;
    let stir = |word: u64| word ^ word >> 47;
    let (eights, rest) = element.as_chunks::<8>();
    let mut hash = SEED ^ (element.len() as u64).wrapping_mul(FACTOR);
    for eight in eights {
        let word = stir(u64::from_le_bytes(*eight).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(last)).wrapping_mul(FACTOR);
    }
    stir(stir(hash).wrapping_mul(FACTOR))
}

/// The register of an element, and the minimum value that the element gives it.
fn register_of(element: &[u8]) -> (usize, u8) {
    let hash = hash(element);
    let rest = hash >> INDEX_BITS | 1 << (64 - INDEX_BITS);
    (hash as usize % REGISTERS, rest.trailing_zeros() as u8 + 1)
}

/// The estimator from Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches", 2017. It
/// uses only operations whose results are the same on every platform.
fn estimate(registers: &[u8]) -> u64 {
    /// 1 / (2 ln 2)
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    const ALL: f64 = REGISTERS as f64;
    let mut counts = [0_u32; 64];
    registers.iter().for_each(|register| counts[usize::from(*register) % 64] += 1);
    let mut sum = ALL * tau((ALL - f64::from(counts[MAX_ZEROS])) / ALL);
    for count in counts[1..MAX_ZEROS].iter().rev() {
        sum = sum.midpoint(f64::from(*count));
    }
    sum += ALL * sigma(f64::from(counts[0]) / ALL);
    (ALPHA * ALL * ALL / sum).round() as u64
}

#[allow(clippy::float_cmp, reason = "iterates to a fixed point")]
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let mut factor = 1.0;
    let mut sum = x;
    let mut before = f64::NAN;
    while sum != before {
        x *= x;
        before = sum;
        sum += x * factor;
        factor += factor;
    }
    sum
}

#[allow(clippy::float_cmp, reason = "iterates to a fixed point")]
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let mut factor = 1.0;
    let mut sum = 1.0 - x;
    let mut before = f64::NAN;
    while sum != before {
        x = x.sqrt();
        before = sum;
        factor *= 0.5;
        sum -= (1.0 - x) * (1.0 - x) * factor;
    }
    sum / 3.0
}

/// The register-wise maximum of several sketches.
pub(crate) struct Union {
    registers: Vec<u8>,
    /// Whether any of the sketches has the dense encoding.
    is_dense: bool,
}

impl Union {
    pub(crate) fn new() -> Self {
        Self { registers: vec![0; REGISTERS], is_dense: false }
    }

    pub(crate) fn add(&mut self, sketch: Sketch) {
        self.is_dense |= sketch.runs.is_none();
        self.registers.iter_mut().zip(sketch.registers).for_each(|(max, register)| *max = register.max(*max));
    }

    pub(crate) fn count(&self) -> u64 {
        estimate(&self.registers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registers_are_packed_and_unpacked() {
        let registers: Vec<u8> = (0..REGISTERS).map(|index| (index * 7 % 51) as u8).collect();
        let packed = pack(&registers);
        assert_eq!((packed.len(), unpack(&packed)), (DENSE_BYTES - HEADER_BYTES, registers));
    }
}
