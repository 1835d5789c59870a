//! `slipring export redis://HOST`: fills a running Redis from a snapshot, and sends it each step of that snapshot.
//!
//! The target and the snapshot move together. So between two steps they stand at the same moment, and can be compared exactly while
//! clients write to the cluster. After any break, a new snapshot continues from the cursor in the target.
//!
//! Invariant: the export empties only databases that it has filled itself, or for which it has `--replace`.

mod comparison;
mod cursor;
mod libraries;
mod sender;
mod target;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use serde_json::{Value, json};
use slipring_model::ErrorKind;
use slipring_snapshot::{ShardedBucket, Snapshot};

use crate::output::{self, note, say};
use crate::transfer::buckets::Buckets;
use crate::transfer::cluster::Cluster;
use crate::transfer::fetch::Fetcher;
use crate::transfer::interrupts::{Interrupts, Phase};
use crate::transfer::progress::Progress;
use crate::transfer::report::{Report, Sample, counted};
use crate::transfer::server::{Lost, Server};
use crate::transfer::snapshots::{ATTEMPTS, StrongBuckets, is_outdated, sharded};
use comparison::Comparison;
use cursor::{Cursor, DatabaseCursor};
use libraries::Libraries;
use sender::Sender;
use target::Target;

/// The least time between two steps. A longer one lets more changes of a key share a command.
const STEP_INTERVAL: Duration = Duration::from_millis(50);
/// The buckets, the functions and the settings of the target are looked at this often.
const SURVEY_INTERVAL: Duration = Duration::from_secs(2);
/// The lag is shown this often.
const LAG_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before another attempt.
const PAUSE: Duration = Duration::from_secs(1);
/// At the switch, the cluster must have no write for this long.
const SILENCE: Duration = Duration::from_millis(100);

/// The options of an export into a running server.
pub(crate) struct ToServer<'t> {
    pub(crate) client: &'t dyn Cluster,
    /// The buckets as they are now.
    pub(crate) find_buckets: &'t dyn Fn() -> anyhow::Result<Buckets>,
    /// The Redis port of the cluster, for its functions.
    pub(crate) source: Server,
    pub(crate) target: Server,
    pub(crate) follows: bool,
    pub(crate) replaces: bool,
    pub(crate) skips_unfit: bool,
    pub(crate) is_json: bool,
}

/// What outlasts the attempts of one command.
struct Run<'r> {
    options: &'r ToServer<'r>,
    /// Names the command in the cursor. It also serves as the marker in lists.
    id: String,
    /// Whether it has written its cursor to the target.
    has_begun: bool,
    libraries: Libraries,
    progress: Progress,
    interrupts: Interrupts,
}

/// One connection to the target, with one snapshot.
struct Attempt<'a, 'r> {
    run: &'a mut Run<'r>,
    snapshot: Snapshot,
    sender: Sender<'a>,
    comparison: Comparison,
    /// The target has all writes that were acknowledged before this time.
    caught_up_at: Instant,
    surveyed_at: Instant,
}

/// The state of the target at the end.
struct Outcome {
    names: String,
    /// The names of the buckets that were not chosen.
    other_buckets: Vec<String>,
    report: Report,
    differences: Sample,
    /// Whether clients wrote to the cluster after the switch.
    is_overtaken: bool,
    /// The system takes a second to free a large one, and the writers wait for the result.
    _snapshot: Snapshot,
}

impl ToServer<'_> {
    /// Returns `false` if data is left out, or differs.
    pub(crate) fn run(&self) -> anyhow::Result<bool> {
        let began = Instant::now();
        let mut run = Run {
            options: self,
            id: format!("{:032x}", fastrand::u128(..)),
            has_begun: false,
            libraries: Libraries::new(Fetcher::new(self.source.another())?),
            progress: Progress::new(self.is_json),
            interrupts: Interrupts::listen(consequence)?,
        };
        let outcome = run.until_done();
        run.progress.0.finish_and_clear();
        let outcome =
            outcome.map_err(|error| anyhow!("{error:#}; {}", consequence(run.interrupts.phase())))?;
        self.show(&outcome, began.elapsed())?;
        Ok(self.accepts(&outcome))
    }

    fn accepts(&self, outcome: &Outcome) -> bool {
        outcome.differences.count == 0
            && !outcome.is_overtaken
            && (self.skips_unfit || outcome.report.unfit.is_empty())
    }

    fn show(&self, outcome: &Outcome, time: Duration) -> anyhow::Result<()> {
        let Outcome { names, other_buckets, report, differences, is_overtaken, .. } = outcome;
        let seconds = time.as_secs_f64();
        if self.is_json {
            let result = json!({
                "ok": self.accepts(outcome),
                "keys": report.keys,
                "libraries": report.libraries,
                "unfit": report.json().get("unfit"),
                "other_buckets": other_buckets,
                "differences": differences,
                "overtaken": is_overtaken,
                "seconds": seconds,
            });
            say!("{result}");
            return Ok(());
        }
        if differences.count > 0 {
            say!(
                "KEYS DIFFER: {}; if the target has evicted keys or another client has written to it, --replace fills it again",
                differences.text()
            );
            return Ok(());
        }
        say!("exported {} of {names} to {} in {seconds:.1} s", report.summary(), self.target.address());
        if report.unfit.is_empty() {
            say!("the comparison found no difference");
        } else {
            say!("these keys are equal on both sides; left out:{}", report.unfit_lines());
        }
        let others = if other_buckets.is_empty() {
            String::new()
        } else {
            format!("the buckets {}; ", other_buckets.join(", "))
        };
        say!("not exported: {others}policies; users, which `slipring user export` prints");
        if *is_overtaken {
            say!("CLIENTS STILL WRITE TO THE CLUSTER; do not switch yet: the same command resumes");
        } else if !self.accepts(outcome) {
            say!("THE EXPORT IS INCOMPLETE; --skip-unfit accepts that, and the same command resumes");
        }
        Ok(())
    }
}

impl Run<'_> {
    fn until_done(&mut self) -> anyhow::Result<Outcome> {
        let mut is_waiting = false;
        let mut attempts = 0;
        loop {
            let began = Instant::now();
            let error = match self.attempt(&mut is_waiting) {
                Ok(outcome) => return Ok(outcome),
                Err(error) => error,
            };
            let is_patient =
                self.has_begun && self.options.follows && self.interrupts.phase() != Phase::Finishing;
            attempts += 1;
            if is_outdated(&error) && (is_patient || attempts < ATTEMPTS) {
                self.tell("restarting", &format!("{error}; the export takes a new snapshot"))?;
            } else if !(is_patient && error.is::<Lost>()) {
                return Err(if error.is::<Lost>() { error.context("the target has failed") } else { error });
            } else if !std::mem::replace(&mut is_waiting, true) {
                self.tell("waiting", &format!("the target has failed: {error:#}; the export waits for it"))?;
                self.progress.waiting("waiting for the target");
            }
            if self.interrupts.phase() == Phase::Following {
                self.interrupts.enter(Phase::Writing);
            }
            std::thread::sleep(PAUSE.saturating_sub(began.elapsed()));
        }
    }

    fn attempt(&mut self, is_waiting: &mut bool) -> anyhow::Result<Outcome> {
        let options = self.options;
        let buckets = (options.find_buckets)()?;
        let databases = databases_of(&buckets)?;
        let first = *databases
            .keys()
            .next()
            .context("the chosen databases have no keys yet; there is nothing to export")?;
        let mut target = Target::open(options.target.another(), first)?;
        *is_waiting = false;
        let is_replacing = options.replaces && !self.has_begun;
        let earlier = target.cursor().filter(|_| !is_replacing).unwrap_or_default();
        for &database in
            databases.keys().filter(|database| !is_replacing && !earlier.databases.contains_key(database))
        {
            let keys = target.key_count(database)?;
            ensure!(
                keys == 0,
                "database {database} of the target has {}; empty it, or add --replace",
                counted(keys, "key", "keys")
            );
        }
        self.libraries.queue(&buckets, &mut target, is_replacing || !earlier.databases.is_empty())?;

        let mut since = earlier.clone();
        since.databases.retain(|number, database| databases.get(number) == Some(&database.bucket));
        let strong = StrongBuckets { client: options.client, buckets: &buckets };
        let (snapshot, feed, missed) = strong.snapshot(&since.marks(), &self.progress)?;
        let mut cursor = Cursor { run: self.id.clone(), ..since };
        cursor.databases.retain(|_, database| missed.contains_key(&database.bucket.id));
        // A database that this command has filled may have lost its bucket since.
        let is_stale = |number: &u32| {
            !cursor.databases.contains_key(number) && (self.has_begun || databases.contains_key(number))
        };
        let stale: Vec<u32> = earlier.databases.keys().copied().filter(is_stale).collect();
        for database in &stale {
            ensure!(
                self.has_begun,
                "database {database} of the target has an earlier export that cannot be resumed, because its bucket differs, or the \
                 log no longer has its changes; add --replace to fill it again"
            );
            self.tell(
                "refilling",
                &format!("the changes to database {database} are unknown, so the export fills it again"),
            )?;
        }
        let is_resumed = !cursor.databases.is_empty();
        let marks = feed.marks();
        for (&number, &bucket) in &databases {
            cursor.databases.entry(number).or_insert_with(|| DatabaseCursor::new(bucket, &marks));
        }
        let emptied = if is_replacing { databases.into_keys().collect() } else { stale };
        let mut sender = Sender::new(feed, target, &buckets, cursor);
        if self.interrupts.phase() == Phase::Checking {
            self.interrupts.enter(Phase::Writing);
        }
        sender.begin(snapshot.view(), &emptied, &missed)?;
        if is_resumed {
            let count = missed.values().map(|keys| keys.len() as u64).sum();
            self.tell("resumed", &format!("resumed with {}", counted(count, "changed key", "changed keys")))?;
        }
        self.has_begun = true;
        let now = Instant::now();
        let comparison = Comparison::new(&sender);
        Attempt { run: self, snapshot, sender, comparison, caught_up_at: now, surveyed_at: now }.run(&buckets)
    }

    fn tell(&self, event: &str, text: &str) -> anyhow::Result<()> {
        self.tell_with(json!({ "event": event, "message": text }))?;
        if !self.options.is_json {
            self.progress.0.suspend(|| note!("{text}"));
        }
        Ok(())
    }

    fn tell_with(&self, event: Value) -> anyhow::Result<()> {
        if self.options.is_json { output::line(format_args!("{event}")) } else { Ok(()) }
    }
}

impl Attempt<'_, '_> {
    fn run(mut self, buckets: &Buckets) -> anyhow::Result<Outcome> {
        self.run.progress.shares("filling");
        while let Some(share) = self.sender.fill(self.snapshot.view())? {
            self.run.progress.set_share(share);
            self.step(buckets)?;
        }
        self.run.progress.shares("comparing");
        while let Some(share) = self.comparison.continue_pass(&mut self.sender, self.snapshot.view())? {
            self.run.progress.set_share(share);
            self.step(buckets)?;
        }
        let follows = self.run.options.follows && self.comparison.differences.count == 0;
        if follows {
            self.follow(buckets)?;
        }
        self.survey(buckets)?;
        while !self.step(buckets)? {}
        self.comparison.check_changed(&mut self.sender, self.snapshot.view())?;
        let mut is_overtaken = false;
        if follows {
            std::thread::sleep(SILENCE.saturating_sub(self.caught_up_at.elapsed()));
            is_overtaken = self.sender.has_client_writes(&self.snapshot)?;
        }
        let mut report = std::mem::take(&mut self.sender.report);
        report.libraries = self.run.libraries.count();
        for (database, _) in buckets.all() {
            report.keys += self.sender.target.key_count(database)?;
        }
        // The cursor is a key too.
        report.keys = report.keys.saturating_sub(1);
        let outcome = Outcome {
            names: buckets.names(),
            other_buckets: buckets.others.clone(),
            report,
            differences: self.comparison.differences,
            is_overtaken,
            _snapshot: self.snapshot,
        };
        if self.run.options.accepts(&outcome) {
            self.sender.target.remove_cursor()?;
        }
        Ok(outcome)
    }

    /// Sends the changes until a signal comes, or keys differ.
    fn follow(&mut self, buckets: &Buckets) -> anyhow::Result<()> {
        if self.run.interrupts.phase() == Phase::Finishing {
            return Ok(());
        }
        self.run.interrupts.enter(Phase::Following);
        if !self.sender.report.unfit.is_empty() {
            self.run.tell("unfit", &format!("left out:{}", self.sender.report.unfit_lines()))?;
        }
        let text = "the target equals the cluster, and follows it; to switch over, stop the writers, and press Ctrl-C";
        self.run.tell("following", text)?;
        self.run.progress.waiting("following");
        let mut shown = (Instant::now(), self.sender.changed_keys);
        while self.run.interrupts.phase() == Phase::Following && self.comparison.differences.count == 0 {
            let began = Instant::now();
            if self.step(buckets)? {
                std::thread::sleep(STEP_INTERVAL.saturating_sub(began.elapsed()));
            }
            if shown.0.elapsed() >= LAG_INTERVAL {
                let rate =
                    ((self.sender.changed_keys - shown.1) as f64 / shown.0.elapsed().as_secs_f64()) as u64;
                let lag_ms = self.caught_up_at.elapsed().as_millis() as u64;
                self.run
                    .progress
                    .0
                    .set_message(format!("following: {rate} keys a second, {lag_ms} ms behind"));
                self.run.tell_with(json!({ "event": "lag", "lag_ms": lag_ms, "keys_per_second": rate }))?;
                shown = (Instant::now(), self.sender.changed_keys);
            }
        }
        Ok(())
    }

    /// Takes the snapshot and the target to a later moment. Returns whether that is the latest one.
    fn step(&mut self, buckets: &Buckets) -> anyhow::Result<bool> {
        if self.surveyed_at.elapsed() >= SURVEY_INTERVAL {
            self.survey(buckets)?;
        }
        let began = Instant::now();
        let is_latest = self.sender.step(&mut self.snapshot)?;
        if is_latest {
            self.caught_up_at = began;
        }
        self.comparison.check_changed_if_due(&mut self.sender, self.snapshot.view())?;
        Ok(is_latest)
    }

    /// Looks at what no log tells.
    fn survey(&mut self, buckets: &Buckets) -> anyhow::Result<()> {
        self.surveyed_at = Instant::now();
        if databases_of(&(self.run.options.find_buckets)()?)? != databases_of(buckets)? {
            bail!(slipring_model::Error::new(
                ErrorKind::Conflict,
                "the databases of the cluster have changed"
            ));
        }
        self.sender.target.check_settings()?;
        self.run.libraries.queue(buckets, &mut self.sender.target, true)
    }
}

/// The bucket of each database of the target.
fn databases_of(buckets: &Buckets) -> anyhow::Result<BTreeMap<u32, ShardedBucket>> {
    let strong = |(database, bucket): (u32, &slipring_interchange::Bucket)| {
        let name = &bucket.name;
        let bucket = sharded(bucket).with_context(|| {
            format!(
                "bucket \"{name}\" has no log to follow; run `slipring bucket convert {name} --preset strong`, export it as a file, or \
                 choose others with --databases"
            )
        })?;
        Ok((database, bucket))
    };
    buckets.all().map(strong).collect()
}

fn consequence(phase: Phase) -> &'static str {
    match phase {
        Phase::Checking => "the target is unchanged",
        _ => "THE EXPORT IS INCOMPLETE; the same command resumes it, without --replace",
    }
}
