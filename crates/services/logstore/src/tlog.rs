//! Transparency logs: the Merkle tree of RFC 6962, and the formats that C2SP defines for it.
//!
//! Reading order:
//! - `hash` and `tree` define the tree and its proofs. `frontier` grows a tree without its entries.
//! - `tile` names the files of a log, and `bundle` packs its entries.
//! - `key` signs and verifies, `checkpoint` is the signed head, and `proof` has the files that verify offline.
//!
//! Pure: no sockets, files, threads, clocks or randomness.

pub mod bundle;
mod checkpoint;
mod frontier;
mod hash;
mod key;
mod proof;
mod text;
mod tile;
pub mod tree;

pub use checkpoint::{Checkpoint, SignedCheckpoint};
pub use frontier::{Extension, Frontier};
pub use hash::{Hash, empty_root, leaf_hash, node_hash, sha256};
pub use key::{Signer, VerifierKey};
pub use proof::{ConsistencyProof, InclusionProof};
pub use text::{Rejected, TEXT_BYTES_MAX};
pub use tile::{TILE_HEIGHT, TILE_WIDTH, Tile};
