//! The validity period of a certificate. TLS rejects a certificate outside this period, except for the certificate of a
//! trusted root CA.

use std::fmt;

use rustls::pki_types::CertificateDer;
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The first and last second of a certificate's validity, in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    /// The first second of the validity period.
    pub from_s: i64,
    /// The last second of the validity period.
    pub until_s: i64,
}

impl Period {
    /// Reads the validity period of a certificate. Returns `None` if the certificate cannot be parsed.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let validity = parsed.validity();
        Some(Self { from_s: validity.not_before.timestamp(), until_s: validity.not_after.timestamp() })
    }

    /// Returns the number of seconds until expiry, which is negative once the certificate has expired.
    pub fn left_s(&self, now_s: i64) -> i64 {
        self.until_s.saturating_sub(now_s)
    }
}

/// Formats a Unix time as a UTC date, such as 2036-12-15.
pub(super) struct Day(pub(super) i64);

impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match OffsetDateTime::from_unix_timestamp(self.0) {
            Ok(time) => write!(f, "{}", time.date()),
            Err(_) => write!(f, "second {} since 1970", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_are_readable_whatever_the_second_is() {
        assert_eq!(Day(0).to_string(), "1970-01-01");
        assert_eq!(Day(2_097_100_800).to_string(), "2036-06-15");
        assert!(Day(i64::MAX).to_string().contains(&i64::MAX.to_string()));
        assert_eq!(Period { from_s: 0, until_s: i64::MIN }.left_s(5), i64::MIN);
    }
}
