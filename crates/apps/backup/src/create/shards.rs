//! Saves the shards of all strong buckets at one moment: reads each beside its log, and then ends all logs at one time.
//!
//! A transaction spans shards, and a message leaves its outbox for a queue in another bucket. Logs with different ends would tear the
//! first, and lose or repeat the second.
//!
//! Invariant: the saved logs of all buckets without a gap end at one time.

use std::time::{Duration, Instant};

use slipring_model::BucketId;
use slipring_node::backup::LogReader;

use super::{At, SHARD_ATTEMPTS, Saved, Taking};
use crate::cluster::ShardName;
use crate::error::Error;
use crate::follow::LogFollower;

/// While a shard is read, the saved logs of the earlier ones are extended at this interval, before their shards drop entries.
const EXTEND_INTERVAL: Duration = Duration::from_secs(20);

/// The shards that hold their logs for a backup.
pub(super) struct Followed {
    shards: Vec<ShardName>,
    extended_at: Instant,
}

impl Followed {
    pub(super) fn new() -> Self {
        Self { shards: Vec::new(), extended_at: Instant::now() }
    }
}

impl Taking<'_> {
    pub(super) fn save_shards(&mut self, buckets: &[BucketId]) -> Result<Saved, Error> {
        let saved = self.read_and_end(buckets);
        for shard in std::mem::take(&mut self.followed.shards) {
            LogFollower::forget(&mut self.session, shard, LogReader::Backup);
        }
        saved
    }

    fn read_and_end(&mut self, buckets: &[BucketId]) -> Result<Saved, Error> {
        let read =
            self.for_each_bucket(buckets, &mut |taking, first| taking.update(first, None).map(drop))?;
        if read == Saved::Outdated || self.followed.shards.len() < 2 {
            return Ok(read);
        }
        for attempt in 1..=SHARD_ATTEMPTS {
            // The clock of a shard may be ahead, and no saved entry can be taken back.
            let end_ms = self.session.catalogue()?.now_ms.max(self.saved_until_ms(buckets));
            let mut has_all_ended = true;
            let ended = self.for_each_bucket(buckets, &mut |taking, first| {
                let has_ended = taking.update(first, Some(end_ms))?;
                has_all_ended &= has_ended;
                if has_ended || attempt < SHARD_ATTEMPTS {
                    return Ok(());
                }
                Err(Error::Refused(
                    "its writers outrun the backup; use a faster target, take the backup at a quieter time, or save it alone with --bucket"
                        .to_owned(),
                ))
            })?;
            if ended == Saved::Outdated || has_all_ended {
                return Ok(ended);
            }
        }
        Ok(Saved::All)
    }

    /// The latest end of a saved log.
    fn saved_until_ms(&mut self, buckets: &[BucketId]) -> u64 {
        let mut until_ms = 0;
        for bucket in buckets {
            let Some(first) = self.first_part(*bucket) else { continue };
            let logs = self.bucket(first).parts.iter().flat_map(|part| &part.log);
            until_ms = logs.map(|log| log.until_ms).fold(until_ms, u64::max);
        }
        until_ms
    }

    /// Extends the saved logs of a bucket, perhaps only up to a time. Returns `false` if it had to read the records of a shard instead.
    fn update(&mut self, first: At, end_ms: Option<u64>) -> Result<bool, Error> {
        let count = self.bucket(first).parts.len() as u8;
        let mut is_extended = true;
        for at in (0..count).map(|shard| At { shard, ..first }) {
            let shard = self.shard_name(at);
            if !self.followed.shards.contains(&shard) {
                self.followed.shards.push(shard);
            }
            if !self.extend_log(at, end_ms)? {
                is_extended = false;
                self.repeat(at, Self::read_shard)?;
            }
        }
        Ok(is_extended)
    }

    /// Extends the saved logs of the other shards, if that is due.
    pub(super) fn follow_earlier_shards(&mut self, reading: At) -> Result<(), Error> {
        if self.followed.extended_at.elapsed() < EXTEND_INTERVAL {
            return Ok(());
        }
        for shard in self.followed.shards.clone() {
            let Some(first) = self.first_part(shard.bucket) else { continue };
            let is_read_now = (shard.bucket, shard.number) == (reading.bucket, reading.shard);
            if is_read_now || self.bucket(first).gap.is_some() {
                continue;
            }
            match self.extend_log(At { shard: shard.number, ..first }, None) {
                // The end of that log meets the failure again, and blames the right bucket.
                Ok(_) | Err(Error::Cluster(_) | Error::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        self.followed.extended_at = Instant::now();
        Ok(())
    }

    fn read_shard(&mut self, at: At) -> Result<(), Error> {
        self.part(at).log = None;
        let shard = self.shard_name(at);
        let mut follower = LogFollower::begin(&mut self.session, shard, LogReader::Backup)?;
        self.read(at, Some(&mut follower))
    }

    /// Adds the later entries to the saved log of a shard, perhaps only up to a time. Returns `false` if it has no saved log, or if
    /// they have left the shard.
    fn extend_log(&mut self, at: At, end_ms: Option<u64>) -> Result<bool, Error> {
        let Some(log) = self.part(at).log.clone() else { return Ok(false) };
        let mut follower = LogFollower::resume(self.shard_name(at), LogReader::Backup, log);
        let caught_up = match end_ms {
            Some(end_ms) => follower.read_until(&mut self.session, self.files, end_ms),
            None => follower.catch_up(&mut self.session, self.files, u64::MAX).map(drop),
        };
        match caught_up {
            Ok(()) => follower.flush(self.files)?,
            Err(error) if error.is_conflict() => return Ok(false),
            Err(error) => return Err(error),
        }
        // A shard without new entries has heard nothing of this reader yet.
        follower.hold(&mut self.session);
        self.part(at).log = Some(follower.log);
        Ok(true)
    }

    fn shard_name(&mut self, at: At) -> ShardName {
        ShardName { bucket: at.bucket, number: at.shard, of: self.bucket(at).parts.len() as u8 }
    }
}
