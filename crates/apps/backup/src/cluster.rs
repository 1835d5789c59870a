//! The way to a cluster, and the repetition of steps while its nodes fail.

use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use slipring_model::{Backoff, BucketId, ErrorKind, Position};
use slipring_node::backup::{Catalogue, LogHold, SavedPage, Step};
use slipring_ring::BackupChange;

use crate::error::Error;

/// An earlier protocol version has no history of buckets and no objects, so a backup or a restore would go wrong unnoticed.
const PROTOCOL_MIN: u8 = 14;

/// The delays before a step is repeated.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// Any node of a cluster.
pub trait Cluster {
    /// Has a node take a step, as `Node::backup_step`. After a failure, the next call should use another node.
    ///
    /// # Errors
    /// `Unavailable`, `Overloaded` and `OutcomeUnknown` let the caller try again.
    fn step(&mut self, question: &[u8]) -> Result<Bytes, slipring_model::Error>;

    /// The time after which a step that keeps failing ends the command.
    fn patience(&self) -> Duration;
}

/// The display and the pace of a command.
pub trait Progress {
    /// Shows the present work, and the share of it that is done.
    fn show(&mut self, work: &str, share: f64);

    /// Tells something that does not end the command.
    fn warn(&mut self, message: &str);

    /// Computes the checksum of a file that is read back, in hexadecimal. A node does so within its background budget.
    ///
    /// # Errors
    /// The command must end.
    fn sha256(&mut self, stored: Vec<u8>) -> Result<String, Error> {
        Ok(crate::key::sha256(&stored))
    }
}

/// A shard of the time when its bucket had `of` shards.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ShardName {
    pub(crate) bucket: BucketId,
    pub(crate) number: u8,
    pub(crate) of: u8,
}

/// The steps of one command. No node answers with an older layout than an earlier one had.
pub(crate) struct Session<'s> {
    cluster: &'s mut dyn Cluster,
    epoch: u64,
    patience: Duration,
}

impl<'s> Session<'s> {
    pub(crate) fn new(cluster: &'s mut dyn Cluster) -> Self {
        Self { patience: cluster.patience(), cluster, epoch: 0 }
    }

    /// The next records of a shard, not older than an index, and the index that they are not newer than.
    pub(crate) fn shard_page(
        &mut self,
        bucket: BucketId,
        shard: u8,
        from: Position,
        index: u64,
    ) -> Result<(SavedPage, u64), Error> {
        self.ask(&Step::ShardPage(bucket, shard, from, index))
    }

    /// Takes a step on the log of a shard, which may have split since.
    pub(crate) fn ask_log<A: DeserializeOwned>(&mut self, shard: ShardName, step: &Step) -> Result<A, Error> {
        self.repeat(&step.question(self.epoch, Some(shard.of)), self.patience)
    }

    /// Tells a shard once which entries a reader still needs. The command does not depend on it.
    pub(crate) fn hold(&mut self, shard: ShardName, hold: LogHold) {
        let question = Step::Hold(shard.bucket, shard.number, hold).question(self.epoch, Some(shard.of));
        drop(self.repeat::<()>(&question, Duration::ZERO));
    }

    pub(crate) fn limit_patience(&mut self, limit: Duration) {
        self.patience = self.patience.min(limit);
    }

    /// Tries a step once. The command does not depend on it.
    pub(crate) fn tell(&mut self, step: &Step) {
        drop(self.ask_within::<()>(step, Duration::ZERO));
    }

    pub(crate) fn ask<A: DeserializeOwned>(&mut self, step: &Step) -> Result<A, Error> {
        self.ask_within(step, self.patience)
    }

    /// Repeats a failing step for at most `limit`.
    pub(crate) fn ask_within<A: DeserializeOwned>(
        &mut self,
        step: &Step,
        limit: Duration,
    ) -> Result<A, Error> {
        self.repeat(&step.question(self.epoch, None), limit)
    }

    fn repeat<A: DeserializeOwned>(&mut self, question: &[u8], limit: Duration) -> Result<A, Error> {
        let mut failed_at = None;
        let mut backoff = BACKOFF;
        loop {
            let error = match self.cluster.step(question) {
                Ok(answer) => return postcard::from_bytes(&answer).map_err(|_| foreign()),
                Err(error) => error,
            };
            let may_pass = matches!(
                error.kind,
                ErrorKind::Unavailable
                    | ErrorKind::Overloaded
                    | ErrorKind::OutcomeUnknown
                    | ErrorKind::Corrupt
            );
            if !may_pass || failed_at.get_or_insert_with(Instant::now).elapsed() >= self.patience.min(limit) {
                return Err(Error::Cluster(error));
            }
            std::thread::sleep(backoff.next_delay());
        }
    }

    pub(crate) fn catalogue(&mut self) -> Result<Catalogue, Error> {
        let catalogue = Catalogue::from_json(&self.ask::<String>(&Step::Catalogue)?).ok_or_else(foreign)?;
        if catalogue.level < PROTOCOL_MIN {
            return Err(Error::Refused(
                "the cluster has not finished its upgrade to 0.1.4; nothing was done: finish it, or use the slipring command of \
                 the cluster's own release"
                    .to_owned(),
            ));
        }
        self.epoch = self.epoch.max(catalogue.epoch);
        Ok(catalogue)
    }

    pub(crate) fn change(&mut self, change: &BackupChange) -> Result<(), Error> {
        let epoch: u64 = self.ask(&Step::Change(serde_json::to_string(change).expect("plain data")))?;
        self.epoch = self.epoch.max(epoch);
        Ok(())
    }
}

/// The share of a bucket before a position. Positions are hashes, so they tell the progress.
pub(crate) fn share(position: Position) -> f64 {
    position.0 as f64 / u64::MAX as f64
}

fn foreign() -> Error {
    Error::Refused("cannot read the answer of the node; use its release of slipring".to_owned())
}
