//! Times as people and their tools write them, in Unix milliseconds.

use std::time::{Duration, UNIX_EPOCH};

use time::{
    OffsetDateTime,
    format_description::well_known::{Iso8601, Rfc2822},
};

use crate::duration::{duration, is_bare};

/// Parses a relative or an absolute time.
pub(crate) fn parse_any_time(text: &str) -> Result<u64, String> {
    let unix = || match text.trim().len() {
        10 => parse_time(&format!("@{}", text.trim())),
        13 => text.trim().parse().ok(),
        _ => None,
    };
    parse_relative_time(text).or_else(|| parse_time(text)).or_else(unix).ok_or_else(|| {
        "write how long ago, as in 1h, or a date, a time and a zone, as in 2026-12-20T03:15:23Z".into()
    })
}

/// Parses `now`, `1h`, `-1h`, `now-1h` or `1 hour ago`.
pub(super) fn parse_relative_time(text: &str) -> Option<u64> {
    let text = text.trim();
    let span = text.trim_start_matches("now").trim_start_matches([' ', '-']).trim_end_matches("ago");
    let ago = if text == "now" { Duration::ZERO } else { duration(span).ok().filter(|_| !is_bare(span))? };
    UNIX_EPOCH.elapsed().ok()?.saturating_sub(ago).as_millis().try_into().ok()
}

/// Parses ISO 8601, RFC 2822, the output of `date` and `git log`, or `@` and Unix seconds. The zone is required,
/// because a wrong guess would restore another hour's data. Names other than UTC and GMT are ambiguous.
pub(super) fn parse_time(text: &str) -> Option<u64> {
    let text = text.trim().to_uppercase().replace("GMT", "UTC");
    if let Some(seconds) = text.strip_prefix('@').filter(|seconds| is_bare(seconds)) {
        return Some((seconds.parse::<f64>().ok()? * 1e3).round() as u64);
    }
    let time = match *text.replace("UTC", "+0000").split_whitespace().collect::<Vec<_>>() {
        [_, month, day, time, zone, year] | [_, month, day, time, year, zone]
            if zone.starts_with(['+', '-']) && month.starts_with(char::is_alphabetic) =>
        {
            OffsetDateTime::parse(&format!("{day} {month} {year} {time} {zone}"), &Rfc2822)
        }
        [_, day, month, year, time, zone] | [day, month, year, time, zone]
            if zone.starts_with(['+', '-']) =>
        {
            OffsetDateTime::parse(&format!("{day} {month} {year} {time} {zone}"), &Rfc2822)
        }
        [date, time, zone, ..] => iso(date, &format!("{time}{zone}")),
        [whole, zone] if whole.contains('T') => {
            whole.split_once('T').map(|(date, time)| iso(date, &format!("{time}{zone}")))?
        }
        [date, time] => iso(date, time),
        [whole] => whole.split_once('T').map(|(date, time)| iso(date, time))?,
        _ => return None,
    };
    // The parser computes fractions in floating point.
    ((time.ok()?.unix_timestamp_nanos() + 100) / 1_000_000).try_into().ok()
}

/// Converts to the basic format first, because tools mix it with the extended one.
fn iso(date: &str, time: &str) -> Result<OffsetDateTime, time::error::Parse> {
    OffsetDateTime::parse(&format!("{}T{}", date.replace('-', ""), time.replace(':', "")), &Iso8601::PARSING)
}

/// The inverse of [`parse_time`].
pub(crate) fn format_time(milliseconds: u64) -> String {
    let Ok(time) = OffsetDateTime::from_unix_timestamp_nanos(i128::from(milliseconds) * 1_000_000) else {
        return "an invalid time".into();
    };
    let (hour, minute, second, milli) = time.to_hms_milli();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z", time.date())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_as_common_tools_print_it() {
        for text in [
            "2026-12-20T03:15Z",
            "20261220T031500Z",
            "2026-12-20T04:15:00+0100",
            "2026-12-20T04:15:00,000000000+01:00",
            "2026-12-20 04:15:00+01",
            "2026-12-20 03:15:00 +0000 UTC",
            "2026-12-20T03:15:00 UTC",
            "Sun Dec 20 03:15:00 UTC 2026",
            "Sat Dec 19 22:15:00 2026 -0500",
            "Sun, 20 Dec 2026 03:15:00 GMT",
            "@1797736500",
            "1797736500",
            "1797736500000",
        ] {
            assert_eq!(
                parse_any_time(text).map(format_time).as_deref(),
                Ok("2026-12-20T03:15:00.000Z"),
                "{text}"
            );
        }
        for text in [
            "",
            "7",
            "ago",
            "2026-12-20",
            "2026-12-20 03:15:00",
            "2026-12-20 03:15:00 PM",
            "Sun Dec 20 03:15:00 CST 2026",
        ] {
            assert!(parse_any_time(text).is_err(), "{text}");
        }
    }

    #[test]
    fn every_millisecond_survives_a_round_trip() {
        for time in (1_797_736_500_000..1_797_736_560_000).step_by(7) {
            assert_eq!(parse_time(&format_time(time)), Some(time));
        }
    }

    #[test]
    fn a_relative_time_is_in_the_past() {
        for text in ["1h", "-1h", "now-1h", "1 hour ago"] {
            let (before, time, after) = ["now", text, "now"].map(|it| parse_any_time(it).unwrap()).into();
            assert!((before..=after).contains(&(time + 3_600_000)), "{text}");
        }
    }
}
