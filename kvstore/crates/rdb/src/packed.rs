//! LZF decompression and CRC-64, compatible with Redis.

/// Decompresses LZF data, a sequence of literal runs and back-references. Returns `None` if the data is
/// malformed or does not expand to exactly `length` bytes.
pub(crate) fn unpack(packed: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut packed = packed.iter();
    // An input byte expands to at most 264 bytes.
    let mut out = Vec::with_capacity(length.min(packed.len().saturating_mul(264)));
    while let Some(control) = packed.next() {
        let mut take = || packed.next().copied().map(usize::from);
        match usize::from(control >> 5) {
            0 => {
                let (run, rest) = packed.as_slice().split_at_checked(usize::from(*control) + 1)?;
                out.extend_from_slice(run);
                packed = rest.iter();
            }
            count => {
                let count = if count == 7 { count + take()? } else { count } + 2;
                let back = (usize::from(control & 0x1f) << 8 | take()?) + 1;
                let from = out.len().checked_sub(back)?;
                // Copy byte by byte: the source may overlap the output.
                for at in from..from + count {
                    out.push(*out.get(at)?);
                }
            }
        }
        if out.len() > length {
            return None;
        }
    }
    (out.len() == length).then_some(out)
}

/// Slicing-by-8 tables: the checksum of each byte followed by zero to seven zero bytes.
static CRC64: [[u64; 256]; 8] = tables();

/// CRC-64/REDIS: reflected, initial value 0.
const fn tables() -> [[u64; 256]; 8] {
    const POLYNOMIAL: u64 = 0x95ac_9329_ac4b_c9b5;
    let mut tables = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = byte as u64;
        let mut bit = 0;
        while bit < 64 {
            crc = if crc & 1 == 0 { crc >> 1 } else { (crc >> 1) ^ POLYNOMIAL };
            bit += 1;
            if bit % 8 == 0 {
                tables[bit / 8 - 1][byte] = crc;
            }
        }
        byte += 1;
    }
    tables
}

/// Extends the checksum `before` with `bytes`.
pub fn crc64(before: u64, bytes: &[u8]) -> u64 {
    let (eights, rest) = bytes.as_chunks::<8>();
    let crc = eights.iter().fold(before, |crc, eight| {
        let mixed = (crc ^ u64::from_le_bytes(*eight)).to_le_bytes();
        CRC64.iter().rev().zip(mixed).fold(0, |sum, (table, byte)| sum ^ table[usize::from(byte)])
    });
    rest.iter().fold(crc, |crc: u64, byte| (crc >> 8) ^ CRC64[0][usize::from(crc as u8 ^ byte)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_matches_redis_however_the_input_is_split() {
        assert_eq!(crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        for at in 0..9 {
            assert_eq!(crc64(crc64(0, &b"123456789"[..at]), &b"123456789"[at..]), 0xe9c6_d914_c4b8_d9ca);
        }
    }

    #[test]
    fn lzf_data_is_decompressed_or_rejected() {
        assert_eq!(unpack(b"\x00a\xe0\x10\x00", 26), Some(vec![b'a'; 26]));
        assert_eq!(unpack(b"\x02abc\x20\x02", 6), Some(b"abcabc".to_vec()));
        for (packed, length) in
            [(&b"\x00a\xe0\x10\x00"[..], 25), (b"\x00a", 2), (b"\x20\x00", 3), (b"\x05ab", 6)]
        {
            assert_eq!(unpack(packed, length), None, "{packed:?}");
        }
    }
}
