//! Durations in flags and configuration files.

use std::time::Duration;

/// Parses `250ms`, `5s`, `1.5s`, `2m`, `1h` or `7d`. A bare number is in seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let scale = match unit {
        "us" => 1e-6,
        "ms" => 1e-3,
        "s" | "" => 1.0,
        "m" => 60.0,
        "h" => 3600.0,
        "d" => 86_400.0,
        _ => return Err(format!("unknown unit '{unit}': write 250ms, 5s, 2m or 1h")),
    };
    let seconds = number.parse::<f64>().map_err(|_| "write 250ms, 5s, 2m or 1h".to_owned())? * scale;
    Duration::try_from_secs_f64(seconds).map_err(|_| "the duration is out of range".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units() {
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
