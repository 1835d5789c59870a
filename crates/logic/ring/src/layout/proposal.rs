//! The entries of the layout group's log: a [`Command`], or an [`Amendment`].
//!
//! Invariant: a proposal that contains a command has the bytes of that command, and no variant or field changes its encoded name,
//! because the log is stored and sent.

mod decode;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use slipring_model::bucket::{ReadMode, SizeLimit};
use slipring_model::{BucketId, ClusterId, NodeId};

use super::{
    Applied, Author, CONVERSION_LEVEL, Command, ConversionChange, FenceChange, GiveUp, LabelChange, Layout,
    Refused, RewindChange, SETTINGS_LEVEL, ServiceList, SettingValues, ShardChange, StopChange, Switch,
    UpgradeEnd, history,
};

/// The first protocol version whose cells merge by intent. Earlier releases cannot read these cells.
pub const INTENTS_LEVEL: u8 = 13;
/// The first protocol version whose cells merge the extremes of scores, and may exceed the usual frame.
pub const EXTREMES_LEVEL: u8 = 14;
/// The protocol version of release 0.1.4. Its proposals keep this level in all later releases, so that each applies them alike.
const LEVEL_14: u8 = 14;
/// The protocol version that an upgrade to this release makes the cluster's minimum.
pub const NEWEST_LEVEL: u8 = 15;

/// Any change to the layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum Proposal {
    /// A change of protocol version 13 or later.
    Amendment(Amendment),
    /// A change of an earlier version.
    #[serde(untagged)]
    Command(Command),
}

/// A change of protocol version 13 or later. A repeated amendment is harmless, unless it swaps two databases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Amendment {
    /// Makes [`INTENTS_LEVEL`] the cluster's minimum, so that its local buckets merge by intent.
    RequireIntents,
    /// Lets a global bucket merge by intent, because every cluster requires [`INTENTS_LEVEL`].
    UseIntents {
        /// The bucket.
        bucket: BucketId,
        /// An epoch from before the proposer checked the clusters. A cluster that has joined since then voids the check.
        expected_epoch: u64,
    },
    /// Applies a command. If that creates a global bucket, the bucket merges by intent from its first write.
    CreateWithIntents(Command),
    /// As [`Amendment::UseIntents`], for a later protocol version.
    RaiseCellLevel {
        /// The bucket.
        bucket: BucketId,
        /// The version that every cluster requires.
        level: u8,
        /// An epoch from before the proposer checked the clusters.
        expected_epoch: u64,
    },
    /// As [`Amendment::CreateWithIntents`], for a later protocol version.
    CreateAtCellLevel {
        /// The command.
        command: Command,
        /// The database number, if the client has chosen one.
        number: Option<u32>,
        /// The version that every cluster requires.
        level: u8,
    },
    /// Records whether this cluster was removed from its federation, or has lost its votes there.
    SetExcluded(bool),
    /// Sets whether the shards of a bucket record the edits of collections, for an audit log with values.
    RecordEdits(BucketId, bool),
    /// Sets a backup schedule that has options.
    Schedule {
        /// The schedule.
        schedule: super::BackupSchedule,
        /// Its options.
        options: super::ScheduleOptions,
        /// The client that has asked for it.
        author: Option<Author>,
    },
    /// Takes a step in the conversion of a bucket.
    Convert {
        /// The step.
        change: ConversionChange,
        /// The client that has asked for it.
        author: Option<Author>,
    },
    /// Applies a command that creates a bucket, and chooses its database number.
    CreateNumbered {
        /// The command.
        command: Command,
        /// The number.
        number: u32,
        /// Whether it also acts as [`Amendment::CreateWithIntents`].
        uses_intents: bool,
    },
    /// Changes names or database numbers of buckets.
    Relabel {
        /// The change.
        change: LabelChange,
        /// The client that has asked for it.
        author: Option<Author>,
    },
    /// As [`Amendment::FinishUpgrade`], for version 14. Only stored logs and nodes of release 0.1.4 have it.
    #[serde(rename = "FinishUpgrade")]
    FinishUpgradeTo14 {
        /// Whether it also ends a hold. Otherwise a hold refuses it.
        ends_hold: bool,
        /// The client that has asked for it.
        author: Option<Author>,
    },
    /// Takes a step of the fence around a change of labels.
    Fence {
        /// The step.
        change: FenceChange,
        /// The client that has asked for it.
        author: Option<Author>,
    },
    /// Begins or ends a rewind.
    Rewind {
        /// The step.
        change: RewindChange,
        /// The client that has asked for it.
        author: Option<Author>,
    },
    /// Applies a proposal that creates, relabels or deletes buckets, and notes the time in their history.
    Timed {
        /// The Unix millisecond.
        at_ms: u64,
        /// The proposal.
        proposal: Box<Proposal>,
    },
    /// Reserves the next stop of a node, or releases it.
    Stop {
        /// The change.
        change: StopChange,
        /// The client that has asked for it.
        author: Option<Author>,
    },
    /// Ends the alert about another cluster.
    Dismiss {
        /// The other cluster.
        rival: ClusterId,
        /// The client that has asked for it.
        author: Option<Author>,
    },
    /// Makes the copies of a cluster a cluster of its own, with this id.
    BecomeClone(ClusterId),
    /// Lists the services of a member.
    ListServices {
        /// The member.
        node: NodeId,
        /// The start that runs them.
        incarnation: u64,
        /// The services.
        services: ServiceList,
    },
    /// Sets how a strong bucket confirms its reads.
    SetReads {
        /// The bucket.
        bucket: BucketId,
        /// The new mode.
        reads: ReadMode,
        /// The change is refused if the layout has another epoch.
        expected_epoch: Option<u64>,
        /// The client that has asked for it.
        author: Option<Author>,
    },
    /// Sets the size limit of a strong bucket, and of the buckets that share it.
    SetSizeLimit {
        /// The bucket.
        bucket: BucketId,
        /// The new limit.
        limit: SizeLimit,
        /// The change is refused if the layout has another epoch.
        expected_epoch: Option<u64>,
        /// The client that has asked for it.
        author: Option<Author>,
    },
    /// Sets `shards=auto`, or takes a step of a split.
    Shards {
        /// The bucket.
        bucket: BucketId,
        /// The change.
        change: ShardChange,
        /// The client that has asked for it.
        author: Option<Author>,
    },
    /// Makes a protocol version the cluster's minimum.
    #[serde(rename = "FinishUpgradeTo")]
    FinishUpgrade {
        /// The version.
        level: u8,
        /// What it overrides.
        end: UpgradeEnd,
        /// The client that has asked for it.
        author: Option<Author>,
    },
    /// Stores settings of the cluster.
    StoreSettings {
        /// Their values.
        values: SettingValues,
        /// Whether they also replace stored ones.
        replaces: bool,
        /// The client that has asked for it.
        author: Option<Author>,
    },
    /// Gives up a member that has been silent for too long. It may join again.
    GiveUp(GiveUp),
    /// Lets the purge go on without a member that was given up.
    ResumePurge(NodeId),
    /// Defers the moves that would cost a quorum while these nodes do not answer, and resumes the others.
    DeferMoves(BTreeSet<NodeId>),
    /// Adds a flush to the history, and changes nothing else.
    NoteFlush(Author),
}

impl Proposal {
    /// The first protocol version with this proposal.
    #[must_use]
    pub fn level(&self) -> u8 {
        match self {
            Self::Amendment(
                Amendment::RaiseCellLevel { level, .. } | Amendment::CreateAtCellLevel { level, .. },
            ) => LEVEL_14.max(*level),
            Self::Amendment(Amendment::FinishUpgrade { level, .. }) => *level,
            Self::Amendment(
                Amendment::StoreSettings { .. }
                | Amendment::GiveUp(_)
                | Amendment::ResumePurge(_)
                | Amendment::DeferMoves(_)
                | Amendment::NoteFlush(_),
            ) => SETTINGS_LEVEL,
            Self::Amendment(Amendment::Fence {
                change: FenceChange::Commit { switch: Switch::Conversion { .. }, .. },
                ..
            }) => CONVERSION_LEVEL,
            Self::Amendment(Amendment::Timed { proposal, .. }) => proposal.level().max(LEVEL_14),
            Self::Amendment(
                Amendment::Schedule { .. }
                | Amendment::FinishUpgradeTo14 { .. }
                | Amendment::Fence { .. }
                | Amendment::Rewind { .. }
                | Amendment::Stop { .. }
                | Amendment::Dismiss { .. }
                | Amendment::BecomeClone(_)
                | Amendment::ListServices { .. }
                | Amendment::SetReads { .. }
                | Amendment::SetSizeLimit { .. }
                | Amendment::Shards { .. },
            ) => LEVEL_14,
            Self::Amendment(
                Amendment::CreateWithIntents(command) | Amendment::CreateNumbered { command, .. },
            ) => command.level().max(INTENTS_LEVEL),
            Self::Amendment(Amendment::Convert {
                change: ConversionChange::Begin { policy, .. }, ..
            }) => policy.level().max(INTENTS_LEVEL),
            Self::Amendment(
                Amendment::RequireIntents
                | Amendment::UseIntents { .. }
                | Amendment::SetExcluded(_)
                | Amendment::RecordEdits(..)
                | Amendment::Convert { .. }
                | Amendment::Relabel { .. },
            ) => INTENTS_LEVEL,
            Self::Command(command) => command.level(),
        }
    }

    /// The Unix millisecond at which it changes labels, if it says so.
    fn at_ms(&self) -> Option<u64> {
        match self {
            Self::Amendment(
                Amendment::Timed { at_ms, .. }
                | Amendment::Convert { change: ConversionChange::Switch { at_ms, .. }, .. }
                | Amendment::Fence { change: FenceChange::Commit { at_ms, .. }, .. },
            ) => Some(*at_ms),
            _ => None,
        }
    }
}

impl Layout {
    /// Whether [`INTENTS_LEVEL`] is the cluster's minimum. From then on, no node of an earlier release can join or start.
    #[must_use]
    pub fn requires_intents(&self) -> bool {
        self.has_used(INTENTS_LEVEL)
    }

    /// Whether every node that may ever get a cell of this bucket supports [`INTENTS_LEVEL`]. Once true, it stays true.
    #[must_use]
    pub fn merges_by_intent(&self, bucket: BucketId) -> bool {
        self.cell_level(bucket) >= INTENTS_LEVEL
    }

    /// A protocol version that every node supports that may ever get a cell of this bucket, in any cluster. It never falls.
    #[must_use]
    pub fn cell_level(&self, bucket: BucketId) -> u8 {
        match self.buckets.get(&bucket) {
            Some(entry) if !entry.policy.is_global() => self.floor,
            Some(_) if self.globals.with_intents.contains(&bucket) => {
                self.globals.cell_levels.get(&bucket).copied().unwrap_or(INTENTS_LEVEL)
            }
            _ => 0,
        }
    }

    /// Whether this cluster was removed or has lost its votes, so that its writes to global buckets would reach no other.
    #[must_use]
    pub fn is_excluded_from_federation(&self) -> bool {
        self.globals.is_excluded
    }

    /// Whether the shards of a bucket record the edits of collections.
    #[must_use]
    pub fn records_edits(&self, bucket: BucketId) -> bool {
        self.with_edits.contains(&bucket)
    }

    /// As [`Layout::can_read`], for any proposal.
    ///
    /// # Errors
    /// A member runs an earlier release, or holds the upgrade.
    pub fn can_read_proposal(&self, proposal: &Proposal) -> Result<(), Refused> {
        match proposal {
            Proposal::Amendment(Amendment::FinishUpgrade { level, end, .. }) => self.check_end(*level, *end),
            // The layout has the versions of the original's members.
            Proposal::Amendment(Amendment::BecomeClone(_)) => Ok(()),
            _ => self.check_level(proposal.level()),
        }
    }

    /// As [`Layout::apply`], for any proposal.
    ///
    /// # Errors
    /// As for [`Layout::apply`].
    pub fn apply_proposal(&mut self, index: u64, proposal: &Proposal) -> Result<Applied, Refused> {
        let Some(at_ms) = proposal.at_ms().filter(|_| self.has_used(LEVEL_14)) else {
            return self.apply_unnoted(index, proposal);
        };
        let (labels, limits) = (self.labels(), self.size_limits());
        let floors = self.revision_floors_by_name();
        let first_new = BucketId(self.next_bucket);
        let applied = self.apply_unnoted(index, proposal)?;
        if self.has_used(SETTINGS_LEVEL) {
            self.pass_on_revision_floors(&floors, first_new, at_ms);
        }
        self.note_labels(&labels, at_ms);
        self.note_limits(&limits, at_ms);
        Ok(applied)
    }

    fn apply_unnoted(&mut self, index: u64, proposal: &Proposal) -> Result<Applied, Refused> {
        match proposal {
            Proposal::Command(command) => self.apply(index, command),
            // These change the versions of the members, and raise the minimum themselves.
            Proposal::Amendment(
                amendment @ (Amendment::FinishUpgrade { .. }
                | Amendment::FinishUpgradeTo14 { .. }
                | Amendment::BecomeClone(_)),
            ) => self.amend(index, amendment),
            Proposal::Amendment(amendment) => {
                self.apply_at_level(proposal.level(), |next| next.amend(index, amendment))
            }
        }
    }

    fn amend(&mut self, index: u64, amendment: &Amendment) -> Result<Applied, Refused> {
        let is_changed = match amendment {
            // The level of the proposal raises the minimum.
            Amendment::RequireIntents => !self.requires_intents(),
            Amendment::UseIntents { bucket, expected_epoch } => {
                self.raise_checked(*bucket, INTENTS_LEVEL, *expected_epoch)?
            }
            Amendment::RaiseCellLevel { bucket, level, expected_epoch } => {
                self.raise_checked(*bucket, *level, *expected_epoch)?
            }
            Amendment::CreateWithIntents(command) => return self.create_at(index, command, INTENTS_LEVEL),
            Amendment::CreateAtCellLevel { command, number, level } => {
                let create = |layout: &mut Self| layout.create_at(index, command, *level);
                return match number {
                    Some(number) => self.create_numbered(*number, create),
                    None => create(self),
                };
            }
            Amendment::CreateNumbered { command, number, uses_intents } => {
                return self.create_numbered(*number, |layout| match uses_intents {
                    true => layout.amend(index, &Amendment::CreateWithIntents(command.clone())),
                    false => layout.run(index, command),
                });
            }
            Amendment::Relabel { change, author } => {
                return self.change_by(author.as_ref(), |layout| layout.change_labels(index, change));
            }
            Amendment::Convert { change, author } => {
                return self.change_by(author.as_ref(), |layout| layout.change_conversion(index, change));
            }
            Amendment::FinishUpgradeTo14 { ends_hold, author } => {
                let end = if *ends_hold { UpgradeEnd::DespiteHold } else { UpgradeEnd::Automatic };
                return self.change_by(author.as_ref(), |layout| layout.finish_upgrade(LEVEL_14, end));
            }
            Amendment::FinishUpgrade { level, end, author } => {
                return self.change_by(author.as_ref(), |layout| layout.finish_upgrade(*level, *end));
            }
            Amendment::Fence { change, author } => {
                return self.change_by(author.as_ref(), |layout| layout.change_fence(index, change));
            }
            Amendment::Rewind { change, author } => {
                return self.change_by(author.as_ref(), |layout| layout.change_rewind(index, change));
            }
            Amendment::Stop { change, author } => {
                return self.change_by(author.as_ref(), |layout| layout.change_stop(*change));
            }
            Amendment::Dismiss { rival, author } => {
                return self.change_by(author.as_ref(), |layout| Ok(layout.dismiss(*rival)));
            }
            Amendment::SetReads { bucket, reads, expected_epoch, author } => {
                return self
                    .change_by(author.as_ref(), |layout| layout.set_reads(*bucket, *reads, *expected_epoch));
            }
            Amendment::SetSizeLimit { bucket, limit, expected_epoch, author } => {
                return self.change_by(author.as_ref(), |layout| {
                    layout.set_size_limit(*bucket, *limit, *expected_epoch)
                });
            }
            Amendment::Shards { bucket, change, author } => {
                return self
                    .change_by(author.as_ref(), |layout| layout.change_shards(index, *bucket, *change));
            }
            Amendment::StoreSettings { values, replaces, author } => {
                return self
                    .change_by(author.as_ref(), |layout| Ok(layout.store_settings(values, *replaces)));
            }
            Amendment::GiveUp(decision) => return self.give_up(index, decision),
            Amendment::ResumePurge(node) => self.resume_purge(*node),
            Amendment::DeferMoves(absent) => return self.defer_moves(index, absent),
            Amendment::NoteFlush(author) => {
                return self.change_by(Some(author), |layout| {
                    layout.epoch += 1;
                    Ok(Applied::Changed { epoch: layout.epoch })
                });
            }
            Amendment::BecomeClone(cluster) => return Ok(self.become_clone(*cluster)),
            Amendment::ListServices { node, incarnation, services } => {
                return self.list_services(index, *node, *incarnation, services);
            }
            Amendment::Timed { proposal, .. } => return self.apply_unnoted(index, proposal),
            Amendment::Schedule { schedule, options, author } => {
                return self
                    .change_by(author.as_ref(), |layout| layout.set_schedule(index, schedule, *options));
            }
            Amendment::RecordEdits(bucket, true) => {
                self.buckets.contains_key(bucket) && self.with_edits.insert(*bucket)
            }
            Amendment::RecordEdits(bucket, false) => self.with_edits.remove(bucket),
            Amendment::SetExcluded(is_excluded) => {
                std::mem::replace(&mut self.globals.is_excluded, *is_excluded) != *is_excluded
            }
        };
        self.epoch += u64::from(is_changed);
        Ok(Applied::Changed { epoch: self.epoch })
    }

    fn change_by(
        &mut self,
        author: Option<&Author>,
        change: impl FnOnce(&mut Self) -> Result<Applied, Refused>,
    ) -> Result<Applied, Refused> {
        let before = self.epoch;
        let applied = change(self)?;
        if let Some(author) = author {
            history::note(self, author, before);
        }
        Ok(applied)
    }

    /// Applies a command. If that creates a global bucket, the bucket has a cell level from its first write.
    fn create_at(&mut self, index: u64, command: &Command, level: u8) -> Result<Applied, Refused> {
        let first_new = BucketId(self.next_bucket);
        let applied = self.run(index, command)?;
        if let Some((&created, _)) = self.buckets.range(first_new..).next() {
            self.raise_cell_level(created, level);
        }
        Ok(applied)
    }

    /// As [`Layout::raise_cell_level`], unless a cluster may have joined since `expected_epoch`.
    fn raise_checked(&mut self, bucket: BucketId, level: u8, expected_epoch: u64) -> Result<bool, Refused> {
        if self.cell_level(bucket) >= level {
            return Ok(false);
        }
        self.check_epoch(Some(expected_epoch))?;
        Ok(self.raise_cell_level(bucket, level))
    }

    /// Returns whether the layout has changed.
    fn raise_cell_level(&mut self, bucket: BucketId, level: u8) -> bool {
        if self.lineage(bucket).is_none() || self.cell_level(bucket) >= level {
            return false;
        }
        self.globals.with_intents.insert(bucket);
        // A stored entry of version 13 must give the layout that it gave when it was first applied.
        if level > INTENTS_LEVEL {
            self.globals.cell_levels.insert(bucket, level);
        }
        true
    }
}

#[cfg(test)]
mod tests;
