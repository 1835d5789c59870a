//! The hashes of a tree. A first byte tells leaves from inner nodes, so that no entry can pose as a subtree.
//!
//! Source: RFC 6962, 2.1.

use aws_lc_rs::digest::{Context, Digest, SHA256, digest};

/// A SHA-256 hash.
pub type Hash = [u8; 32];

/// The SHA-256 hash of some bytes.
#[must_use]
pub fn sha256(bytes: &[u8]) -> Hash {
    bytes_of(&digest(&SHA256, bytes))
}

/// The root of a tree without entries.
#[must_use]
pub fn empty_root() -> Hash {
    sha256(&[])
}

/// The hash of an entry.
#[must_use]
pub fn leaf_hash(entry: &[u8]) -> Hash {
    let mut context = Context::new(&SHA256);
    context.update(&[0]);
    context.update(entry);
    bytes_of(&context.finish())
}

/// The hash of two neighbouring subtrees.
#[must_use]
pub fn node_hash(left: &Hash, right: &Hash) -> Hash {
    let mut input = [1; 65];
    input[1..33].copy_from_slice(left);
    input[33..].copy_from_slice(right);
    sha256(&input)
}

fn bytes_of(digest: &Digest) -> Hash {
    digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
}
