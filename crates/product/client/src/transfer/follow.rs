//! Keeps buckets equal to a running source, from its first copy until the operator switches over.
//!
//! The feed names the changed keys, and the follower copies the present state of each. Without a feed, or after a gap in it, the
//! follower compares all keys and copies those that differ. So no write is applied twice, whichever connection breaks.
//!
//! Equal data proves nothing if the source itself lacks writes. So the follower also reviews its `standing`, and waits for the
//! `primary` of a replica at the end.
//!
//! A Redis Cluster has a feed for each master. A key that migrates is named by two feeds, whose order does not matter.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};
use std::time::{Duration, Instant};

use crate::output::{self, note};
use anyhow::Context;
use bytes::Bytes;
use serde_json::json;
use slipring_interchange::{Changes, Extent};

use crate::transfer::compare::{Comparison, Mirror, Remedy};
use crate::transfer::feed::{Feed, Position};
use crate::transfer::fetch::{Fetcher, PAGE_KEYS};
use crate::transfer::file::{BUFFER_BYTES, Files, temporary};
use crate::transfer::interrupts::{Interrupts, Phase};
use crate::transfer::loader::Loader;
use crate::transfer::loss::{self, Incarnation, Incarnations};
use crate::transfer::primary::Goal;
use crate::transfer::report::{Report, counted};
use crate::transfer::server::{Lost, Server};
use crate::transfer::standing::Standing;

/// The pause while nothing has changed, and that after a failure or a comparison of all keys.
const IDLE_PAUSE: Duration = Duration::from_millis(20);
const LONG_PAUSE: Duration = Duration::from_secs(1);
/// The interval of the checks whether the source has failed over or is stale, and whether it has other masters.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// The indexes of large keys may take this many times as long as the first copy, up to a limit.
const INDEX_COPY_TIMES: u32 = 4;
const INDEX_TIME_MAX: Duration = Duration::from_secs(600);
/// A source closes the connection if it cannot write its snapshot for this replica. So the import asks only this many times.
const SNAPSHOT_ATTEMPTS_MAX: u32 = 2;

/// The options of the command that concern a running source.
#[derive(Clone, Copy)]
pub(crate) struct Choices {
    pub(crate) uses_scan: bool,
    pub(crate) accepts_stale: bool,
    pub(crate) is_json: bool,
}

/// The import from a running source.
pub(crate) struct Follower<'f> {
    mirror: Mirror<'f>,
    interrupts: &'f Interrupts,
    choices: Choices,
    /// The source's snapshot, until it is loaded.
    snapshot: Option<Files>,
    /// The feed of each shard, by its address. Empty if the follower uses scans.
    feeds: BTreeMap<String, Feed>,
    reviewed: Instant,
    standing: Standing,
    /// The reason why the source may have lacked writes when the last changes were copied.
    final_lag: Option<String>,
    /// The changes that were taken from a feed and are not copied yet.
    pending: Changes,
    /// The time since which the source has failed.
    lost_since: Option<Instant>,
    /// The incarnation of the source whose data the buckets contain.
    incarnation: Incarnations,
    has_unfit: bool,
}

impl<'f> Follower<'f> {
    /// Connects as a replica if that is wanted and allowed, and receives the snapshot.
    pub(crate) fn connect(
        mut mirror: Mirror<'f>,
        interrupts: &'f Interrupts,
        choices: Choices,
    ) -> anyhow::Result<Self> {
        let pending = Changes::default();
        let incarnation = Incarnation::of_shards(&mut mirror.source.server)?;
        let mut follower = Self {
            incarnation,
            mirror,
            interrupts,
            choices,
            snapshot: None,
            feeds: BTreeMap::new(),
            reviewed: Instant::now(),
            standing: Standing::default(),
            final_lag: None,
            pending,
            lost_since: None,
            has_unfit: false,
        };
        follower.persist(Self::require_current_source)?;
        let mut attempts = 0;
        follower.persist(|follower| {
            attempts += 1;
            match follower.receive_snapshot() {
                Err(error) if error.is::<Lost>() && attempts >= SNAPSHOT_ATTEMPTS_MAX => follower
                    .switch_to_scans(&format!("the snapshot has broken off {attempts} times ({error:#})")),
                received => received,
            }
        })?;
        Ok(follower)
    }

    /// Reads the whole source, and writes nothing.
    pub(crate) fn check(&mut self) -> anyhow::Result<Report> {
        let report = match self.persist(|follower| follower.read_all(true)) {
            // A newer server may have a newer format, while its commands still give the same replies.
            Err(error) if self.snapshot.is_some() => {
                self.switch_to_scans(&format!("the snapshot is unreadable ({})", error.root_cause()))?;
                self.persist(|follower| follower.read_all(true))?
            }
            checked => checked?,
        };
        self.persist(Self::require_current_source)?;
        Ok(report)
    }

    /// After [`Self::run`], the reasons why the buckets may lack writes that clients of the source got a reply for.
    pub(crate) fn doubts(&self) -> Vec<String> {
        self.standing.failovers().iter().chain(&self.final_lag).cloned().collect()
    }

    /// Copies the source, and follows it until a signal unless `is_once`. Then compares both sides.
    pub(crate) fn run(&mut self, is_once: bool) -> anyhow::Result<Comparison> {
        let began = Instant::now();
        let first = self.persist(|follower| follower.read_all(false))?;
        (self.snapshot, self.has_unfit) = (None, !first.unfit.is_empty());
        self.build_indexes(&first, began.elapsed())?;
        self.persist(Self::review)?;
        self.interrupts.enter(if is_once { Phase::Finishing } else { Phase::Following });
        if !is_once {
            let advice = "to switch over, stop the writers of the source, and then press Ctrl-C";
            self.announce(
                "following",
                &format!("copied {}; following the source\n{advice}", first.summary()),
            )?;
        }
        while self.interrupts.phase() == Phase::Following {
            self.persist(Self::round)?;
        }
        self.persist(Self::catch_up)?;
        let libraries = self.persist(|follower| follower.mirror.copy_libraries())?;
        self.feeds.clear();
        self.interrupts.enter(Phase::Comparing);
        let state = match self.doubts().as_slice() {
            [] => "the cluster has all changes".to_owned(),
            doubts => format!("the cluster may lack changes, because {}", doubts.join("; ")),
        };
        self.announce("comparing", &format!("{state}; comparing it with the source"))?;
        let mut found = self.persist(|follower| {
            let found = follower.mirror.compare(Remedy::Report)?;
            // A former primary learns late of its successor, which may have had writes before the last copy.
            if follower.mirror.source.server.follows_sentinel() {
                follower.mirror.source.server.refresh_masters()?;
            }
            follower.review_standing()?;
            Ok(found)
        })?;
        found.report.libraries = libraries.libraries;
        found.report.unfit.extend(libraries.unfit);
        Ok(found)
    }

    /// A quorum bucket indexes a large key when it is first counted. In the final comparison, the writers would wait for that.
    fn build_indexes(&mut self, copied: &Report, copy_time: Duration) -> anyhow::Result<()> {
        self.mirror.progress.waiting("indexing large keys");
        for (bucket, keys) in &copied.large_keys {
            let mut target = Fetcher::new(self.mirror.target.server.another())?;
            // Without the index, a search for changed members fails. The key is then copied whole, and needs a new index.
            target.server.limit += INDEX_TIME_MAX.min(INDEX_COPY_TIMES * copy_time);
            // After a timeout, the node continues to build the index.
            let _ = target.measure(*bucket, keys);
        }
        Ok(())
    }

    /// Repeats an action until the source does not fail during it. Only while it follows, the import waits without a limit.
    fn persist<T>(&mut self, mut action: impl FnMut(&mut Self) -> anyhow::Result<T>) -> anyhow::Result<T> {
        loop {
            let error = match self.reconnect().and_then(|()| action(self)) {
                Err(error) if error.is::<Lost>() => error,
                done => return done.inspect(|_| self.lost_since = None),
            };
            if self.lost_since.is_none() {
                self.announce("reconnecting", &format!("lost the source: {error:#}; connecting again"))?;
            }
            let lost_for = self.lost_since.get_or_insert_with(Instant::now).elapsed();
            if self.interrupts.phase() != Phase::Following && lost_for > self.mirror.source.server.limit {
                return Err(error.context(format!("the source has failed for {} s", lost_for.as_secs())));
            }
            self.mirror.progress.waiting("waiting for the source");
            std::thread::sleep(LONG_PAUSE);
        }
    }

    /// After a failure, replaces a feed that has ended, and checks that the source still has its data.
    fn reconnect(&mut self) -> anyhow::Result<()> {
        if self.lost_since.is_none() {
            return Ok(());
        }
        self.mirror.source.server.refresh_masters()?;
        self.review_standing()?;
        // This fails while the source is still loading.
        self.mirror.source_key_count()?;
        self.replace_feeds()?;
        if self.feeds.is_empty() {
            self.pending.note_everything();
        }
        self.check_for_loss()?;
        if self.blocking_lag().is_some() {
            return Ok(());
        }
        self.announce("reconnected", "the source has returned")
    }

    fn check_for_loss(&mut self) -> anyhow::Result<()> {
        let current = Incarnation::of_shards(&mut self.mirror.source.server)?;
        let is_known = current.values().all(Incarnation::is_known);
        let may_have_lost = current != self.incarnation || !is_known && self.lost_since.is_some();
        if may_have_lost && self.interrupts.phase() != Phase::Checking {
            loss::check(&mut self.mirror, &self.incarnation, &current)?;
        }
        self.incarnation = current;
        Ok(())
    }

    fn shards(&mut self) -> Vec<Server> {
        self.mirror.source.server.shards().iter().map(Server::another).collect()
    }

    /// Gives each shard a running feed, unless the follower uses scans.
    fn replace_feeds(&mut self) -> anyhow::Result<()> {
        let shards = self.shards();
        if self.feeds.keys().map(String::as_str).ne(shards.iter().map(Server::address)) {
            // A new master may have had writes, or may lack some of the former one.
            self.pending.note_everything();
        }
        for shard in &shards {
            let ended_at = self.ended_feed(shard.address());
            let is_running = ended_at.is_none() && self.feeds.contains_key(shard.address());
            if !is_running && !self.feeds.is_empty() {
                self.mirror.progress.waiting("waiting for the source");
                // A comparison of all keys replaces a new snapshot, because it also finds the deleted keys.
                self.open_feed(shard, ended_at.as_ref(), &mut io::sink())?;
            }
        }
        self.feeds.retain(|address, _| shards.iter().any(|shard| shard.address() == address));
        Ok(())
    }

    /// Takes the last changes and the position of a feed that has failed.
    fn ended_feed(&mut self, address: &str) -> Option<Position> {
        let mut received = self.feeds.get(address)?.received.lock();
        received.failure.as_ref()?;
        self.pending.merge(&std::mem::take(&mut received.changes));
        Some(received.position.clone())
    }

    fn receive_snapshot(&mut self) -> anyhow::Result<()> {
        if self.choices.uses_scan {
            return Ok(());
        }
        let mut snapshots = Vec::new();
        for shard in self.shards() {
            self.mirror.progress.waiting("waiting for the snapshot");
            let mut spool = BufWriter::with_capacity(BUFFER_BYTES, temporary()?);
            self.open_feed(&shard, None, &mut spool)?;
            if self.feeds.is_empty() {
                break;
            }
            let file = spool.into_inner().map_err(io::IntoInnerError::into_error);
            let file = file.context("cannot write the snapshot to a temporary file in TMPDIR")?;
            snapshots.push(Files::of("the snapshot of the source".to_owned(), file)?);
        }
        // A source begins a new history for its first replica.
        self.incarnation = Incarnation::of_shards(&mut self.mirror.source.server)?;
        self.snapshot = (!self.feeds.is_empty()).then(|| Files::joined(snapshots));
        Ok(())
    }

    /// If the shard refuses, the follower uses scans for all shards.
    fn open_feed(
        &mut self,
        shard: &Server,
        earlier: Option<&Position>,
        snapshot: &mut dyn Write,
    ) -> anyhow::Result<()> {
        let opened = match self.standing.lag() {
            // Such a replica serves reads, but no replica of its own.
            Some(lag) if self.choices.accepts_stale && self.standing.is_cut_off() => Err(lag),
            _ => Feed::open(shard, earlier, snapshot, self.mirror.progress)?,
        };
        match opened {
            Ok(feed) => {
                self.feeds.insert(shard.address().to_owned(), feed);
                Ok(())
            }
            Err(refusal) => {
                self.feeds.clear();
                self.announce(
                    "scanning",
                    &format!("the source refuses PSYNC, so the import uses SCAN: {refusal}"),
                )
            }
        }
    }

    /// Looks for the changes of the source that break no connection.
    fn review(&mut self) -> anyhow::Result<()> {
        self.reviewed = Instant::now();
        // No feed has the writes of a new master.
        if self.mirror.source.server.refresh_masters()? {
            return Err(Lost("the masters have changed".to_owned()).into());
        }
        self.review_standing()
    }

    fn review_standing(&mut self) -> anyhow::Result<()> {
        for news in self.standing.review(&mut self.mirror.source.server)? {
            self.announce(news.event, &news.text)?;
        }
        if let Some(reason) = self.standing.objection_to_feed().filter(|_| !self.choices.uses_scan) {
            self.switch_to_scans(reason)?;
        }
        Ok(())
    }

    /// Stops being a replica of the source.
    fn switch_to_scans(&mut self, reason: &str) -> anyhow::Result<()> {
        self.choices.uses_scan = true;
        self.feeds.clear();
        self.snapshot = None;
        self.announce("scanning", &format!("{reason}, so the import uses SCAN"))
    }

    /// Fails while the source is stale, so that the import does not begin to write. A new replica may only need a moment.
    fn require_current_source(&mut self) -> anyhow::Result<()> {
        self.review_standing()?;
        let Some(lag) = self.blocking_lag() else { return Ok(()) };
        Err(Lost(format!("{lag}; import from its primary, or accept old data with --accept-stale")).into())
    }

    /// The reason why the source is too stale to begin with.
    fn blocking_lag(&self) -> Option<String> {
        self.standing
            .lag()
            .filter(|_| !self.choices.accepts_stale && self.interrupts.phase() == Phase::Checking)
    }

    /// Waits until a replica has the writes that its primary has acknowledged. Returns the reason if it may lack some.
    fn await_primary(&mut self) -> anyhow::Result<Option<String>> {
        if let Some(lag) = self.standing.lag() {
            return Ok(Some(lag));
        }
        let Some(goal) = Goal::of(&mut self.mirror.source.server)? else { return Ok(None) };
        if let Goal::Heartbeat { cause } = &goal {
            self.announce("waiting", &format!("{cause}; waiting until the source hears from its primary"))?;
        }
        self.mirror.progress.waiting("waiting for the primary of the source");
        let shortfall = goal.wait(&mut self.mirror.source.server)?;
        self.review_standing()?;
        Ok(self.standing.lag().or(shortfall))
    }

    fn read_all(&mut self, is_check: bool) -> anyhow::Result<Report> {
        let Some(snapshot) = &self.snapshot else { return self.mirror.scan(is_check) };
        let mut loader = Loader::new(self.mirror.buckets, (!is_check).then_some(&mut self.mirror.pipeline));
        let action = if is_check { "checking" } else { "importing" };
        snapshot.read((self.mirror.progress, action), &mut |item| loader.take(item))?;
        loader.finish()
    }

    /// Copies the changes so far, and pauses if there are no more.
    fn round(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        if self.reviewed.elapsed() >= REVIEW_INTERVAL {
            self.review()?;
        }
        let copied = self.copy_changes()?;
        let text = format!(
            "following: the last round copied {} in {} ms",
            counted(copied, "key", "keys"),
            began.elapsed().as_millis()
        );
        self.mirror.progress.waiting(text);
        if self.feeds.is_empty() {
            std::thread::sleep(LONG_PAUSE);
        } else if copied == 0 {
            std::thread::sleep(IDLE_PAUSE);
        }
        Ok(())
    }

    /// Copies each write that the source has acknowledged before this call.
    fn catch_up(&mut self) -> anyhow::Result<()> {
        self.review()?;
        if self.mirror.source.server.follows_sentinel() {
            // The writes that a failover has lost are lost for the clients of the source too, and no later import finds them.
            self.standing.accept_failovers();
        }
        self.final_lag = self.await_primary()?;
        self.mirror.progress.waiting("copying the last changes");
        for shard in self.mirror.source.server.shards() {
            let Some(feed) = self.feeds.get(shard.address()) else { continue };
            let info = shard.info("replication")?;
            match info
                .iter()
                .find(|(name, _)| name == "master_repl_offset")
                .and_then(|(_, value)| value.parse().ok())
            {
                Some(goal) => {
                    while Some(feed.received.lock())
                        .is_some_and(|now| now.position.offset < goal && now.failure.is_none())
                    {
                        std::thread::sleep(IDLE_PAUSE);
                    }
                }
                None => self.pending.note_everything(),
            }
        }
        self.copy_changes().map(drop)
    }

    /// Returns the number of copied keys. After a failure, the changes are still pending.
    fn copy_changes(&mut self) -> anyhow::Result<u64> {
        let offsets = self.take_changes()?;
        let mut copied = self.pending.keys.len() as u64;
        if self.pending.is_everything {
            // A source that is a replica loses its keys with its primary, and closes no connection of a scan.
            self.check_for_loss()?;
            copied = self.mirror.compare(Remedy::Copy)?.differences.count;
        }
        for (database, _) in self.mirror.buckets.all() {
            let keys: Vec<Bytes> = self
                .pending
                .keys
                .keys()
                .filter(|(own, _)| own.is_none_or(|own| own == database))
                .map(|(_, key)| key.clone())
                .collect();
            for page in keys.chunks(PAGE_KEYS) {
                // A copy that fails may leave any part of its key, so the next attempt must look at all of it.
                let mut take_extent = |key: &Bytes| {
                    let extent = self.pending.keys.get_mut(&(Some(database), key.clone()));
                    extent.map_or(Extent::Whole, |extent| std::mem::replace(extent, Extent::Whole))
                };
                let report = self.mirror.copy(database, page, &mut take_extent)?;
                if !report.unfit.is_empty() && !std::mem::replace(&mut self.has_unfit, true) {
                    self.announce("unfit", &format!("a changed key does not fit:{}", report.unfit_lines()))?;
                }
            }
        }
        if self.pending.has_libraries {
            self.mirror.copy_libraries()?;
        }
        self.pending = Changes::default();
        for (feed, offset) in self.feeds.values().zip(offsets) {
            feed.received.lock().copied_offset = offset;
        }
        Ok(copied)
    }

    /// Moves the changes of the feeds to `pending`, and returns their offsets. A later write names its key again.
    fn take_changes(&mut self) -> anyhow::Result<Vec<i64>> {
        if self.feeds.is_empty() {
            self.pending.note_everything();
        }
        let mut offsets = Vec::new();
        for feed in self.feeds.values() {
            let mut received = feed.received.lock();
            if let Some(failure) = &received.failure {
                return Err(Lost(failure.clone()).into());
            }
            let changes = std::mem::take(&mut received.changes);
            offsets.push(received.position.offset);
            drop(received);
            self.pending.merge(&changes);
        }
        Ok(offsets)
    }

    fn announce(&self, event: &str, text: &str) -> anyhow::Result<()> {
        if self.choices.is_json {
            return output::line(format_args!("{}", json!({ "event": event, "message": text })));
        }
        self.mirror.progress.0.suspend(|| note!("{text}"));
        Ok(())
    }
}
