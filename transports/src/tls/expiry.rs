//! Reads a certificate's expiry time. rustls checks the expiry of the other side's certificate, but does not
//! expose that of our own.

use std::time::SystemTime;

use x509_cert::{
    certificate::{CertificateInner, Raw},
    der::Decode,
};

/// The `notAfter` time of a DER certificate, or `None` if it is malformed.
pub(super) fn expiry(certificate: &[u8]) -> Option<SystemTime> {
    // The `Raw` profile accepts deviations from RFC 5280 that rustls accepts too, such as long serial numbers.
    let certificate = CertificateInner::<Raw>::from_der(certificate).ok()?;
    Some(certificate.tbs_certificate().validity().not_after.to_system_time())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
            params.serial_number = Some(vec![0x7f; 32].into());
            let certificate = params.self_signed(&key).unwrap();
            let expected = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
            assert_eq!(expiry(certificate.der()), Some(expected), "{year}-{month}-{day}");
            for length in 0..certificate.der().len() {
                assert_eq!(expiry(&certificate.der()[..length]), None);
            }
        }
    }
}
