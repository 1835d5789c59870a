//! Answers the questions with which a snapshot reads a strong bucket, and follows its logs.
//!
//! Invariant: a snapshot holds no log and delays no write. If it falls behind, it gets `Conflict`, and begins again.

use bytes::Bytes;
use slipring_accounts::{Right, check, current_caller};
use slipring_model::{Error, ErrorKind};
use slipring_raft_host::ShardBackup;
use slipring_tasks::{Boxed, try_join_all};
use slipring_wire::{LogMark, ShardedBucket, SnapshotStep};

use crate::backups::encode;
use crate::internals::Internals;
use crate::node::Node;

impl<'n> Internals<'n> {
    /// Takes one step of a snapshot, and returns its answer in postcard.
    ///
    /// # Errors
    /// `Conflict`: the bucket has split or was replaced, or its log lacks the entry. `Forbidden`: the caller may not read all keys,
    /// which each step but [`SnapshotStep::Marks`] needs.
    pub fn snapshot_step(self, bucket: ShardedBucket, step: SnapshotStep) -> Boxed<'n, Result<Bytes, Error>> {
        Boxed::new(async move {
            check(Right::List, Some(bucket.id), &[], &[])?;
            check(Right::Read, Some(bucket.id), &[], &[])?;
            if step != SnapshotStep::Marks
                && current_caller().is_some_and(|caller| !caller.reads_all(bucket.id))
            {
                return Err(Error::new(ErrorKind::Forbidden, "a snapshot needs the right to read all keys"));
            }
            let answer = self.node.answer_snapshot(bucket, step).await;
            // After a split, the number of a shard means other keys.
            self.node.check_snapshot_source(bucket).and(answer)
        })
    }
}

impl Node {
    async fn answer_snapshot(&self, bucket: ShardedBucket, step: SnapshotStep) -> Result<Bytes, Error> {
        self.check_snapshot_source(bucket)?;
        let log = |shard| self.running.shards.backup_among(bucket.id, shard, bucket.shards);
        let all_logs = || (0..bucket.shards).map(log).collect::<Result<Vec<_>, _>>();
        Ok(match step {
            SnapshotStep::Marks => encode(&marks_of(&all_logs()?).await?),
            SnapshotStep::PassTime(time_ms) => {
                let logs = all_logs()?;
                let marks = marks_of(&logs).await?;
                // A later time would move the clocks of the shards forward, and so end leases early.
                let time_ms = time_ms.min(marks.iter().map(|mark| mark.time_ms).max().unwrap_or(0));
                let behind = logs.iter().zip(marks).filter(|(_, mark)| mark.time_ms <= time_ms);
                try_join_all(behind.map(|(log, _)| log.pass_time(time_ms)).collect::<Vec<_>>()).await?;
                Bytes::new()
            }
            SnapshotStep::Page { from, index } => {
                encode(&log(from.shard(bucket.shards))?.page(from, index).await?.0)
            }
            SnapshotStep::Log { shard, after } => encode(&log(shard)?.log(after).await?),
        })
    }

    fn check_snapshot_source(&self, bucket: ShardedBucket) -> Result<(), Error> {
        let layout = self.layout();
        let problem = match layout.buckets().get(&bucket.id) {
            Some(entry) if entry.policy.service != "kv" => {
                return Err(Error::new(
                    ErrorKind::Invalid,
                    "only a bucket of the service kv can be exported",
                ));
            }
            Some(_) if layout.backups().restores.contains_key(&bucket.id) => {
                return Err(Error::unavailable(
                    "the bucket is being restored; wait for the end of the restore",
                ));
            }
            None => "was deleted or converted",
            Some(_) if layout.is_hidden(bucket.id) => "was rewound",
            Some(_) if self.shard_count(bucket.id) != Some(bucket.shards) => "has split",
            Some(_) => return Ok(()),
        };
        Err(Error::new(ErrorKind::Conflict, format!("the bucket {problem}")))
    }
}

async fn marks_of(logs: &[ShardBackup]) -> Result<Vec<LogMark>, Error> {
    let marks = try_join_all(logs.iter().map(ShardBackup::mark).collect::<Vec<_>>()).await?;
    // The last mark of a parent says nothing about the writes to its halves.
    if logs.iter().any(ShardBackup::has_successors) {
        return Err(Error::new(ErrorKind::Conflict, "the bucket has split"));
    }
    Ok(marks)
}
