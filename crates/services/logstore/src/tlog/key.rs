//! The Ed25519 keys of logs and of witnesses, and the lines that they sign.
//!
//! Source: c2sp.org/signed-note and c2sp.org/tlog-cosignature.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

use crate::tlog::hash::sha256;
use crate::tlog::text::{Rejected, decode, encode, is_key_name};

/// The beginning of a line with a signature.
const DASH: &str = "\u{2014} ";

/// The byte that tells the kind of a signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Log = 1,
    Witness = 4,
}

/// The public key of a log or of a witness. Its text is `NAME+ID+KEY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifierKey {
    name: String,
    id: [u8; 4],
    pub(crate) role: Role,
    public: [u8; 32],
}

/// The secret key of a log or of a witness.
pub struct Signer {
    key: VerifierKey,
    pair: Ed25519KeyPair,
}

/// One signature of a note.
pub(crate) struct SignatureLine<'n> {
    name: &'n str,
    /// The id of the key, and then the signature.
    bytes: Vec<u8>,
}

impl VerifierKey {
    fn new(name: &str, role: Role, public: [u8; 32]) -> Self {
        let [a, b, c, d, ..] = sha256(&[name.as_bytes(), &[b'\n', role as u8], &public].concat());
        Self { name: name.to_owned(), id: [a, b, c, d], role, public }
    }

    /// Its name. That of a log is the origin of its checkpoints.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Checks a line, if it names this key. Returns the time of a witness in Unix seconds, or 0.
    pub(crate) fn check(&self, text: &str, line: &SignatureLine<'_>) -> Option<Result<u64, Rejected>> {
        let signature = line.bytes.strip_prefix(&self.id).filter(|_| line.name == self.name)?;
        let (time_s, signature) = match (self.role, signature.split_first_chunk()) {
            (Role::Witness, Some((time, rest))) => (u64::from_be_bytes(*time), rest),
            _ => (0, signature),
        };
        let message = self.message(text, time_s);
        let verified = UnparsedPublicKey::new(&ED25519, &self.public).verify(message.as_bytes(), signature);
        Some(verified.map(|()| time_s).map_err(|_| Rejected("the signature does not match the checkpoint")))
    }

    fn message(&self, text: &str, time_s: u64) -> String {
        match self.role {
            Role::Log => text.to_owned(),
            Role::Witness => format!("cosignature/v1\ntime {time_s}\n{text}"),
        }
    }
}

impl fmt::Display for VerifierKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = encode(&[&[self.role as u8][..], &self.public].concat());
        write!(f, "{}+{:08x}+{key}", self.name, u32::from_be_bytes(self.id))
    }
}

impl FromStr for VerifierKey {
    type Err = Rejected;

    fn from_str(text: &str) -> Result<Self, Rejected> {
        // The comparison checks the id, which follows from the other parts.
        let key = parse(text).filter(|key| key.to_string() == text);
        key.ok_or(Rejected("the key is no Ed25519 key in the form NAME+ID+KEY"))
    }
}

impl Signer {
    /// The key of the log with this origin. `None` if the origin is empty, or has a space or a plus.
    #[must_use]
    pub fn of_log(origin: &str, seed: &[u8; 32]) -> Option<Self> {
        Self::new(origin, Role::Log, seed)
    }

    /// The key of a witness. `None` for such a name.
    #[must_use]
    pub fn of_witness(name: &str, seed: &[u8; 32]) -> Option<Self> {
        Self::new(name, Role::Witness, seed)
    }

    fn new(name: &str, role: Role, seed: &[u8; 32]) -> Option<Self> {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed).ok().filter(|_| is_key_name(name))?;
        Some(Self { key: VerifierKey::new(name, role, pair.public_key().as_ref().try_into().ok()?), pair })
    }

    /// Its public key.
    #[must_use]
    pub fn key(&self) -> &VerifierKey {
        &self.key
    }

    /// The line with its signature of a text. Only a witness signs the time.
    pub(crate) fn line(&self, text: &str, time_s: u64) -> String {
        let (signature, time) =
            (self.pair.sign(self.key.message(text, time_s).as_bytes()), time_s.to_be_bytes());
        let time: &[u8] = if self.key.role == Role::Witness { &time } else { &[] };
        format!(
            "{DASH}{} {}\n",
            self.key.name,
            encode(&[&self.key.id[..], time, signature.as_ref()].concat())
        )
    }
}

impl<'n> SignatureLine<'n> {
    pub(crate) fn parse(line: &'n str) -> Option<Self> {
        let (name, signature) = line.strip_prefix(DASH)?.split_once(' ')?;
        decode(signature)
            .filter(|bytes| bytes.len() > 4 && is_key_name(name))
            .map(|bytes| Self { name, bytes })
    }
}

fn parse(text: &str) -> Option<VerifierKey> {
    let (name, rest) = text.split_once('+').filter(|(name, _)| is_key_name(name))?;
    let bytes = decode(rest.split_once('+')?.1)?;
    let (role, public) = bytes.split_first()?;
    let role = [Role::Log, Role::Witness].into_iter().find(|known| *known as u8 == *role)?;
    Some(VerifierKey::new(name, role, public.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn example_of_the_specification_verifies() {
        let key: VerifierKey =
            "example.com/foo+530d903a+AekyeRrm56hApGFkyQR4ZCbV54Id2LKaANYcrnKv3U2k".parse().unwrap();
        let line = "\u{2014} example.com/foo Uw2QOkn8srV1yJGh2VYRlL1Tnagv1YEq6TfXppzi2ONncAlTgK7Ztg1ERYNZXsYjOBH3mFXmRKuwHjG1Yu72IneyaQM=";
        let line = SignatureLine::parse(line).unwrap();
        assert_eq!(key.check("This is an example message.\n", &line), Some(Ok(0)));
        assert!(key.check("This is another message.\n", &line).unwrap().is_err());
    }
}
