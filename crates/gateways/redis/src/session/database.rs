//! The selected database. A client selects a number, and its session follows the bucket that has this number.
//!
//! Invariant: a session follows a new layout only while it has no pending reply and runs no transaction.

use std::time::Duration;

use bytes::Bytes;
use slipring_formats::resp::decimal;
use slipring_model::{BucketId, Error, ErrorKind, limits};
use slipring_node::{BucketConversions, BucketLabels, Internals, Node, note_resolved};
use slipring_ring::Layout;
use slipring_tasks::warn_limited;
use tokio::time::Instant;

use super::{BucketRules, Obstacle, Session};
use crate::reply::error_text;
use crate::server::holds_every_key;
use crate::spec::flags::{MAY_WRITE, READONLY, WRITE};
use crate::spec::{CommandGroup, Spec};

pub(crate) const OUT_OF_RANGE: &str = "ERR DB index is out of range";
/// The bucket of a session whose database has none.
pub(crate) const NO_BUCKET: BucketId = BucketId(u32::MAX);
/// A failure to create a bucket rejects commands for this long. Otherwise each command of a pipeline would wait for its own timeout.
const FAILURE_TIME: Duration = Duration::from_secs(1);

/// The commands that can write outside of the selected database.
const ACROSS_DATABASES: [&str; 4] = ["copy", "flushall", "move", "swapdb"];

/// The database of a session.
#[derive(Default)]
pub(crate) struct Database {
    number: u32,
    /// The epoch of the layout that has given the session its bucket.
    epoch: u64,
    /// Whether it is reserved, and has no bucket yet.
    is_unopened: bool,
    /// A bucket that its commands may use, while it has a fence.
    fenced: Option<BucketId>,
    /// The last failure to create its bucket, or to pass the fence.
    failure: Option<(Instant, String)>,
    /// Whether the last `SELECT` has failed. Many clients go on as if it had not.
    is_unintended: bool,
    /// Whether the client chooses among several clusters, and so may write only to global buckets. It lasts as long as the connection.
    needs_global_writes: bool,
}

impl Database {
    /// The state after `RESET`.
    pub(crate) fn reset(&self) -> Self {
        Self { needs_global_writes: self.needs_global_writes, ..Self::default() }
    }

    /// Rejects all further writes to local buckets.
    pub(crate) fn allow_only_global_writes(&mut self) {
        self.needs_global_writes = true;
    }

    pub(crate) fn number(&self) -> u32 {
        self.number
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    pub(crate) fn may_flush(&self) -> bool {
        !self.is_unintended
    }

    /// Whether [`Session::database_refusal`] may reject a command.
    #[inline(always)]
    pub(super) fn may_refuse(&self) -> bool {
        self.failure.is_some() || self.is_unintended || self.needs_global_writes
    }
}

/// The number of databases that the server announces.
pub(crate) fn count(layout: &Layout) -> u32 {
    match layout.databases().count() {
        0 => limits::BUCKETS_MAX as u32,
        reserved => reserved,
    }
}

/// Checks that clients can select a database. Beyond the announced ones, the error is that of Redis.
pub(crate) fn check(layout: &Layout, number: u32) -> Result<(), String> {
    if number < layout.databases().count() || layout.bucket_of_database(number).is_some() {
        Ok(())
    } else if number < count(layout) {
        Err(format!(
            "{OUT_OF_RANGE}; {}, or reserve more databases with `slipring bucket reserve`",
            remedy(number)
        ))
    } else {
        Err(OUT_OF_RANGE.to_owned())
    }
}

fn remedy(number: u32) -> String {
    format!("add the database with `slipring bucket create NAME --preset strong --number {number}`")
}

/// The bucket of a database, or an error reply. Creates the bucket of a reserved database.
pub(crate) async fn open(node: &Node, number: u32) -> Result<BucketId, String> {
    check(&node.layout(), number)?;
    BucketLabels(node).open(number).await.map_err(|error| {
        // An empty bucket is no effect of the command.
        let kind = if error.kind == ErrorKind::OutcomeUnknown { ErrorKind::Unavailable } else { error.kind };
        let message = format!(
            "the command did not run, because database {number} has no bucket yet: {}",
            error.message
        );
        error_text(&Error::new(kind, message))
    })
}

impl Session {
    /// Selects a database, or returns the error reply.
    pub(crate) fn select_database(&mut self, number: Result<u32, &'static str>) -> Result<(), String> {
        self.database.is_unintended = true;
        let number = number?;
        if self.transaction.is_running() && number == self.database.number {
            // The rest of the transaction must stay in its bucket, even if a swap has given this number to another.
            self.database.is_unintended = false;
            return Ok(());
        }
        let layout = self.node.layout();
        if let Err(error) = check(&layout, number) {
            warn_limited!(
                client = %self.registration.client.ends.peer,
                "SELECT {number} has failed, and the client may go on in database {}; {}",
                self.database.number,
                remedy(number)
            );
            return Err(error);
        }
        self.database = Database { number, epoch: self.database.epoch, ..self.database.reset() };
        self.bind(&layout);
        self.registration.client.relabel(|label| label.bucket = number);
        Ok(())
    }

    /// Notes a command that admission has rejected.
    pub(super) fn note_rejected_select(&mut self, spec: &Spec, words: &[Bytes]) {
        let number = || words.get(1).and_then(|word| decimal(word));
        self.database.is_unintended |= spec.name == "select" && number() != Some(self.database.number.into());
    }

    /// Prepares the bucket for a burst that begins with this command.
    #[inline(always)]
    pub(super) fn prepare_database(&mut self, spec: &Spec) -> Option<Obstacle> {
        let is_current = self.database.epoch == BucketLabels(&self.node).epoch();
        if is_current && !self.database.is_unopened && self.database.fenced.is_none() {
            None
        } else {
            self.review_database(spec)
        }
    }

    #[cold]
    fn review_database(&mut self, spec: &Spec) -> Option<Obstacle> {
        if !self.transaction.is_running() {
            if !self.pipeline.is_empty() && self.database.epoch != BucketLabels(&self.node).epoch() {
                return Some(Obstacle::PendingReplies);
            } else if self.pipeline.is_empty() {
                self.follow_database();
            }
        }
        self.database.failure.take_if(|(at, _)| at.elapsed() > FAILURE_TIME);
        // A fence waits for a transaction that has begun.
        let is_paused = !self.transaction.is_running()
            && self.database.fenced.is_some_and(|bucket| !BucketConversions(&self.node).is_open(bucket));
        let must_open =
            (self.database.is_unopened || is_paused) && self.database.failure.is_none() && uses_bucket(spec);
        must_open.then_some(Obstacle::UnopenedDatabase)
    }

    /// Takes the bucket that has the selected number now. No reply may be pending.
    pub(crate) fn follow_database(&mut self) {
        if self.database.epoch != BucketLabels(&self.node).epoch() {
            self.bind(&self.node.layout());
        }
    }

    /// Creates the bucket of the selected database, or waits at its fence. No reply may be pending.
    pub(crate) async fn open_database(&mut self) {
        let opened = match self.database.fenced.filter(|_| !self.database.is_unopened) {
            Some(bucket) => {
                let passed = BucketConversions(&self.node).pass_fence(bucket).await;
                // A new name does not concern a client that selects by number.
                let is_open = || BucketConversions(&self.node).has_passed(bucket);
                passed.or_else(|error| if is_open() { Ok(bucket) } else { Err(error_text(&error)) })
            }
            None => open(&self.node, self.database.number).await,
        };
        self.database.failure = opened.err().map(|error| (Instant::now(), error));
        self.follow_database();
    }

    /// The error for a command that must not run in the selected database.
    #[cold]
    pub(super) fn database_refusal(&mut self, spec: &Spec) -> Option<String> {
        if self.database.is_unintended && spec.name == "flushdb" {
            return Some(format!(
                "ERR the last SELECT has failed, so FLUSHDB would empty database {}; nothing was done: SELECT a database first",
                self.database.number
            ));
        }
        if self.database.needs_global_writes && spec.name.starts_with("sentinel") {
            return Some(
                "ERR the sidecar may have nodes of several clusters in --node, and a Sentinel client would leave it for one of them; \
                 connect to the sidecar as to a plain Redis server"
                    .to_owned(),
            );
        }
        if self.database.needs_global_writes
            && let Some(problem) = self.local_write(spec)
        {
            return Some(format!(
                "ERR {problem}, and --node may list several clusters; nothing was done: write to a global bucket, or give the sidecar \
                 or the shell the nodes of one cluster"
            ));
        }
        let (_, error) = self.database.failure.as_ref().filter(|_| uses_bucket(spec))?;
        self.transaction.watched.has_failed |= spec.name == "watch";
        Some(error.clone())
    }

    /// Says how a command may change a local bucket, if it may.
    fn local_write(&self, spec: &Spec) -> Option<String> {
        if !spec.has(WRITE | MAY_WRITE) {
            return None;
        }
        let own_bucket =
            spec.service.and_then(|service| Internals::of(&self.node).bucket_instead(service, self.bucket));
        let name = spec.name.as_str();
        if own_bucket.is_some() || ACROSS_DATABASES.contains(&name) || name.starts_with("function|") {
            return Some(format!("'{name}' can write to a bucket that is not global"));
        }
        let layout = self.node.layout();
        let is_global = layout.buckets().get(&self.bucket).is_some_and(|entry| entry.policy.is_global());
        (!is_global).then(|| format!("database {} is not global", self.database.number))
    }

    fn bind(&mut self, layout: &Layout) {
        let databases = layout.databases();
        let found = layout.bucket_of_database(self.database.number);
        let watched = &mut self.transaction.watched;
        let is_replaced =
            |bucket| databases.is_renumbered_since(bucket, self.database.epoch) || layout.was_deleted(bucket);
        if watched.keys.keys().any(|(bucket, _)| is_replaced(*bucket)) {
            watched.keys.clear();
            watched.has_failed = true;
        }
        self.database.epoch = layout.epoch();
        note_resolved(layout.epoch());
        self.database.is_unopened = found.is_none() && self.database.number < databases.count();
        let is_of_service = |bucket: &BucketId| {
            layout.buckets().get(bucket).is_some_and(|entry| {
                Internals::of(&self.node).own_bucket_name(&entry.policy.service)
                    == Some(entry.name.to_string().as_str())
            })
        };
        let mut fenced =
            layout.label_fences().running().into_iter().flat_map(|fence| &fence.buckets).copied();
        self.database.fenced = fenced.find(|bucket| Some(*bucket) == found || is_of_service(bucket));
        if !self.database.is_unopened && self.database.fenced.is_none() {
            self.database.failure = None;
        }
        // Requests for a deleted bucket fail with that reason.
        let deleted = Some(self.bucket).filter(|bucket| layout.was_deleted(*bucket));
        self.bucket = found.or(deleted).unwrap_or(NO_BUCKET);
        self.count_for_bucket();
        self.rules = BucketRules::of(&self.node, self.bucket, self.view);
        if let Some(bucket) = found.filter(|_| self.pushes.tracking.is_some_and(|mode| mode.is_broadcast)) {
            self.broadcast_changes_of(bucket);
        }
    }

    /// A client with `BCAST` caches what it reads in each database that it selects, and expects messages for all of it.
    fn broadcast_changes_of(&self, bucket: BucketId) {
        let caller = self.choices.login.limited();
        let is_visible = |prefix: &[u8]| caller.as_ref().is_none_or(|caller| caller.sees_all(bucket, prefix));
        self.server.tracking.extend_prefixes(self.registration.client.id, bucket, |prefixes| {
            holds_every_key(&self.node, bucket) && prefixes.iter().all(|(_, prefix)| is_visible(prefix))
        });
    }
}

/// `MULTI` is not among these commands: after its rejection, a client's queue would run outside of a transaction.
fn uses_bucket(spec: &Spec) -> bool {
    spec.has(READONLY | WRITE | MAY_WRITE)
        || matches!(spec.group, CommandGroup::Generic | CommandGroup::Scripting)
        || matches!(spec.name.as_str(), "watch" | "exec" | "client|tracking")
}
