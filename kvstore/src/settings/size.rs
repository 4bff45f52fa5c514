//! Byte sizes in the notation of `redis.conf`.

use std::fmt;

const UNITS: [(&str, u64); 12] = [
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("tib", 1 << 40),
    ("kb", 1 << 10),
    ("mb", 1 << 20),
    ("gb", 1 << 30),
    ("tb", 1 << 40),
    ("k", 1_000),
    ("m", 1_000_000),
    ("g", 1_000_000_000),
    ("b", 1),
];

/// Parses `1048576`, `500mb` or `2gb`; `k`, `m` and `g` alone are decimal, as in redis.conf.
pub(crate) fn parse(text: &str) -> Result<u64, String> {
    let lower = text.trim().to_ascii_lowercase();
    let found = UNITS.iter().find_map(|(unit, bytes)| Some((lower.strip_suffix(unit)?, *bytes)));
    let (number, unit) = found.unwrap_or((&lower, 1));
    let number: Option<u64> = number.trim_end().parse().ok();
    let bytes = number.and_then(|number| number.checked_mul(unit));
    bytes.ok_or_else(|| "expected a size such as 1048576, 500mb or 2gb".to_owned())
}

/// Displays a number of bytes with a unit and one decimal place.
pub(crate) struct Size(pub(crate) u64);

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit, name) = match self.0 {
            0..0x10_0000 => (1 << 10, "kB"),
            0x10_0000..0x4000_0000 => (1 << 20, "MB"),
            _ => (1_u64 << 30, "GB"),
        };
        write!(f, "{:.1} {name}", self.0 as f64 / unit as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_as_in_redis() {
        for (text, bytes) in [
            ("0", 0),
            ("1048576", 1 << 20),
            ("100b", 100),
            ("1k", 1_000),
            ("1kb", 1_024),
            ("500MB", 500 << 20),
            ("500 mb", 500 << 20),
            ("2gb", 2 << 30),
            ("2GiB", 2 << 30),
            ("3g", 3_000_000_000),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
        for text in ["", "mb", "-1", "1.5gb", "10%", "99999999999tb", "1 000"] {
            assert!(parse(text).unwrap_err().contains("500mb"), "{text}");
        }
        assert_eq!(Size(1_536).to_string(), "1.5 kB");
        assert_eq!(Size(24 << 20).to_string(), "24.0 MB");
        assert_eq!(Size(5 << 29).to_string(), "2.5 GB");
    }
}
