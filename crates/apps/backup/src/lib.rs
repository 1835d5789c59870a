//! Backups of a cluster in a folder or in S3, and their restore.
//!
//! Reading order: a `target` keeps `files`, which have the records of `layers`. A `manifest` names the layers of one backup, and the
//! `archive` is all backups in a target. `create` and `restore` talk to a `cluster`, and `schedule` runs on each node.
//! `blobs` saves and restores the buckets that have those.
//!
//! All calls block their thread.

mod archive;
mod blobs;
mod cluster;
mod create;
mod error;
mod files;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod key;
mod layers;
mod manifest;
mod replay;
mod restore;
mod schedule;
mod target;
mod watchdog;

pub use archive::{Archive, Pruned, Verified};
pub use cluster::{Cluster, Progress};
pub use create::create;
pub use error::{Error, time};
pub use key::Key;
pub use manifest::{Cover, Manifest, Summary};
pub use restore::{Restored, RestoredBucket, Selection, restore};
pub use schedule::follow_schedule;
pub use target::Target;
