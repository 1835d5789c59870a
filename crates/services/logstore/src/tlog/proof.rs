//! Proofs as text: some lines of their own, the hashes, an empty line and a signed checkpoint. They verify with a key alone.
//!
//! Source: c2sp.org/tlog-proof, and the request `add-checkpoint` of c2sp.org/tlog-witness.

use std::fmt;
use std::str::FromStr;

use crate::tlog::checkpoint::{Checkpoint, SignedCheckpoint};
use crate::tlog::hash::{Hash, leaf_hash};
use crate::tlog::key::VerifierKey;
use crate::tlog::text::{Rejected, TEXT_BYTES_MAX, decode, decode_hash, encode, number};
use crate::tlog::tree;

const FIRST_LINE: &str = "c2sp.org/tlog-proof@v1";
/// No tree needs a longer proof.
const HASHES_MAX: usize = 65;

/// The proof that a log has an entry at an index. Its text is in the format `tlog-proof`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InclusionProof {
    /// The index of the entry.
    pub index: u64,
    /// The hashes on the way from the entry to the root.
    pub hashes: Vec<Hash>,
    /// A tree with the entry.
    pub checkpoint: SignedCheckpoint,
    /// Bytes that travel with the proof, and that no signature covers. Slipring puts the entry here.
    pub extra: Option<Vec<u8>>,
}

/// The proof that a log has only grown since an earlier size. Its text is a request to a witness.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsistencyProof {
    /// The earlier size.
    pub old_size: u64,
    /// The hashes from which both roots follow.
    pub hashes: Vec<Hash>,
    /// The later tree.
    pub checkpoint: SignedCheckpoint,
}

impl InclusionProof {
    /// A proof from its parts.
    #[must_use]
    pub fn new(index: u64, hashes: Vec<Hash>, checkpoint: SignedCheckpoint) -> Self {
        Self { index, hashes, checkpoint, extra: None }
    }

    /// Checks that the log with this key has this entry at the index. Returns the tree that has it.
    ///
    /// # Errors
    /// The signature or the hashes are wrong.
    pub fn verify(&self, key: &VerifierKey, entry: &[u8]) -> Result<&Checkpoint, Rejected> {
        let checkpoint = self.checkpoint.verify(key)?;
        let root = tree::root_from_inclusion(leaf_hash(entry), (self.index, checkpoint.size), &self.hashes);
        match root == Some(checkpoint.root) {
            true => Ok(checkpoint),
            false => Err(Rejected("the entry and the hashes do not lead to the signed root")),
        }
    }
}

impl ConsistencyProof {
    /// A proof from its parts.
    #[must_use]
    pub fn new(old_size: u64, hashes: Vec<Hash>, checkpoint: SignedCheckpoint) -> Self {
        Self { old_size, hashes, checkpoint }
    }

    /// Checks that the log with this key still begins with all entries of an earlier checkpoint. Returns the later one.
    ///
    /// # Errors
    /// The signature or the hashes are wrong, or the proof is for another earlier checkpoint.
    pub fn verify(&self, key: &VerifierKey, old: &Checkpoint) -> Result<&Checkpoint, Rejected> {
        let new = self.checkpoint.verify(key)?;
        if old.origin != new.origin {
            return Err(Rejected("the checkpoints have different origins"));
        }
        if old.size != self.old_size {
            return Err(Rejected("the proof begins at another size than the earlier checkpoint"));
        }
        match tree::is_consistent((old.size, old.root), (new.size, new.root), &self.hashes) {
            true => Ok(new),
            false => Err(Rejected("the hashes do not show that the later tree begins with the earlier tree")),
        }
    }
}

impl fmt::Display for InclusionProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{FIRST_LINE}")?;
        self.extra.iter().try_for_each(|extra| writeln!(f, "extra {}", encode(extra)))?;
        writeln!(f, "index {}", self.index)?;
        write_end(f, &self.hashes, &self.checkpoint)
    }
}

impl fmt::Display for ConsistencyProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "old {}", self.old_size)?;
        write_end(f, &self.hashes, &self.checkpoint)
    }
}

impl FromStr for InclusionProof {
    type Err = Rejected;

    fn from_str(text: &str) -> Result<Self, Rejected> {
        let (head, note) = split(text)?;
        let mut lines = head.split('\n').peekable();
        if lines.next() != Some(FIRST_LINE) {
            return Err(Rejected("a proof of an entry begins with the line c2sp.org/tlog-proof@v1"));
        }
        let extra =
            lines.next_if(|line| line.starts_with("extra ")).and_then(|line| line.strip_prefix("extra "));
        let extra =
            extra.map(|text| decode(text).ok_or(Rejected("the line `extra` is no base64"))).transpose()?;
        let index = lines.next().and_then(|line| number(line.strip_prefix("index ")?));
        let index = index.ok_or(Rejected("the proof lacks a line like `index 7`"))?;
        Ok(Self { index, hashes: hashes(lines)?, checkpoint: note.parse()?, extra })
    }
}

impl FromStr for ConsistencyProof {
    type Err = Rejected;

    fn from_str(text: &str) -> Result<Self, Rejected> {
        let (head, note) = split(text)?;
        let mut lines = head.split('\n');
        let old_size = lines.next().and_then(|line| number(line.strip_prefix("old ")?));
        let old_size = old_size.ok_or(Rejected("a proof of consistency begins with a line like `old 7`"))?;
        Ok(Self { old_size, hashes: hashes(lines)?, checkpoint: note.parse()? })
    }
}

fn write_end(f: &mut fmt::Formatter<'_>, hashes: &[Hash], checkpoint: &SignedCheckpoint) -> fmt::Result {
    hashes.iter().try_for_each(|hash| writeln!(f, "{}", encode(hash)))?;
    write!(f, "\n{checkpoint}")
}

fn split(text: &str) -> Result<(&str, &str), Rejected> {
    let parts = text.split_once("\n\n").filter(|_| text.len() <= TEXT_BYTES_MAX);
    parts.ok_or(Rejected("the proof is too long, or has no checkpoint"))
}

fn hashes<'t>(lines: impl Iterator<Item = &'t str>) -> Result<Vec<Hash>, Rejected> {
    let hashes: Option<Vec<Hash>> = lines.take(HASHES_MAX + 1).map(decode_hash).collect();
    hashes
        .filter(|all| all.len() <= HASHES_MAX)
        .ok_or(Rejected("the hashes of the proof are malformed, or too many"))
}
