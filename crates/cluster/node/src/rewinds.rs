//! Rewinds, as operators begin, undo and finish them. The application of backups makes their plans, and fills their buckets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::bucket::{EngineKind, OnFull, SizeLimit};
use slipring_model::{BucketId, BucketPolicy, Error, ErrorKind, Room, StateKind};
use slipring_ring::{Label, Rewind, RewindChange, RewindPlan, RewindStage, Switch};
use slipring_tasks::{Boxed, try_join_all};

use crate::backups::check_administrator;
use crate::conversions::{check_applications, is_converted};
use crate::fences::Fencer;
use crate::history::Edit;
use crate::internals::Internals;
use crate::node::Node;

/// The application that answers a [`RewindRequest`] with a [`RewindPreview`], both as JSON.
pub const REWIND_SERVICE: &str = "rewind";
/// The time for a plan. It reads many manifests, and may wait until the archive has the moment.
const PLAN_TIMEOUT: Duration = Duration::from_secs(120);
/// A rewind fails while this much room is left, so that it takes none from clients.
const HEADROOM_BYTES: u64 = 4 * 1024 * 1024;

/// What an operator asks for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RewindRequest {
    /// The moment, in Unix milliseconds.
    pub to_ms: u64,
    /// The names of the buckets at that moment, in order. Without any: all buckets.
    pub chosen: Vec<String>,
    /// The present buckets that must keep their data, each with the reason.
    pub fixed: BTreeMap<BucketId, String>,
    /// The present buckets that a service would create again if they were missing.
    pub of_services: BTreeSet<BucketId>,
}

/// A plan, and its effect on each bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RewindPreview {
    /// The plan.
    pub plan: RewindPlan,
    /// The effects.
    pub buckets: Vec<RewindEffect>,
}

/// What a rewind does to one bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RewindEffect {
    /// Its label now, unless it was deleted.
    pub now: Option<Label>,
    /// Its label afterwards, unless it is set aside or stays deleted.
    pub then: Option<Label>,
    /// Its data afterwards.
    #[serde(flatten)]
    pub data: RewoundData,
    /// Its size limit afterwards, if that changes.
    pub size_limit: Option<SizeLimit>,
}

/// The data of a bucket after a rewind.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "effect", rename_all = "snake_case")]
pub enum RewoundData {
    /// It is as it was at the moment.
    Exact,
    /// It is that of an earlier backup.
    Older {
        /// The backup has every write before this Unix millisecond.
        saved_ms: u64,
    },
    /// It has none, because the bucket of a service did not exist yet.
    Emptied,
    /// The bucket did not exist yet.
    SetAside,
    /// It does not change.
    LeftAlone {
        /// Why.
        reason: String,
    },
}

/// The rewinds of a cluster. Each change has the errors of [`Node::propose`].
#[derive(Clone, Copy)]
pub struct BucketRewinds<'n>(pub &'n Node);

impl<'n> BucketRewinds<'n> {
    /// Plans a rewind, and changes nothing.
    pub fn preview(self, to_ms: u64, mut chosen: Vec<String>) -> Boxed<'n, Result<RewindPreview, Error>> {
        Boxed::new(async move {
            check_administrator()?;
            let node = self.0;
            chosen.sort();
            chosen.dedup();
            self.check_possible(to_ms)?;
            let mut request =
                RewindRequest { to_ms, chosen, fixed: BTreeMap::new(), of_services: BTreeSet::new() };
            let layout = node.layout();
            for (bucket, entry) in layout.visible_buckets() {
                if let Some(reason) = self.reason_to_leave(*bucket, &entry.policy).await? {
                    request.fixed.insert(*bucket, reason.to_owned());
                }
                if node.running.services.is_own_bucket(&entry.name.to_string()) {
                    request.of_services.insert(*bucket);
                }
            }
            let no_leader = || Error::unavailable("the layout group has no leader; see `slipring status`");
            let leader = node.layout_group().leader.ok_or_else(no_leader)?;
            let request = serde_json::to_vec(&request).expect("a request is plain data").into();
            let answer = Internals::of(node)
                .ask_application((leader, REWIND_SERVICE), (Bytes::new(), request), PLAN_TIMEOUT)
                .await?;
            serde_json::from_slice(&answer)
                .map_err(|_| Error::unavailable("the plan cannot be read; upgrade the older node"))
        })
    }

    /// Begins a rewind. The cluster fills its buckets, and switches to them.
    pub fn begin(self, plan: RewindPlan) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(async move {
            check_administrator()?;
            let requests = &self.0.running.requests;
            for restored in &plan.restored {
                requests.check_policy(&restored.policy)?;
                requests.check_room_for_bucket()?;
            }
            self.0.commit_edit(Edit::Rewind(RewindChange::Begin(plan))).await.map(drop)
        })
    }

    /// Gives clients the buckets of a stage.
    pub fn switch(self, id: u64, stage: RewindStage) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(async move {
            let layout = self.0.layout();
            let switch = Switch::Rewind { id, stage, revision: 0 };
            // An audit log may have begun since the plan, and it would not notice the other bucket.
            let next = layout.rewinds().running.iter().flat_map(|rewind| &rewind.next);
            for (bucket, _) in next.filter(|(_, label)| label.is_none()) {
                check_applications(self.0.clone(), *bucket).await?;
            }
            Fencer::of(self.0)?.switch(switch).await
        })
    }

    /// Brings the replaced buckets back, or cancels a rewind that has not switched.
    pub fn undo(self) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(async move {
            let Rewind { id, stage, .. } = self.running().await?;
            match stage {
                RewindStage::Filling => self.change(RewindChange::End { id, stage, failure: None }).await,
                RewindStage::Switched => self.switch(id, RewindStage::Undone).await,
                RewindStage::Undone => Ok(()),
            }
        })
    }

    /// Deletes the buckets that are set aside.
    pub fn finish(self) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(async move {
            let Rewind { id, stage, next, .. } = self.running().await?;
            if stage == RewindStage::Filling {
                let message = "the rewind has not switched yet; wait for it, or cancel it with `slipring backup rewind --undo`";
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            let set_aside = next.iter().filter(|(_, label)| label.is_some()).map(|(bucket, _)| *bucket);
            let mut preparations = Vec::new();
            for bucket in set_aside {
                for application in self.0.running.applications() {
                    preparations.push(application.prepare_deletion(bucket));
                }
            }
            try_join_all(preparations).await?;
            self.change(RewindChange::End { id, stage, failure: None }).await
        })
    }

    /// Proposes a change, and returns when the members that answer know it.
    pub fn change(self, change: RewindChange) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(async move {
            self.0.commit_edit(Edit::Rewind(change)).await?;
            Internals::of(self.0).await_members().await;
            Ok(())
        })
    }

    /// Checks that every node has room for more keys in the hidden buckets.
    ///
    /// # Errors
    /// The node that lacks it, and the next step.
    pub fn check_room(self) -> Result<(), String> {
        let local = &self.0.running.local;
        let view = local.view();
        let filled = view.layout.backups().restores.keys().filter_map(|bucket| view.bucket(*bucket));
        for known in filled {
            let policy = &known.bucket.policy;
            let has_room = |node: &&_| match **node == local.me {
                true => known.bucket.engine.room(HEADROOM_BYTES) == Room::Ample,
                false => local.has_room(**node, policy),
            };
            let is_holder = |node: &&_| known.places.iter().any(|place| place.is_held_by(**node));
            if let Some(node) = view.layout.nodes().keys().find(|node| !has_room(node) && is_holder(node)) {
                let remedy =
                    if policy.engine == EngineKind::Disk { "add disk space" } else { "raise --memory-limit" };
                return Err(format!(
                    "node {} has no room for a second copy of the buckets; {remedy}, or rewind fewer at a time with --bucket",
                    node.short()
                ));
            }
        }
        Ok(())
    }

    /// Why no bucket with this policy can be rewound.
    #[must_use]
    pub fn obstacle(policy: &BucketPolicy) -> Option<&'static str> {
        match StateKind::of_service(&policy.service) {
            _ if policy.is_global() => {
                Some("it is global, and the other clusters would send its later writes again")
            }
            _ if policy.on_full == OnFull::Evict => Some("it is a cache, whose keys no backup has"),
            StateKind::AuditLogs => Some("audit logs only grow"),
            StateKind::Blobs => {
                Some("it has blobs; restore it beside the live one with `slipring backup restore --as`")
            }
            kind if !is_converted(kind) => Some("other clusters rely on its data"),
            _ => None,
        }
    }

    async fn reason_to_leave(
        self,
        bucket: BucketId,
        policy: &BucketPolicy,
    ) -> Result<Option<&'static str>, Error> {
        if let Some(reason) = Self::obstacle(policy) {
            return Ok(Some(reason));
        }
        if Internals::of(self.0).is_application_bucket(bucket) {
            return Ok(Some("its application manages it"));
        }
        match check_applications(self.0.clone(), bucket).await {
            Ok(()) => Ok(None),
            Err(error) if error.kind == ErrorKind::Conflict => Ok(Some("an audit log records its changes")),
            Err(error) => Err(error),
        }
    }

    fn check_possible(self, to_ms: u64) -> Result<(), Error> {
        let layout = self.0.layout();
        if to_ms > self.0.wall_ms() {
            let message =
                "that moment is in the future; nothing was changed: check its date and its time zone";
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        let problem = match layout.rewinds().running.as_ref().map(|rewind| rewind.stage) {
            Some(RewindStage::Filling) => {
                "another rewind is running; wait for it, or cancel it with `slipring backup rewind --undo`"
            }
            Some(_) => {
                "another rewind has not ended; end it with `slipring backup rewind --finish`, after `--undo` if you do not want it"
            }
            None if layout.backups().schedule.is_none() => {
                "a rewind reads the target of the schedule, and there is none; set it with `slipring backup schedule`, or use \
                 `slipring backup restore`"
            }
            None => return Ok(()),
        };
        Err(Error::new(ErrorKind::Conflict, problem))
    }

    async fn running(self) -> Result<Rewind, Error> {
        check_administrator()?;
        // This node may not know yet that the rewind has begun, or has switched.
        Fencer::of(self.0)?.confirm_layout().await?;
        let none = || Error::new(ErrorKind::Conflict, "there is no rewind to undo or to finish");
        self.0.layout().rewinds().running.clone().ok_or_else(none)
    }
}
