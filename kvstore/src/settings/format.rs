//! The formats of setting values. Each format maps text to a `u64` and back, with Redis' error messages.

use super::{keyspace_events::KeyspaceEvents, size};

#[derive(Clone, Copy, Debug)]
pub(super) enum Format {
    /// An integer in this inclusive range. A negative one is stored in two's complement.
    Integer(i64, i64),
    /// A size such as `2gb`, in this inclusive range.
    Bytes(u64, u64),
    /// A size, or a percentage such as `10%`; see [`as_percentage`].
    BytesOrPercent,
    /// One of these words, stored as its index.
    Choice(&'static [&'static str]),
    Events,
}

pub(super) const YES_NO: Format = Format::Choice(&["no", "yes"]);

/// Marks a [`Format::BytesOrPercent`] value as a percentage.
const PERCENT: u64 = 1 << 63;

pub(super) fn as_percentage(value: u64) -> Option<u64> {
    value.checked_sub(PERCENT).filter(|percent| *percent <= 100)
}

impl Format {
    pub(super) fn parse(self, text: &str) -> Result<u64, String> {
        match self {
            Self::Integer(min, max) => {
                let number = text.parse().map_err(|_| "argument couldn't be parsed into an integer")?;
                within(number, min, max).map(i64::cast_unsigned)
            }
            Self::Bytes(min, max) => {
                within(size::parse(text).map_err(|_| "argument must be a memory value")?, min, max)
            }
            Self::BytesOrPercent => {
                match (text.strip_suffix('%').map(str::parse::<u64>), size::parse(text)) {
                    (Some(Ok(0)), _) => Ok(0),
                    (Some(Ok(percent @ ..=100)), _) => Ok(PERCENT + percent),
                    (Some(Ok(_)), _) => Err("percentage argument must be less or equal to 100".into()),
                    (_, Ok(bytes)) => within(bytes, 0, PERCENT - 1),
                    _ => Err("argument must be a memory or percent value".into()),
                }
            }
            Self::Choice(words) => match words.iter().position(|word| word.eq_ignore_ascii_case(text)) {
                Some(index) => Ok(index as u64),
                None if words == ["no", "yes"] => Err("argument must be 'yes' or 'no'".into()),
                None => Err(format!("argument(s) must be one of the following: {}", words.join(", "))),
            },
            Self::Events => Ok(text.parse::<KeyspaceEvents>()?.bits()),
        }
    }

    pub(super) fn display(self, value: u64) -> String {
        match self {
            Self::Integer(..) => value.cast_signed().to_string(),
            Self::BytesOrPercent if let Some(percent) = as_percentage(value) => format!("{percent}%"),
            Self::Bytes(..) | Self::BytesOrPercent => value.to_string(),
            Self::Choice(words) => words.get(value as usize).copied().unwrap_or_default().to_owned(),
            Self::Events => KeyspaceEvents::from_bits(value).to_string(),
        }
    }
}

fn within<T: PartialOrd + std::fmt::Display>(value: T, min: T, max: T) -> Result<T, String> {
    if value < min || value > max {
        return Err(format!("argument must be between {min} and {max} inclusive"));
    }
    Ok(value)
}
