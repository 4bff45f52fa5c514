//! Reads a certificate's expiry time. rustls checks the other side's, but does not expose our own.

use std::time::{Duration, SystemTime};

const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// The `notAfter` time of a DER certificate, or `None` if it is malformed.
pub(super) fn expiry(certificate: &[u8]) -> Option<SystemTime> {
    let mut certificate = Der(certificate).take(SEQUENCE)?;
    let mut fields = certificate.take(SEQUENCE)?;
    if fields.0.first() == Some(&VERSION) {
        fields.next()?;
    }
    // Serial number, signature algorithm, issuer.
    for _ in 0..3 {
        fields.next()?;
    }
    let mut validity = fields.take(SEQUENCE)?;
    validity.next()?;
    let (kind, until) = validity.next()?;
    let until = std::str::from_utf8(until).ok()?.strip_suffix('Z')?;
    let (year, rest) = match kind {
        // Two digits are a year from 1950 to 2049.
        UTC_TIME => {
            let year = number(until.get(..2)?)?;
            (if year < 50 { 2000 + year } else { 1900 + year }, until.get(2..)?)
        }
        GENERALIZED_TIME => (number(until.get(..4)?)?, until.get(4..)?),
        _ => return None,
    };
    let field = |at: usize| number(rest.get(2 * at..2 * at + 2)?);
    let days = days_since_1970(year, field(0)?, field(1)?)?;
    let seconds = ((days * 24 + field(2)?) * 60 + field(3)?) * 60 + field(4)?;
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds))
}

fn number(digits: &str) -> Option<u64> {
    digits.bytes().all(|digit| digit.is_ascii_digit()).then(|| digits.parse().ok())?
}

/// Returns `None` for invalid dates and dates before 1970.
fn days_since_1970(year: u64, month: u64, day: u64) -> Option<u64> {
    if year < 1970 || !(1..=12).contains(&month) || !(1..=31).contains(&day) {
        return None;
    }
    // Start the year in March, so that the leap day comes last.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 1;
    // Days from 0000-03-01 to 1970-01-01.
    days.checked_sub(719_468)
}

/// A sequence of DER values.
struct Der<'a>(&'a [u8]);

impl<'a> Der<'a> {
    /// The tag and content of the next value.
    fn next(&mut self) -> Option<(u8, &'a [u8])> {
        let (&[kind, length], mut rest) = self.0.split_first_chunk()?;
        let mut length = usize::from(length);
        if length >= 0x80 {
            let (digits, behind) = rest.split_at_checked(length - 0x80)?;
            if digits.len() > 4 {
                return None;
            }
            length = digits.iter().fold(0, |length, digit| (length << 8) | usize::from(*digit));
            rest = behind;
        }
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((kind, content))
    }

    /// The content of the next value, which must have the `expected` tag.
    fn take(&mut self, expected: u8) -> Option<Self> {
        self.next().filter(|(kind, _)| *kind == expected).map(|(_, content)| Self(content))
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn certificate_expiry_is_parsed_in_both_time_formats() {
        let key = KeyPair::generate().unwrap();
        for (year, month, day, seconds) in [
            (1999, 12, 31, 946_598_400),
            (2000, 2, 29, 951_782_400),
            (2024, 3, 1, 1_709_251_200),
            (2049, 12, 31, 2_524_521_600),
            (2050, 1, 1, 2_524_608_000),
            (2100, 3, 1, 4_107_542_400),
        ] {
            let mut params = CertificateParams::new(["a".to_owned()]).unwrap();
            params.not_after = date_time_ymd(year, month, day);
            let certificate = params.self_signed(&key).unwrap();
            let expected = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            assert_eq!(expiry(certificate.der()), Some(expected), "{year}-{month}-{day}");
            for length in 0..certificate.der().len() {
                assert_eq!(expiry(&certificate.der()[..length]), None);
            }
        }
    }
}
