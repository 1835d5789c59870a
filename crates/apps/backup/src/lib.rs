//! Backups of a cluster in a folder or in a bucket of a cloud, and their restore.
//!
//! Reading order: a `target` keeps `files`, which have the records of `layers`. Their `transfers` overlap. A `manifest` names the layers of one backup, and the
//! `archive` is all backups in a target. `create` and `restore` talk to a `cluster`, and `schedule` runs on each node.
//! `blobs` saves and restores the buckets that have those. Between backups, the `archiver` saves the logs of strong buckets, and
//! the `timeline` joins them with a backup. `moment` finds the buckets of a past time, for a restore or a `rewind`. `verify` and
//! `prune` need no cluster, and a `pin` keeps a backup from `prune`. A `claim` keeps a copy of the cluster from its target.
//!
//! All calls block their thread.

mod archive;
mod archiver;
mod blobs;
mod claim;
mod cluster;
mod create;
mod error;
mod files;
mod follow;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod key;
mod layers;
mod manifest;
mod moment;
mod omissions;
mod overlap;
mod pin;
mod prune;
mod replay;
mod restore;
mod rewind;
mod schedule;
mod size_limits;
mod target;
mod timeline;
mod transfers;
mod upload;
mod verify;
mod watchdog;
mod window;

pub use archive::Archive;
pub use cluster::{Cluster, Progress};
pub use create::{Scope, Taken, create};
pub use error::{Error, time};
pub use key::Key;
pub use manifest::{Cover, Manifest, Summary};
pub use omissions::Omissions;
pub use pin::Pin;
pub use prune::{Pruned, Retention, prune};
pub use restore::{Moment, Opened, OpenedBucket, Restored, RestoredBucket, Selection, open, restore};
pub use schedule::follow_schedule;
pub use target::Target;
pub use timeline::{Timeline, merge_covers};
pub use verify::{Verified, verify};
