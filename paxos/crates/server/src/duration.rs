//! Durations in flags and configuration files.

use std::time::Duration;

const EXPECTED: &str = "write 250ms, 5s, 2m, 1h30m or 7d";
const DAY: Duration = Duration::from_hours(24);

/// Parses `250ms`, `1.5s`, `2m`, `1h30m`, `7d`, `2 weeks` or ISO 8601, such as `PT1H`. A bare number is in seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    let seconds = match text.strip_prefix('P').map(|rest| rest.split_once('T').unwrap_or((rest, ""))) {
        _ if is_bare(text) => text.parse().map_err(|_| EXPECTED)?,
        Some((days, "")) => sum(days)?,
        Some(("", time)) => sum(&time.to_lowercase())?,
        Some((days, time)) => sum(days)? + sum(&time.to_lowercase())?,
        None => sum(text)?,
    };
    Duration::try_from_secs_f64(seconds).map_err(|_| "the duration is out of range".to_owned())
}

/// Like [`duration`], but a [likely typo](is_doubtful_retention) is zero, which deletes nothing.
pub(crate) fn retention(text: &str) -> Result<Duration, String> {
    duration(text).map(|parsed| if is_doubtful_retention(text) { Duration::ZERO } else { parsed })
}

/// Other tools take `7` for days or backups, and `6m` for months.
pub(crate) fn is_doubtful_retention(text: &str) -> bool {
    let is_short = duration(text).is_ok_and(|parsed| !parsed.is_zero() && parsed < DAY);
    is_short && is_bare(text.trim().trim_end_matches('m'))
}

/// Whether `text` is a number without a unit.
pub(crate) fn is_bare(text: &str) -> bool {
    text.trim().chars().all(is_numeric)
}

const fn is_numeric(character: char) -> bool {
    character.is_ascii_digit() || character == '.'
}

/// The seconds in one or more numbers, each with its unit.
fn sum(text: &str) -> Result<f64, String> {
    let (number, rest) = text.split_at(text.find(|it| !is_numeric(it)).unwrap_or(text.len()));
    let (unit, rest) = rest.split_at(rest.find(is_numeric).unwrap_or(rest.len()));
    let number = number.parse::<f64>().map_err(|_| EXPECTED)?;
    let unit = unit.trim_matches([' ', ',']);
    let scale = match &*unit.to_lowercase() {
        _ if unit == "M" => return Err("M may mean minutes or months; write min, or days as in 30d".into()),
        "ns" => 1e-9,
        "us" | "µs" => 1e-6,
        "ms" | "msec" | "millisecond" | "milliseconds" => 1e-3,
        "s" | "sec" | "secs" | "second" | "seconds" => 1.0,
        "m" | "min" | "mins" | "minute" | "minutes" => 60.0,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600.0,
        "d" | "day" | "days" => 86_400.0,
        "w" | "week" | "weeks" => 7.0 * 86_400.0,
        "mo" | "month" | "months" => 31.0 * 86_400.0,
        "y" | "year" | "years" => 366.0 * 86_400.0,
        _ => return Err(format!("unknown unit '{unit}': {EXPECTED}")),
    };
    Ok(number * scale + if rest.is_empty() { 0.0 } else { sum(rest)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_people_and_tools_write_them() {
        for (text, millis) in [
            ("250ms", 250),
            ("1.5s", 1_500),
            ("2", 2_000),
            ("2m", 120_000),
            ("1h30m0s", 5_400_000),
            (" 1 hour, 30 Minutes\n", 5_400_000),
            ("PT1H30M", 5_400_000),
            ("P1DT1S", 86_401_000),
            ("P2W", 1_209_600_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        assert!(duration("2 fortnights").unwrap_err().contains("unknown unit"));
        for text in ["x", "", ".", "P", "PT", "1e999s", "-1s", "1h30", "1,5h", "6M", "P6M"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_retention_that_may_be_a_typo_deletes_nothing() {
        for (text, seconds) in
            [("7", 0), ("168", 0), ("6m", 0), ("7s", 7), ("6min", 360), ("604800", 604_800)]
        {
            assert_eq!(retention(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
    }
}
