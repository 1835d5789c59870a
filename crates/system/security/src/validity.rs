//! The time in which a certificate is valid.
//!
//! Source: RFC 5280, 4.1 for the fields of a certificate and 4.1.2.5 for its times.

use rustls::pki_types::CertificateDer;
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, BERReaderSeq, Tag};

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
        let all: Vec<Self> =
            chain.iter().map(|der| Some(Fields::of(der)?.validity)).collect::<Option<_>>()?;
        let from_s = all.iter().map(|one| one.from_s).max()?;
        Some(Self { from_s, until_s: all.iter().map(|one| one.until_s).min()? })
    }

    /// Whether the certificates are valid at this time.
    #[must_use]
    pub fn contains(self, now_s: i64) -> bool {
        (self.from_s..=self.until_s).contains(&now_s)
    }
}

/// Whether a certificate has version 1, which has no extensions. `None` if it is malformed.
pub(crate) fn is_version_1(der: &[u8]) -> Option<bool> {
    Fields::of(der).map(|fields| fields.is_version_1)
}

/// The fields of a certificate that rustls does not expose.
struct Fields {
    is_version_1: bool,
    validity: Validity,
}

impl Fields {
    fn of(der: &[u8]) -> Option<Self> {
        let fields = yasna::parse_der(der, |certificate| {
            certificate.read_sequence(|parts| {
                let fields = parts.next().read_sequence(Self::read)?;
                skip_rest(parts).map(|()| fields)
            })
        });
        fields.ok()
    }

    fn read(fields: &mut BERReaderSeq<'_, '_>) -> ASN1Result<Self> {
        let version =
            fields.read_optional(|field| field.read_tagged(Tag::context(0), |number| number.read_u8()))?;
        let _serial_number = fields.next().read_der()?;
        let _algorithm = fields.next().read_der()?;
        let _issuer = fields.next().read_der()?;
        let validity = fields.next().read_sequence(|times| {
            Ok(Validity { from_s: unix_seconds(times.next())?, until_s: unix_seconds(times.next())? })
        })?;
        skip_rest(fields)?;
        Ok(Self { is_version_1: version.is_none(), validity })
    }
}

fn unix_seconds(time: BERReader<'_, '_>) -> ASN1Result<i64> {
    Ok(match time.lookahead_tag()? {
        TAG_UTCTIME => time.read_utctime()?.datetime().unix_timestamp(),
        _ => time.read_generalized_time()?.datetime().unix_timestamp(),
    })
}

fn skip_rest(sequence: &mut BERReaderSeq<'_, '_>) -> ASN1Result<()> {
    while sequence.read_optional(|element| element.read_der())?.is_some() {}
    Ok(())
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
            prop_assert!((0..chain[0].len()).all(|length| Fields::of(&chain[0][..length]).is_none()));
        }
    }
}
