//! The state of one node for one other cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use slipring_model::{BucketId, BucketName, Error, Moment};
use slipring_replica::{Taken, View};
use slipring_replication::Unsent;
use slipring_tasks::warn_limited;
use slipring_wire::OwnLag;
use tokio::sync::{Notify, watch};

use super::OtherClusters;
use super::message::{self, Question};

/// The most memory for the notes of one bucket and one cluster: about 200,000 keys.
const UNSENT_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Another cluster.
pub(super) struct Neighbour {
    pub(super) member: u32,
    /// The membership of this cluster.
    pub(super) seat: u64,
    /// Of two clusters, the one with the higher number compares regularly. So a newcomer fills itself.
    pub(super) compares: bool,
    /// When this node began to ask it.
    known_since: Moment,
    pub(super) title: Mutex<String>,
    pub(super) outboxes: Mutex<BTreeMap<BucketId, Outbox>>,
    /// `None` before its first catalogue.
    pub(super) heard: watch::Sender<Option<Heard>>,
    pub(super) has_notes: Notify,
    /// Asks for its catalogue at once.
    pub(super) is_doubted: Notify,
    end: Notify,
}

/// The result of the last catalogue.
#[derive(Clone, Default)]
pub(super) struct Heard {
    pub(super) bits: u8,
    pub(super) clock_ahead_ms: i64,
    /// Its time in the catalogue, in Unix milliseconds.
    pub(super) clock_ms: u64,
    pub(super) received_at: Moment,
    /// Its buckets that this cluster does not have, with the reasons.
    pub(super) missing: Vec<(BucketName, String)>,
}

/// The unsent writes of one bucket for the cluster, and the state of their delivery.
pub(super) struct Outbox {
    name: BucketName,
    pub(super) unsent: Unsent,
    /// Whether the catalogue and the last answer allow to send.
    pub(super) is_open: bool,
    pub(super) problem: Option<String>,
    /// The reason why the last comparison was incomplete.
    pub(super) comparison_problem: Option<String>,
    /// The compared partitions, and all of them.
    pub(super) progress: (u32, u32),
    pub(super) holds_up_purge: bool,
    /// The rounds of the purge of the cluster's copy, if that copy has another history and cannot be merged.
    pub(super) rounds_apart: Option<u64>,
}

impl Neighbour {
    pub(super) fn new(member: u32, seat: u64, compares: bool, known_since: Moment) -> Self {
        let (title, outboxes, heard, has_notes, is_doubted, end) = Default::default();
        Self { member, seat, compares, known_since, title, outboxes, heard, has_notes, is_doubted, end }
    }

    /// Gives each global bucket of a view an outbox. With `has_lost`, the new ones begin with a comparison on both sides.
    pub(super) fn follow(&self, view: &View, now: Moment, has_lost: bool) {
        let mut outboxes = self.outboxes.lock();
        outboxes.retain(|bucket, _| view.bucket(*bucket).is_some());
        for bucket in view.buckets().map(|view| &view.bucket).filter(|bucket| bucket.policy.is_global()) {
            outboxes.entry(bucket.id).or_insert_with(|| {
                let mut unsent = Unsent::new(UNSENT_BYTES_MAX);
                if has_lost || self.compares {
                    unsent.lose(now, 0);
                }
                let (is_open, problem, comparison_problem, progress, holds_up_purge) = Default::default();
                Outbox {
                    name: bucket.name.get(),
                    unsent,
                    is_open,
                    problem,
                    comparison_problem,
                    progress,
                    holds_up_purge,
                    rounds_apart: None,
                }
            });
        }
    }

    /// Adds notes to an outbox. Returns the number of those without room.
    pub(super) fn note(&self, bucket: BucketId, taken: &Taken, now: Moment) -> u64 {
        let overflowed = self.with_outbox(bucket, |outbox| {
            if taken.dropped > 0 {
                outbox.unsent.lose(now, taken.dropped);
            }
            taken.dropped
                + taken.notes.iter().filter(|(name, _)| !outbox.unsent.add(name, now)).count() as u64
        });
        self.has_notes.notify_one();
        if overflowed > Some(0) {
            let cluster = self.title.lock().clone();
            warn_limited!(cluster, "the queue for another cluster is full; a comparison will send the rest");
        }
        overflowed.unwrap_or(0)
    }

    pub(super) fn with_outbox<R>(&self, bucket: BucketId, with: impl FnOnce(&mut Outbox) -> R) -> Option<R> {
        self.outboxes.lock().get_mut(&bucket).map(with)
    }

    pub(super) fn has_heard(&self) -> bool {
        self.heard.borrow().is_some()
    }

    /// The time for which no catalogue has come.
    pub(super) fn silence(&self, now: Moment) -> Duration {
        now.since(self.heard.borrow().as_ref().map_or(self.known_since, |heard| heard.received_at))
    }

    pub(super) fn clock_ahead_ms(&self) -> i64 {
        self.heard.borrow().as_ref().map_or(0, |heard| heard.clock_ahead_ms)
    }

    /// A Unix millisecond that the clocks of the cluster have reached. `None` before its first catalogue.
    pub(super) fn clock_ms(&self, now: Moment) -> Option<u64> {
        let heard = self.heard.borrow();
        let heard = heard.as_ref()?;
        Some(heard.clock_ms.saturating_add(now.since(heard.received_at).as_millis() as u64))
    }

    pub(super) fn lags(&self, now: Moment) -> Vec<OwnLag> {
        let Heard { clock_ahead_ms, missing, .. } = self.heard.borrow().clone().unwrap_or_default();
        let base = OwnLag { member: self.member, clock_ahead_ms, ..OwnLag::default() };
        let of_outbox = |outbox: &Outbox| {
            let (keys, oldest) = outbox.unsent.lag();
            let (compared, partitions) =
                if outbox.unsent.has_lost() { (outbox.progress.0, outbox.progress.1.max(1)) } else { (0, 0) };
            OwnLag {
                bucket: outbox.name.to_string(),
                lag_ms: oldest.map_or(0, |oldest| now.since(oldest).as_millis() as u64),
                keys,
                partitions,
                compared,
                holds_up_purge: outbox.holds_up_purge,
                problem: outbox.problem.clone().or_else(|| outbox.comparison_problem.clone()),
                ..base.clone()
            }
        };
        let mut lags: Vec<OwnLag> = self.outboxes.lock().values().map(of_outbox).collect();
        for (name, problem) in missing {
            lags.push(OwnLag { bucket: name.to_string(), problem: Some(problem), ..base.clone() });
        }
        lags
    }

    /// Asks the cluster.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        clusters: Arc<dyn OtherClusters>,
        question: &Question,
    ) -> Result<T, Error> {
        let is_long = !matches!(question, Question::Catalogue(..));
        let answer = clusters.ask(self.member, message::encode(question), is_long).await?;
        message::decode::<Result<T, Error>>(&answer)?
            .map_err(|error| Error::new(error.kind, error.message.replace(char::is_control, " ")))
    }

    pub(super) fn end(&self) {
        self.end.notify_one();
    }

    pub(super) async fn ended(&self) {
        self.end.notified().await;
    }
}
