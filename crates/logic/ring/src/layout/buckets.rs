//! The commands that create, change and delete buckets.

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use slipring_model::bucket::{OnFull, ReadMode, SizeLimit};
use slipring_model::{BucketId, BucketName, BucketPolicy, limits};

use super::{Applied, BucketEntry, HIDDEN_DATABASE, Layout, Refused, StandIns, TableId};

/// Refuses a policy that is invalid.
pub(super) fn check_policy(policy: &BucketPolicy) -> Result<(), Refused> {
    policy.validate().map_err(|error| Refused::Impossible(error.to_string()))
}

impl Layout {
    pub(super) fn create_bucket(
        &mut self,
        index: u64,
        name: &BucketName,
        policy: &BucketPolicy,
    ) -> Result<Applied, Refused> {
        check_policy(policy)?;
        if let Some((id, entry)) = self.buckets.iter().find(|(_, entry)| entry.name == *name) {
            return if entry.policy == *policy && !self.is_hidden(*id) {
                Ok(Applied::Bucket(*id))
            } else {
                Err(Refused::NameTaken { name: name.clone() })
            };
        }
        if self.buckets.len() >= limits::BUCKETS_MAX {
            return Err(Refused::Impossible(format!(
                "a cluster has at most {} buckets; delete one, or separate data by prefixes of keys",
                limits::BUCKETS_MAX
            )));
        }
        self.check_shards(policy)?;
        let id = BucketId(self.next_bucket);
        self.next_bucket += 1;
        let made_with = self.is_confined(policy).then_some(policy.replicas);
        self.buckets.insert(id, BucketEntry { name: name.clone(), policy: policy.clone(), made_with });
        self.databases.add(id);
        self.refit(index)?;
        self.note_founders(id);
        self.let_new_bucket_grow(id);
        if policy.is_global() {
            self.note_creation(id, name);
        }
        self.epoch += 1;
        Ok(Applied::Bucket(id))
    }

    /// Creates a bucket that no client can use. Its name begins with its purpose.
    pub(super) fn create_hidden(
        &mut self,
        index: u64,
        purpose: &str,
        policy: &BucketPolicy,
    ) -> Result<BucketId, Refused> {
        let bucket = BucketId(self.next_bucket);
        // It must not use up a database number.
        let databases = self.databases.with_hidden(bucket);
        self.create_bucket(index, &self.unused_name(purpose, bucket), policy)?;
        self.databases = databases;
        Ok(bucket)
    }

    pub(super) fn unused_name(&self, purpose: &str, bucket: BucketId) -> BucketName {
        let mut names = (bucket.0..).map(|number| format!("{purpose}-{number}"));
        let is_unused = |name: &String| self.buckets.values().all(|entry| entry.name.to_string() != *name);
        names.find(is_unused).expect("the buckets are few").parse().expect("the name is valid")
    }

    /// Whether a conversion or a rewind keeps a bucket from clients.
    #[must_use]
    pub fn is_hidden(&self, bucket: BucketId) -> bool {
        self.databases.number_of(bucket) == HIDDEN_DATABASE
    }

    /// Whether a conversion, a restore or a rewind is filling a bucket, so that a key may still lack some of its cells.
    #[must_use]
    pub fn is_being_filled(&self, bucket: BucketId) -> bool {
        self.is_hidden(bucket) || self.backups.restores.contains_key(&bucket)
    }

    /// The buckets that clients can use.
    pub fn visible_buckets(&self) -> impl Iterator<Item = (&BucketId, &BucketEntry)> + Clone {
        self.buckets.iter().filter(|(id, _)| !self.is_hidden(**id))
    }

    /// A rewind relies on the labels with which it has begun, and only its end may delete its hidden buckets.
    pub(super) fn check_not_rewinding(&self, bucket: BucketId) -> Result<(), Refused> {
        let is_set_aside = self.is_hidden(bucket) && self.conversions.of_target(bucket).is_none();
        if is_set_aside || self.rewinds.awaits(bucket) {
            return Err(Refused::Impossible(
                "a rewind is replacing the bucket; nothing was changed: wait for its switch, or cancel it with \
                 `slipring backup rewind --undo`"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    pub(super) fn resize_cache(
        &mut self,
        bucket: BucketId,
        max_bytes: Option<NonZeroU64>,
        expected_epoch: Option<u64>,
    ) -> Result<Applied, Refused> {
        self.check_not_converting(bucket)?;
        let is_expected = self.check_epoch(expected_epoch);
        let deleted = || Refused::Impossible("the bucket was deleted".to_owned());
        let policy = &mut self.buckets.get_mut(&bucket).ok_or_else(deleted)?.policy;
        if policy.max_bytes != max_bytes {
            is_expected?;
            if policy.on_full != OnFull::Evict {
                return Err(Refused::Impossible("max_bytes needs on_full = evict".to_owned()));
            }
            policy.max_bytes = max_bytes;
            check_policy(policy)?;
            self.epoch += 1;
        }
        Ok(Applied::Changed { epoch: self.epoch })
    }

    pub(super) fn set_reads(
        &mut self,
        bucket: BucketId,
        reads: ReadMode,
        expected_epoch: Option<u64>,
    ) -> Result<Applied, Refused> {
        // Their switch would replace the bucket by one with the former setting.
        self.check_not_converting(bucket)?;
        self.check_not_rewinding(bucket)?;
        let is_expected = self.check_epoch(expected_epoch);
        let deleted = || Refused::Impossible("the bucket was deleted".to_owned());
        let policy = &mut self.buckets.get_mut(&bucket).ok_or_else(deleted)?.policy;
        if policy.reads != reads {
            is_expected?;
            policy.reads = reads;
            check_policy(policy)?;
            self.epoch += 1;
        }
        Ok(Applied::Changed { epoch: self.epoch })
    }

    /// Sets the size limit of a strong bucket. If the limit is shared and stays so, it changes for all its buckets.
    pub(super) fn set_size_limit(
        &mut self,
        bucket: BucketId,
        limit: SizeLimit,
        expected_epoch: Option<u64>,
    ) -> Result<Applied, Refused> {
        let deleted = || Refused::Impossible("the bucket was deleted".to_owned());
        let policy = &self.buckets.get(&bucket).ok_or_else(deleted)?.policy;
        if !policy.is_strong() {
            return Err(Refused::Impossible("only a strong bucket has this limit".to_owned()));
        }
        let before = policy.size_limit();
        if before == limit {
            return Ok(Applied::Changed { epoch: self.epoch });
        }
        self.check_epoch(expected_epoch)?;
        let mut changed = Vec::new();
        for (id, entry) in &self.buckets {
            let follows = limit.scope == before.scope && before.is_shared_with(entry.policy.size_limit());
            if *id == bucket || follows && !self.is_hidden(*id) {
                // Their switch would replace the bucket by one with the former setting.
                self.check_not_converting(*id)?;
                self.check_not_rewinding(*id)?;
                let policy = entry.policy.clone().with_size_limit(limit);
                check_policy(&policy)?;
                changed.push((*id, policy));
            }
        }
        for (id, policy) in changed {
            self.buckets.entry(id).and_modify(|entry| entry.policy = policy);
        }
        self.epoch += 1;
        Ok(Applied::Changed { epoch: self.epoch })
    }

    pub(super) fn delete_bucket(&mut self, index: u64, name: &BucketName) -> Result<Applied, Refused> {
        let found = self.buckets.iter().find(|(_, entry)| entry.name == *name).map(|(id, _)| *id);
        let id = found.ok_or_else(|| Refused::NoSuchBucket { name: name.clone() })?;
        if name.to_string() == "default" {
            return Err(Refused::DefaultBucket);
        }
        if self.databases.number_of(id) == 0 {
            return Err(Refused::Impossible(format!(
                "the bucket \"{name}\" is database 0, in which Redis clients begin; give it another number with SWAPDB first"
            )));
        }
        self.check_not_converting(id)?;
        self.check_not_rewinding(id)?;
        self.note_deletion(id, name);
        self.remove_bucket(index, id)?;
        self.epoch += 1;
        Ok(Applied::Done)
    }

    pub(super) fn remove_bucket(&mut self, index: u64, id: BucketId) -> Result<(), Refused> {
        self.databases.remove(id);
        self.conversions.forget(id);
        self.rewinds.forget(id);
        self.label_fences.forget(id);
        self.buckets.remove(&id);
        self.copies_before.remove(&id);
        self.founders.remove(&id);
        self.with_edits.remove(&id);
        self.auto_shards.remove(&id);
        self.backups.restores.remove(&id);
        self.purges.floors.remove(&id);
        self.refit(index)
    }

    /// Creates the tables that buckets need, and removes unused ones.
    pub(super) fn refit(&mut self, index: u64) -> Result<(), Refused> {
        let used: BTreeSet<TableId> = self.copies_by_table().into_keys().collect();
        self.tables.retain(|id, _| used.contains(id));
        let placed = self.place(index, self.epoch + 1, &StandIns::new());
        placed.map_err(|error| Refused::Impossible(error.to_string()))?;
        self.settle();
        Ok(())
    }
}
