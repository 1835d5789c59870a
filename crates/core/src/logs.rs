//! Audit logs: lists of entries that only grow, with signed checkpoints and with proofs that verify offline.

pub use slipring_apps::logs::tlog::{
    Checkpoint, ConsistencyProof, Hash, InclusionProof, Rejected, SignedCheckpoint, VerifierKey,
};
pub use slipring_apps::logs::{Log, LogStatus};
