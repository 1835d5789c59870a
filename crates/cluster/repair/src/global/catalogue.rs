//! The global buckets of the other clusters. Each node asks for them once a second, and lets its own cluster follow.
//!
//! So creations, deletions and rounds of the purge spread without a message of their own, and none can be lost.

use slipring_model::{BucketName, BucketPolicy, Error};
use slipring_replica::{BucketView, View};
use slipring_requests::Requests;
use slipring_ring::{Applied, Command, GlobalChange, Kinship, Proposal};
use slipring_tasks::warn_limited;
use tokio::time::{Instant, sleep, timeout};

use super::message::{Catalogue, Named, Offer, OfferedPolicy, Question, Reported};
use super::neighbour::{Heard, Neighbour};
use super::upgrade::needs_upgrade;
use super::{Global, INTERVAL, Membership, globals};

/// Smaller differences between the clocks of two clusters count as none, in milliseconds.
const CLOCK_TOLERANCE_MS: u64 = 1_000;

impl Global {
    /// The global buckets of this cluster, and those of the asker that it has deleted.
    pub(super) fn catalogue(&self, asker: u32, theirs: Vec<Named>) -> Result<Catalogue, Error> {
        let members = self.members()?;
        let view = self.local.view();
        let clusters = self.clusters()?;
        let offer = |bucket: &BucketView| {
            let policy = view.layout.buckets().get(&bucket.bucket.id)?.policy.clone();
            let level = view.layout.cell_level(bucket.bucket.id);
            let mut upgraded = clusters.members_requiring(level);
            upgraded.insert(members.own);
            let offered = OfferedPolicy::new(policy, Reported { level, upgraded });
            let policy = serde_json::to_string(&offered).ok()?;
            Some(Offer { bucket: named(&view, bucket)?, policy, floors: bucket.places.first()?.floors })
        };
        let is_deleted =
            |(name, lineage): &Named| view.layout.deleted_global(members.seat, name, *lineage) >= Some(asker);
        Ok(Catalogue {
            now_ms: self.local.peering.time.agreed_ms(),
            bits: view.bits,
            buckets: globals(&view).filter_map(offer).collect(),
            deleted: theirs
                .into_iter()
                .take(slipring_model::limits::BUCKETS_MAX)
                .filter(is_deleted)
                .collect(),
        })
    }

    /// Runs while both clusters are members.
    pub(super) async fn follow_catalogue(&self, neighbour: &Neighbour, requests: &Requests) {
        loop {
            if let Err(error) = self.learn(neighbour, requests).await {
                for outbox in neighbour.outboxes.lock().values_mut() {
                    (outbox.is_open, outbox.problem) = (false, Some(error.message.to_string()));
                }
            }
            neighbour.has_notes.notify_one();
            let began = Instant::now();
            drop(timeout(INTERVAL, neighbour.is_doubted.notified()).await);
            // A cluster that refuses all writes must not be asked without a pause.
            if began.elapsed() < INTERVAL / 10 {
                sleep(INTERVAL / 20).await;
            }
        }
    }

    async fn learn(&self, neighbour: &Neighbour, requests: &Requests) -> Result<(), Error> {
        self.local.peering.check_may_serve()?;
        let (before, began) = (self.local.view(), Instant::now());
        let question = Question::Catalogue(
            self.members()?.own,
            globals(&before).filter_map(|bucket| named(&before, bucket)).collect(),
        );
        let catalogue: Catalogue = neighbour.ask(self.clusters()?, &question).await?;
        let ahead_ms = self.local.peering.time.agreed_ms().wrapping_sub(catalogue.now_ms).cast_signed();
        let is_clear = ahead_ms.unsigned_abs() > CLOCK_TOLERANCE_MS + began.elapsed().as_millis() as u64;
        for bucket in globals(&before)
            .filter(|bucket| named(&before, bucket).is_some_and(|own| catalogue.deleted.contains(&own)))
        {
            tracing::info!(bucket = %bucket.bucket.name, cluster = *neighbour.title.lock(), "another cluster has deleted a global bucket");
            self.change(GlobalChange::Delete(bucket.bucket.id)).await?;
        }
        let mut problems = Vec::new();
        for offer in &catalogue.buckets {
            if let Err(error) = self.follow_offer(offer, (neighbour, &before), requests).await {
                let (bucket, cluster) = (&offer.bucket.0, neighbour.title.lock().clone());
                warn_limited!(%bucket, cluster, %error, "a global bucket is not replicated");
                problems.push((bucket.clone(), error.message.into_owned()));
            }
        }
        let view = self.local.view();
        neighbour.follow(&view, self.local.now(), false);
        for BucketView { bucket, .. } in globals(&view) {
            let offer = catalogue.buckets.iter().find(|offer| offer.bucket.0 == bucket.name.get());
            let kinship =
                offer.zip(view.layout.lineage(bucket.id)).map(|(offer, own)| own.to(offer.bucket.1));
            let problem = problems
                .extract_if(.., |(name, _)| *name == bucket.name.get())
                .map(|(_, problem)| problem)
                .next();
            let absent =
                "it does not have the bucket yet; if that lasts, see `slipring federation status` there";
            // Without a problem, the other copy is one that this cluster has deleted, and that will follow.
            let is_apart = problem.is_some() && kinship == Some(Kinship::Apart);
            neighbour.with_outbox(bucket.id, |outbox| {
                outbox.rounds_apart = offer.filter(|_| is_apart).map(|offer| offer.bucket.1.rounds);
                outbox.is_open = problem.is_none() && matches!(kinship, Some(Kinship::Same | Kinship::Ahead));
                outbox.problem = problem.or_else(|| offer.is_none().then(|| absent.to_owned()));
            });
        }
        let bits = catalogue.bits.min(slipring_model::limits::PARTITION_BITS_MAX);
        neighbour.heard.send_replace(Some(Heard {
            bits,
            clock_ahead_ms: if is_clear { ahead_ms } else { 0 },
            clock_ms: catalogue.now_ms,
            received_at: self.local.now(),
            missing: problems,
        }));
        Ok(())
    }

    /// Lets this cluster follow one bucket of another. `before` is a view from before the question.
    async fn follow_offer(
        &self,
        offer: &Offer,
        (neighbour, before): (&Neighbour, &View),
        requests: &Requests,
    ) -> Result<(), Error> {
        let (Offer { bucket: (name, lineage), floors, .. }, view) = (offer, self.local.view());
        let offered: OfferedPolicy = serde_json::from_str(&offer.policy)
            .map_err(|_| Error::unavailable("its policy is from a newer release: upgrade this cluster"))?;
        let (policy, reported) = offered.into_parts();
        match view.layout.deleted_global(neighbour.seat, name, *lineage) {
            Some(last) if neighbour.member <= last => return Ok(()),
            Some(_) => return Err(conflict(name, "was deleted here before that cluster joined with a copy")),
            None => {}
        }
        let Some((bucket, entry)) = view.layout.bucket_named(&name.to_string()) else {
            requests.check_policy(&policy)?;
            let create =
                GlobalChange::Create { name: name.clone(), policy, lineage: *lineage, floors: *floors };
            let proposal = self.creation(Command::Global(create), &reported).await;
            return self.submit(proposal).await;
        };
        let own =
            view.layout.lineage(bucket).ok_or_else(|| conflict(name, "is local here and global there"))?;
        let meaning = |policy: &BucketPolicy| (policy.service.clone(), policy.keeps_siblings());
        if meaning(&entry.policy) != meaning(&policy) {
            return Err(conflict(name, "has another service or on_conflict there"));
        }
        self.upgrade_bucket(bucket, reported.level, &reported).await?;
        // The answer says nothing about a later state, or about a bucket that the question did not name.
        if before.layout.lineage(bucket) != Some(own) {
            return Ok(());
        }
        let own_level = before.layout.cell_level(bucket);
        if reported.level < own_level {
            return Err(needs_upgrade(own_level, "every cluster"));
        }
        let follow = GlobalChange::Follow { bucket, lineage: *lineage, sealed: floors.sealed };
        match own.to(*lineage) {
            Kinship::Behind => self.change(follow).await,
            Kinship::Twin if lineage.id < own.id => self.change(follow).await,
            Kinship::Same | Kinship::Ahead | Kinship::Twin => Ok(()),
            Kinship::Apart => {
                let rounds = format!("{} rounds of the purge here and {} there", own.rounds, lineage.rounds);
                let reason = "as after a restore or a time apart, so a merge could bring deleted keys back";
                Err(conflict(name, &format!("has another history there ({rounds}), {reason}")))
            }
        }
    }

    /// Lets the layout name this cluster's membership.
    pub(super) fn note_seat(&self, members: &Membership) {
        let seat = members.layout_seat();
        let local = self.local.clone();
        if local.routing.group().is_leader() && local.view().layout.lacks_seat(seat) {
            self.local.peering.tasks.spawn("seat in the federation", async move {
                // The next look tries again.
                drop(local.routing.propose(Command::Global(GlobalChange::Seat(seat))).await);
            });
        }
    }

    pub(super) async fn change(&self, change: GlobalChange) -> Result<(), Error> {
        self.submit(Proposal::Command(Command::Global(change))).await
    }

    /// Changes the layout, and waits until this node works with the change.
    pub(super) async fn submit(&self, proposal: Proposal) -> Result<(), Error> {
        let routing = &self.local.routing;
        if let Applied::Changed { epoch } = routing.submit(proposal).await? {
            routing.at_least(epoch, self.local.timeouts.request).await;
        }
        Ok(())
    }
}

/// A global bucket, as other clusters know it.
pub(super) fn named(view: &View, BucketView { bucket, .. }: &BucketView) -> Option<Named> {
    Some((bucket.name.get(), view.layout.lineage(bucket.id)?))
}

fn conflict(name: &BucketName, reason: &str) -> Error {
    Error::unavailable(format!(
        "the bucket {reason}: in the cluster with the wrong or older copy, save the keys that you need, and run `slipring bucket \
         delete {name}`; it then gets the other copy"
    ))
}
