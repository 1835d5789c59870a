//! The checksums of S3: their algorithms, their headers, and those of objects with several parts.

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use crc_fast::CrcAlgorithm;
use http::HeaderMap;

use crate::error::{Code, Error, Result};
use crate::text::header;

/// The begin of the name of each header with a checksum.
const HEADER: &str = "x-amz-checksum-";
/// The headers that select the algorithm, and the type of checksum for an object of several parts.
pub(crate) const ALGORITHM: &str = "x-amz-checksum-algorithm";
pub(crate) const TYPE: &str = "x-amz-checksum-type";
/// The types: that of the parts' checksums, and that of all bytes.
pub(crate) const COMPOSITE: &str = "COMPOSITE";
pub(crate) const FULL_OBJECT: &str = "FULL_OBJECT";
/// The ends of the names that begin like a checksum, and carry no checksum.
const SETTINGS: [&str; 3] = ["algorithm", "mode", "type"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checksum {
    pub(crate) algorithm: Algorithm,
    bytes: Vec<u8>,
}

/// A checksum while it is computed.
pub(crate) struct Hasher(Algorithm, State);

enum State {
    Crc(Box<crc_fast::Digest>),
    Sha(Box<Context>),
}

impl Algorithm {
    pub(crate) const ALL: [Self; 5] = [Self::Crc32, Self::Crc32c, Self::Crc64Nvme, Self::Sha1, Self::Sha256];

    pub(crate) fn named(name: &str) -> Result<Self> {
        let found = Self::ALL.into_iter().find(|algorithm| algorithm.name().eq_ignore_ascii_case(name));
        found.ok_or_else(|| Error::lacking("checksums other than CRC32, CRC32C, CRC64NVME, SHA1 and SHA256"))
    }

    /// The algorithm of a header or a trailer with this name.
    pub(crate) fn of_header(name: &str) -> Result<Self> {
        Self::named(name.trim().to_ascii_lowercase().strip_prefix(HEADER).unwrap_or_default())
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Crc32 => "CRC32",
            Self::Crc32c => "CRC32C",
            Self::Crc64Nvme => "CRC64NVME",
            Self::Sha1 => "SHA1",
            Self::Sha256 => "SHA256",
        }
    }

    pub(crate) fn header(self) -> String {
        format!("{HEADER}{}", self.name().to_ascii_lowercase())
    }

    /// The name of its element in XML.
    pub(crate) fn element(self) -> String {
        format!("Checksum{}", self.name())
    }

    /// Whether the checksums of parts give that of the whole object.
    pub(crate) fn is_crc(self) -> bool {
        self.crc().is_some()
    }

    fn crc(self) -> Option<CrcAlgorithm> {
        match self {
            Self::Crc32 => Some(CrcAlgorithm::Crc32IsoHdlc),
            Self::Crc32c => Some(CrcAlgorithm::Crc32Iscsi),
            Self::Crc64Nvme => Some(CrcAlgorithm::Crc64Nvme),
            Self::Sha1 | Self::Sha256 => None,
        }
    }

    fn bytes(self) -> usize {
        match self {
            Self::Crc32 | Self::Crc32c => 4,
            Self::Crc64Nvme => 8,
            Self::Sha1 => 20,
            Self::Sha256 => 32,
        }
    }
}

impl Checksum {
    /// Reads a checksum in base64.
    pub(crate) fn read(algorithm: Algorithm, text: &str) -> Result<Self> {
        let bytes = STANDARD.decode(text.trim()).ok().filter(|bytes| bytes.len() == algorithm.bytes());
        let wrong = || format!("{} must be {} bytes in base64", algorithm.header(), algorithm.bytes());
        Ok(Self { algorithm, bytes: bytes.ok_or_else(|| Code::InvalidRequest.because(wrong()))? })
    }

    /// The algorithm and the text of the checksum among some headers.
    pub(crate) fn find(headers: &HeaderMap) -> Result<Option<(Algorithm, &str)>> {
        let is_checksum =
            |name: &&str| name.strip_prefix(HEADER).is_some_and(|rest| !SETTINGS.contains(&rest));
        let mut names = headers.keys().map(|name| name.as_str()).filter(is_checksum);
        match (names.next(), names.next()) {
            (None, _) => Ok(None),
            (Some(name), None) => {
                Ok(Some((Algorithm::of_header(name)?, header(headers, name).unwrap_or_default())))
            }
            _ => Err(Code::InvalidRequest.because("a request can have only one x-amz-checksum- header")),
        }
    }

    /// The checksum of the checksums of parts. S3 calls it composite.
    pub(crate) fn of_checksums<'p>(algorithm: Algorithm, parts: impl Iterator<Item = &'p Self>) -> Self {
        let mut hasher = Hasher::new(algorithm);
        parts.for_each(|part| hasher.update(&part.bytes));
        hasher.finish()
    }

    /// The checksum of all bytes of some parts, each with its size. `None` if the algorithm is no CRC.
    pub(crate) fn of_whole<'p>(
        algorithm: Algorithm,
        parts: impl Iterator<Item = (&'p Self, u64)>,
    ) -> Option<Self> {
        let crc = algorithm.crc()?;
        let whole = parts.filter(|(_, size)| *size > 0).fold(0, |before, (part, size)| {
            let value = part.bytes.iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
            crc_fast::checksum_combine(crc, before, value, size)
        });
        Some(Self::of_crc(algorithm, whole))
    }

    pub(crate) fn text(&self) -> String {
        STANDARD.encode(&self.bytes)
    }

    fn of_crc(algorithm: Algorithm, value: u64) -> Self {
        Self { algorithm, bytes: value.to_be_bytes().into_iter().skip(8 - algorithm.bytes()).collect() }
    }
}

impl Hasher {
    pub(crate) fn new(algorithm: Algorithm) -> Self {
        let state = match algorithm.crc() {
            Some(crc) => State::Crc(Box::new(crc_fast::Digest::new(crc))),
            None if algorithm == Algorithm::Sha1 => {
                State::Sha(Box::new(Context::new(&SHA1_FOR_LEGACY_USE_ONLY)))
            }
            None => State::Sha(Box::new(Context::new(&SHA256))),
        };
        Self(algorithm, state)
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        match &mut self.1 {
            State::Crc(digest) => digest.update(bytes),
            State::Sha(context) => context.update(bytes),
        }
    }

    pub(crate) fn finish(self) -> Checksum {
        match self.1 {
            State::Crc(digest) => Checksum::of_crc(self.0, digest.finalize()),
            State::Sha(context) => Checksum { algorithm: self.0, bytes: context.finish().as_ref().to_vec() },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(algorithm: Algorithm, bytes: &[u8]) -> Checksum {
        let mut hasher = Hasher::new(algorithm);
        hasher.update(bytes);
        hasher.finish()
    }

    #[test]
    fn algorithms_give_their_published_check_values() {
        let begins = ["cbf43926", "e3069283", "ae8b14860a799888", "f7c3bc1d808e0473", "15e2b0d3c33891eb"];
        for (algorithm, begin) in Algorithm::ALL.into_iter().zip(begins) {
            let checksum = of(algorithm, b"123456789");
            assert!(hex::encode(&checksum.bytes).starts_with(begin), "{algorithm:?}");
            assert_eq!(Checksum::read(algorithm, &checksum.text()), Ok(checksum));
        }
    }

    #[test]
    fn crcs_of_parts_give_that_of_the_object() {
        for algorithm in Algorithm::ALL {
            let parts = [&b"1234"[..], b"", b"56789"].map(|part| (of(algorithm, part), part.len() as u64));
            let whole = Checksum::of_whole(algorithm, parts.iter().map(|(part, size)| (part, *size)));
            assert_eq!(whole, algorithm.is_crc().then(|| of(algorithm, b"123456789")));
        }
    }
}
