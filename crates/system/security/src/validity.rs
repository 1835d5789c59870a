//! The time in which a certificate is valid.
//!
//! Source: RFC 5280, 4.1 for the fields of a certificate and 4.1.2.5 for its times.

use rustls::pki_types::CertificateDer;
use time::{Date, Month};

/// The tags of DER: the optional version, and a time with a year of two digits.
const VERSION: u8 = 0xa0;
const SHORT_TIME: u8 = 0x17;

/// The first and the last second in which certificates are valid, in Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The first second.
    pub from_s: i64,
    /// The last second.
    pub until_s: i64,
}

impl Validity {
    /// The time in which all certificates of a chain are valid. `None` if there is none, or one is malformed.
    pub(crate) fn of_chain(chain: &[CertificateDer<'_>]) -> Option<Self> {
        let all: Vec<Self> = chain.iter().map(|certificate| Self::of(certificate)).collect::<Option<_>>()?;
        let from_s = all.iter().map(|one| one.from_s).max()?;
        Some(Self { from_s, until_s: all.iter().map(|one| one.until_s).min()? })
    }

    /// Whether the certificates are valid at this time.
    #[must_use]
    pub fn contains(self, now_s: i64) -> bool {
        (self.from_s..=self.until_s).contains(&now_s)
    }

    fn of(mut der: &[u8]) -> Option<Self> {
        let (_, mut certificate) = next(&mut der)?;
        let (_, mut fields) = next(&mut certificate)?;
        // The serial number, the algorithm and the issuer come first.
        for _ in 0..3 + usize::from(fields.first() == Some(&VERSION)) {
            next(&mut fields)?;
        }
        let (_, mut times) = next(&mut fields)?;
        Some(Self { from_s: seconds(next(&mut times)?)?, until_s: seconds(next(&mut times)?)? })
    }
}

/// Whether a certificate has version 1, which has no extensions. `None` if it is malformed.
pub(crate) fn is_version_1(der: &[u8]) -> Option<bool> {
    Validity::of(der)?;
    let (_, mut certificate) = next(&mut &*der)?;
    Some(next(&mut certificate)?.1.first() != Some(&VERSION))
}

/// Takes one element: its tag and its content.
fn next<'d>(der: &mut &'d [u8]) -> Option<(u8, &'d [u8])> {
    let (&[tag, first], rest) = der.split_first_chunk()?;
    let (digits, rest) = rest.split_at_checked(first.saturating_sub(0x80).into())?;
    let length = match digits {
        [] => first.into(),
        _ => {
            digits.iter().try_fold(0_usize, |sum, digit| Some(sum.checked_mul(256)? + usize::from(*digit)))?
        }
    };
    let (content, rest) = rest.split_at_checked(length)?;
    *der = rest;
    Some((tag, content))
}

fn seconds((tag, text): (u8, &[u8])) -> Option<i64> {
    let text = std::str::from_utf8(text).ok()?;
    let (year, rest) = text.split_at_checked(if tag == SHORT_TIME { 2 } else { 4 })?;
    let year = match year.parse().ok()? {
        year @ 0..50 if tag == SHORT_TIME => year + 2000,
        year if tag == SHORT_TIME => year + 1900,
        year => year,
    };
    let number = |at: usize| rest.get(at..at + 2)?.parse::<u8>().ok();
    let date = Date::from_calendar_date(year, Month::try_from(number(0)?).ok()?, number(2)?).ok()?;
    Some(date.with_hms(number(4)?, number(6)?, number(8)?).ok()?.assume_utc().unix_timestamp())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rcgen::{CertificateParams, KeyPair};
    use time::OffsetDateTime;

    use super::*;

    fn certificate(from_s: i64, until_s: i64) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.not_before = OffsetDateTime::from_unix_timestamp(from_s).expect("a time");
        params.not_after = OffsetDateTime::from_unix_timestamp(until_s).expect("a time");
        params.self_signed(&KeyPair::generate().expect("a key")).expect("signed").der().clone()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// The times reach beyond 2050, where the form of the year changes.
        #[test]
        fn chain_is_valid_while_all_its_certificates_are(times in prop::array::uniform4(0..5_000_000_000_i64)) {
            let [a, b, c, d] = times;
            let chain = [certificate(a, b), certificate(c, d)];
            prop_assert_eq!(Validity::of_chain(&chain), Some(Validity { from_s: a.max(c), until_s: b.min(d) }));
            prop_assert!((0..chain[0].len()).all(|length| Validity::of(&chain[0][..length]).is_none()));
        }
    }
}
