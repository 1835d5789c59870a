//! Checkpoints: the size and the root of a tree, in a note with the signatures of its log and its witnesses.
//!
//! Source: c2sp.org/tlog-checkpoint and c2sp.org/signed-note.

use std::fmt;
use std::str::FromStr;

use crate::tlog::hash::Hash;
use crate::tlog::key::{Role, SignatureLine, Signer, VerifierKey};
use crate::tlog::text::{Rejected, TEXT_BYTES_MAX, decode_hash, encode, number};

/// The most signatures of one note.
const SIGNATURES_MAX: usize = 100;

/// A state of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Checkpoint {
    /// The identity of the log. All checkpoints with one origin are states of one growing tree.
    pub origin: String,
    /// The number of entries.
    pub size: u64,
    /// The hash of the tree over these entries.
    pub root: Hash,
}

/// A checkpoint with signatures that may be right or wrong. Its text is a signed note.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedCheckpoint {
    claimed: Checkpoint,
    text: String,
    signatures: String,
}

impl Signer {
    /// Signs a tree as its log.
    #[must_use]
    pub fn sign(&self, size: u64, root: Hash) -> SignedCheckpoint {
        let origin = self.key().name().to_owned();
        let text = format!("{origin}\n{size}\n{}\n", encode(&root));
        SignedCheckpoint { claimed: Checkpoint { origin, size, root }, signatures: self.line(&text, 0), text }
    }

    /// The line with which a witness confirms a checkpoint, at a time in Unix seconds.
    #[must_use]
    pub fn cosign(&self, checkpoint: &SignedCheckpoint, time_s: u64) -> String {
        self.line(&checkpoint.text, time_s)
    }
}

impl SignedCheckpoint {
    /// Its content, without a check of any signature.
    #[must_use]
    pub fn claimed(&self) -> &Checkpoint {
        &self.claimed
    }

    /// Checks the signature of the log.
    ///
    /// # Errors
    /// The key has not signed this checkpoint, or is that of a witness.
    pub fn verify(&self, key: &VerifierKey) -> Result<&Checkpoint, Rejected> {
        if key.role != Role::Log {
            return Err(Rejected("the key belongs to a witness, not to a log"));
        }
        self.check(key).unwrap_or(Err(Rejected("the checkpoint has no signature of this key")))?;
        Ok(&self.claimed)
    }

    /// Checks the signature of a witness. Returns its time in Unix seconds.
    ///
    /// # Errors
    /// The key has not signed this checkpoint, or is that of a log.
    pub fn verify_witness(&self, key: &VerifierKey) -> Result<u64, Rejected> {
        if key.role != Role::Witness {
            return Err(Rejected("the key belongs to a log, not to a witness"));
        }
        self.check(key).unwrap_or(Err(Rejected("the checkpoint has no signature of this witness")))
    }

    /// The same checkpoint with further lines of signatures.
    ///
    /// # Errors
    /// The lines are malformed, or too many.
    #[doc(hidden)]
    pub fn with_signatures(&self, lines: &str) -> Result<Self, Rejected> {
        let extended: Self = format!("{self}{lines}").parse()?;
        Some(extended)
            .filter(|extended| extended.text == self.text)
            .ok_or(Rejected("a signature is malformed"))
    }

    /// One wrong signature of the key spoils the note. Signatures of other keys do not count.
    fn check(&self, key: &VerifierKey) -> Option<Result<u64, Rejected>> {
        let lines = self.signatures.split_terminator('\n').filter_map(SignatureLine::parse);
        lines.filter_map(|line| key.check(&self.text, &line)).reduce(Result::and)
    }
}

impl fmt::Display for SignedCheckpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n{}", self.text, self.signatures)
    }
}

impl FromStr for SignedCheckpoint {
    type Err = Rejected;

    fn from_str(note: &str) -> Result<Self, Rejected> {
        if note.len() > TEXT_BYTES_MAX || note.contains(|letter| letter < ' ' && letter != '\n') {
            return Err(Rejected("the checkpoint is too long, or has control characters"));
        }
        let (text, signatures) =
            note.rsplit_once("\n\n").ok_or(Rejected("the checkpoint has no signatures"))?;
        let lines = || signatures.split_terminator('\n');
        if !signatures.ends_with('\n')
            || lines().count() > SIGNATURES_MAX
            || !lines().all(|line| SignatureLine::parse(line).is_some())
        {
            return Err(Rejected("a signature of the checkpoint is malformed, or lacks its line break"));
        }
        let claimed =
            parse(text).ok_or(Rejected("a checkpoint begins with its origin, its size and its root"))?;
        Ok(Self { claimed, text: format!("{text}\n"), signatures: signatures.to_owned() })
    }
}

/// Lines after the third are signed too, and have no meaning here.
fn parse(text: &str) -> Option<Checkpoint> {
    let mut lines = text.split('\n');
    let (origin, size, root) =
        (lines.next()?.to_owned(), number(lines.next()?)?, decode_hash(lines.next()?)?);
    (!text.split('\n').any(str::is_empty)).then_some(Checkpoint { origin, size, root })
}
