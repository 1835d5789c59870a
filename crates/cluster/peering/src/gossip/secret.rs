//! The secret of the cluster, as the operator supplies it: one line, or two lines during a change.

use std::fmt;

use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use slipring_membership::{ClusterKey, Keyring};
use slipring_model::ClusterId;
use thiserror::Error;

/// The minimum length of a line, in bytes. The recommended 32 random bytes in hexadecimal have 64.
const LINE_BYTES_MIN: usize = 16;
/// The maximum length of a line, in bytes.
const LINE_BYTES_MAX: usize = 4_096;

/// The keys that are derived from a secret. Datagrams are sealed with the first key and opened with either.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret {
    first: ClusterKey,
    second: Option<ClusterKey>,
}

/// The error for an invalid secret. It does not show the secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum InvalidSecret {
    /// No line, or more than two.
    #[error(
        "a cluster key has one line, or two while it is being changed: the one to use, and the other one"
    )]
    Lines,
    /// A line that is too short or too long for a secret.
    #[error(
        "a cluster key has {LINE_BYTES_MIN} to {LINE_BYTES_MAX} bytes; `openssl rand -hex 32` makes a good one"
    )]
    Length,
}

impl ClusterSecret {
    /// Derives the keys from a text of one or two lines. Empty lines and white space around lines are ignored.
    ///
    /// # Errors
    /// [`InvalidSecret`].
    pub fn new(text: &str) -> Result<Self, InvalidSecret> {
        let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let first = derive(lines.next().ok_or(InvalidSecret::Lines)?)?;
        let second = lines.next().map(derive).transpose()?;
        match lines.next() {
            None => Ok(Self { first, second }),
            Some(_) => Err(InvalidSecret::Lines),
        }
    }

    /// The key for the authorities of a cluster that was founded in format 0 with this secret.
    #[must_use]
    pub fn seal(&self) -> [u8; 32] {
        self.first.0
    }

    /// The keys for the datagrams of a cluster.
    #[must_use]
    pub fn keyring(&self, cluster: ClusterId) -> Keyring {
        Keyring::new(cluster, &self.first, self.second.as_ref())
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterSecret").field("has_second", &self.second.is_some()).finish_non_exhaustive()
    }
}

/// Derives the key for datagrams. Another use of the same secret needs another label and gets an unrelated key.
fn derive(line: &str) -> Result<ClusterKey, InvalidSecret> {
    if !(LINE_BYTES_MIN..=LINE_BYTES_MAX).contains(&line.len()) {
        return Err(InvalidSecret::Length);
    }
    let mut key = [0; 32];
    let extracted = Salt::new(HKDF_SHA256, b"slipring cluster secret").extract(line.as_bytes());
    extracted
        .expand(&[b"gossip datagrams, version 1"], HKDF_SHA256)
        .and_then(|expanded| expanded.fill(&mut key))
        .expect("32 bytes are one block of this function");
    Ok(ClusterKey(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "correct horse battery";
    const NEW: &str = "staple it, they said";

    #[test]
    fn white_space_is_ignored_and_a_second_line_is_a_second_key() {
        let plain = ClusterSecret::new(OLD).expect("a secret");
        assert_eq!(ClusterSecret::new(&format!("\n  {OLD}\r\n\n")), Ok(plain.clone()));
        let both = ClusterSecret::new(&format!("{NEW}\n{OLD}\n")).expect("two secrets");
        assert_eq!(both.second.as_ref(), Some(&plain.first));
        assert_ne!(both.first, plain.first);
    }

    #[test]
    fn invalid_secrets_are_refused_and_secrets_are_never_shown() {
        assert_eq!(ClusterSecret::new(" \n"), Err(InvalidSecret::Lines));
        assert_eq!(ClusterSecret::new(&format!("{OLD}\n{NEW}\n{OLD}")), Err(InvalidSecret::Lines));
        assert_eq!(ClusterSecret::new("short"), Err(InvalidSecret::Length));
        assert_eq!(ClusterSecret::new(&"x".repeat(4_097)), Err(InvalidSecret::Length));
        let shown = format!("{:?}", ClusterSecret::new(OLD));
        assert!(!shown.contains("horse") && shown.contains("has_second: false"), "{shown}");
    }
}
