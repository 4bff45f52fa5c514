//! What operators write in flags and files: durations, texts, passwords.

use std::{fmt, path::Path, time::Duration};

/// `250ms`, `5s`, `1.5s`, `2m`, `1h`; a number alone is seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let scale = match unit {
        "us" => 1e-6,
        "ms" => 1e-3,
        "s" | "" => 1.0,
        "m" => 60.0,
        "h" => 3600.0,
        _ => return Err(format!("unknown unit '{unit}': write 250ms, 5s, 2m or 1h")),
    };
    let seconds = number.parse::<f64>().map_err(|_| "write 250ms, 5s, 2m or 1h".to_owned())? * scale;
    Duration::try_from_secs_f64(seconds).map_err(|_| "the time is out of range".to_owned())
}

/// A text as editors of any system save it.
pub(crate) fn decode(bytes: &[u8]) -> Option<String> {
    let wide = |bytes: &[u8], read: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks::<2>();
        let units: Vec<u16> = pairs.iter().map(|pair| read(*pair)).collect();
        String::from_utf16(&units).ok().filter(|_| rest.is_empty())
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, rest @ ..] => String::from_utf8(rest.to_vec()).ok()?,
        _ => String::from_utf8(bytes.to_vec()).ok()?,
    };
    Some(text.replace("\r\n", "\n"))
}

/// A text that is not shown.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(pub String);

impl Secret {
    /// The first line of a file, as editors of any system write it.
    ///
    /// # Errors
    ///
    /// There is no such file, or nothing in that line.
    pub fn read(file: &Path) -> Result<Self, String> {
        let bytes = std::fs::read(file).map_err(|error| format!("{}: {error}", file.display()))?;
        let text =
            decode(&bytes).ok_or_else(|| format!("{} is no text in UTF-8 or UTF-16", file.display()))?;
        let line = text.lines().next().unwrap_or_default();
        if line.is_empty() {
            return Err(format!("{} has no password in its first line", file.display()));
        }
        Ok(Self(line.to_owned()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_empty() { "none" } else { "(a secret)" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_same_whichever_editor_has_saved_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let marked = "\u{feff}s\u{e9}same\r\n";
        let wide = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [Vec::from("s\u{e9}same"), marked.into(), wide] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(Secret::read(file.path()).unwrap().0, "s\u{e9}same");
        }
    }

    #[test]
    fn times_have_units() {
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("2"), Ok(Duration::from_secs(2)));
        assert_eq!(duration("2m"), Ok(Duration::from_mins(2)));
        assert!(duration("2 weeks").unwrap_err().contains("unknown unit"));
        assert!(duration("x").is_err());
        assert!(duration("").is_err());
        assert!(duration("1e999s").is_err());
    }
}
