//! Commands for backups.

mod remote;
mod rewind;
mod state;
mod window;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use indicatif::{HumanBytes, ProgressBar, ProgressFinish, ProgressStyle};
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use serde_json::{Value, json};
use slipring_backup::{
    Archive, Cover, Error, Moment, Omissions, Opened, OpenedBucket, Progress, Restored, Retention, Scope,
    Selection, Summary, Target, Timeline, merge_covers,
};
use slipring_client::grammar::{FILE, LIFE};
use slipring_client::output::{explain, note, say};
use slipring_client::transfer::{SavedDatabase, ToFile};

use super::{Client, table, time};
use crate::disk_key;
use remote::Remote;
pub(super) use state::tell_troubles;

/// The steps of a progress bar.
const BAR_STEPS: u64 = 1_000;

#[derive(Subcommand)]
pub(crate) enum BackupCommand {
    /// Take a backup of all buckets and users, while clients go on.
    ///
    /// If the target has a backup of this cluster, the new one is an increment: it writes only the differences. After an
    /// interruption, the same command continues. The exit code is 1 if a bucket or a blob cannot be read; the backup then has the rest.
    Create {
        #[command(flatten)]
        place: Place,
        /// Write all data, and use no file of an earlier backup.
        #[arg(long)]
        full: bool,
        /// Only this bucket. May be repeated.
        #[arg(long, value_name = "NAME")]
        bucket: Vec<String>,
        /// Write the backup without a key, although the node encrypts its disk.
        #[arg(long, conflicts_with = "key_file")]
        unencrypted: bool,
    },
    /// List the backups in a target, and the moments to which strong buckets can be restored. Needs no node.
    List(Place),
    /// Read all files of the backups, and check them. Needs no node.
    ///
    /// The exit code is 1 if a backup is damaged.
    Verify {
        #[command(flatten)]
        place: Place,
        /// Only this backup.
        #[arg(long, value_name = "ID")]
        backup: Option<String>,
    },
    /// Remove old backups. Needs no node and no key.
    ///
    /// The newest backup that verifies always stays, and so does one that a restore is reading. The exit code is 1 if a later one is damaged.
    Prune {
        #[command(flatten)]
        place: Place,
        /// The number of full backups that stay for each cluster, with their increments.
        #[arg(long, value_name = "COUNT", required_unless_present = "keep_within", value_parser = clap::value_parser!(u32).range(1..))]
        keep: Option<u32>,
        /// Also keep the backups of this time before the newest one, such as 30d.
        #[arg(long, value_name = "TIME", value_parser = LIFE)]
        keep_within: Option<u64>,
        /// Only show the backups that would go.
        #[arg(long)]
        dry_run: bool,
    },
    /// Fill buckets that are new or empty from a backup.
    ///
    /// Without --bucket, it restores all buckets, and the users that the cluster lacks. Strong buckets return to the end of their
    /// archived logs. If a flush, a deleted bucket, a rewind or a gap follows the last backup, the command writes nothing, and prints
    /// the choices for --at. After an interruption, the same command continues. The exit code is 1 if data is missing.
    Restore(Restoring),
    /// Write the keys of a backup as an RDB file that Redis loads, or as JSON lines. Needs no node.
    ///
    /// It chooses the backup and the moment as a restore does. Without --bucket, it takes the databases, and names the other buckets.
    /// The exit code is 1 if keys of the chosen buckets are missing, or do not fit the format.
    Export(Exporting),
    /// Return the buckets of the running cluster to a past moment, from the target of its schedule.
    ///
    /// It first prints what each bucket will return to. The cluster then restores copies while clients go on, and pauses them only
    /// to switch. If the command or a node is killed, the rewind continues, and the same command follows it. The replaced data stays
    /// until --finish.
    Rewind(rewind::Rewinding),
    /// Let the cluster take backups by itself.
    ///
    /// One of the nodes takes them. So all nodes need one shared folder, or the cloud's credentials, and the key file. If a node lacks
    /// them, the command names it, and sets no schedule.
    Schedule {
        /// A folder of the nodes, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX.
        #[arg(required_unless_present = "off", requires = "every")]
        target: Option<String>,
        /// The interval, such as 15m or 1d.
        #[arg(long, value_name = "TIME", value_parser = LIFE)]
        every: Option<u64>,
        /// The number of full backups that stay, with their increments. The history is also at least so many intervals long.
        #[arg(long, value_name = "COUNT", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
        keep: u32,
        /// Also keep all that restores any moment of this time, such as 30d.
        #[arg(long, value_name = "TIME", value_parser = LIFE)]
        keep_within: Option<u64>,
        /// Let the archive of logs get a gap instead of slowing writers that outrun the target.
        #[arg(long)]
        no_throttle: bool,
        /// The file on the nodes with the key that encrypts the backups.
        #[arg(long, value_name = "FILE")]
        key_file: Option<String>,
        /// Write the backups without a key, although the nodes encrypt their disks.
        #[arg(long, conflicts_with_all = ["key_file", "off"])]
        unencrypted: bool,
        /// End the schedule. The backups stay.
        #[arg(long, conflicts_with_all = ["target", "every", "keep", "keep_within", "no_throttle", "key_file"])]
        off: bool,
    },
    /// Show the schedule, the last good backup, the moments that can be restored, and all problems.
    Status {
        /// Exit with 1 unless the backups are healthy. With an administrator, every node also tries the target and the key.
        #[arg(long)]
        check: bool,
    },
    /// Give up all restores that have not ended. Their buckets keep the keys that they have, so empty or delete them.
    Abandon,
}

#[derive(Args)]
pub(crate) struct Place {
    /// A folder, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX. Credentials come from the cloud's usual variables
    /// and files. For the identity of the machine, set SLIPRING_AWS_ROLE, SLIPRING_GOOGLE_ROLE or SLIPRING_AZURE_ROLE to instance.
    #[arg(value_parser = FILE)]
    target: PathBuf,
    /// A file with the key of encrypted backups: 32 bytes, or their base64 or hexadecimal form.
    #[arg(long, env = "SLIPRING_BACKUP_KEY_FILE", value_name = "FILE", value_parser = FILE)]
    key_file: Option<PathBuf>,
}

#[derive(Args)]
pub(crate) struct Restoring {
    #[command(flatten)]
    place: Place,
    /// The backup, as the list shows it. Without --at, no later write is restored. By default, the last one.
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Only this bucket of the backup. With --at: the one that had this name then. May be repeated.
    #[arg(long, value_name = "NAME")]
    bucket: Vec<String>,
    /// Restore the bucket under this name, beside the living one.
    #[arg(long = "as", value_name = "NAME", requires = "bucket")]
    name: Option<String>,
    /// Restore strong buckets as they were at this moment: a time such as 2026-12-29T14:30:00+01:00, an age such as 5m, Unix
    /// milliseconds, or "latest" for the end of their archived logs.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    at: Option<Moment>,
    /// The cluster whose backups to use, as the list shows it. Needed if the target has several.
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    /// Let buckets get other numbers than they had. Redis clients must then select other databases.
    #[arg(long)]
    renumber: bool,
}

#[derive(Args)]
pub(crate) struct Exporting {
    #[command(flatten)]
    place: Place,
    #[command(flatten)]
    output: ToFile,
    /// The backup, as the list shows it. Without --at, no later write is exported. By default, the last one.
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Only this bucket of the backup, which becomes database 0. If it is repeated, the buckets keep their numbers.
    #[arg(long, value_name = "NAME")]
    bucket: Vec<String>,
    /// Export strong buckets as they were at this moment, in any form that `slipring backup restore` takes.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    at: Option<Moment>,
    /// The cluster whose backups to use, as the list shows it. Needed if the target has several.
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
}

struct Bar(ProgressBar);

impl BackupCommand {
    /// Returns `false` if a backup is damaged, or data is missing. `limit` is the time limit of each request.
    pub(crate) fn run(self, client: &Client, limit: Duration) -> anyhow::Result<bool> {
        match self {
            Self::Create { place, full, bucket, unencrypted } => {
                let archive = place.open(limit)?;
                let mut cluster = Remote::new(client, limit)?;
                state::check_writer(client, archive.target.address())?;
                let taken = slipring_backup::create(
                    &archive,
                    &mut cluster,
                    &Scope { buckets: bucket, is_full: full, may_be_unencrypted: unencrypted },
                    &mut Bar::new()?,
                )?;
                let Summary { id, written_bytes, total_bytes, .. } = &taken.summary;
                let text = format!(
                    "took the {} {id}: wrote {} of its {} to {}",
                    kind(&taken.summary),
                    HumanBytes(*written_bytes),
                    HumanBytes(*total_bytes),
                    archive.target.address()
                );
                client.report(&json!(taken), &text)?;
                if place.target.to_string_lossy().contains("://") {
                    state::note_own_port(client);
                }
                return tell_omissions(client, &taken.omissions);
            }
            Self::List(place) => return list(client, &place.open(limit)?),
            Self::Verify { place, backup } => return verify(client, &place.open(limit)?, backup.as_deref()),
            Self::Prune { place, keep, keep_within, dry_run } => {
                let retention = Retention {
                    chains: keep.unwrap_or(1) as usize,
                    within_ms: keep_within,
                    now_ms: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()
                        as u64,
                    every_ms: None,
                    after: None,
                    is_trial: dry_run,
                };
                return prune(client, &place.open(limit)?, &retention);
            }
            Self::Restore(restoring) => return restoring.run(client, limit),
            Self::Export(exporting) => return exporting.run(client, limit),
            Self::Rewind(rewinding) => rewinding.run(client)?,
            Self::Schedule { off: true, .. } => {
                state::show(client, &client.ask_json("DELETE", "/v1/backups/schedule", None)?)?
            }
            Self::Schedule {
                target, every, keep, keep_within, no_throttle, key_file, unencrypted, ..
            } => {
                let mut body = json!({
                    "target": target,
                    "every_ms": every,
                    "keep": keep,
                    "key_file": key_file,
                    "keep_within_ms": keep_within,
                    "no_throttle": no_throttle.then_some(true),
                });
                // Release 0.1.4 rejects this field, even if it is null.
                if let Some(fields) = body.as_object_mut().filter(|_| unencrypted) {
                    fields.insert("unencrypted".to_owned(), true.into());
                }
                state::set_schedule(client, &body)?;
            }
            Self::Status { check } => return state::status(client, check),
            Self::Abandon => state::show(client, &client.ask_json("DELETE", "/v1/backups/restores", None)?)?,
        }
        Ok(true)
    }
}

impl Place {
    fn open(&self, limit: Duration) -> anyhow::Result<Archive> {
        let key = self.key_file.as_deref().map(disk_key::of_backups).transpose()?;
        let target = Target::at(self.target.to_str().context("the target must be text in UTF-8")?, limit)?;
        if let Some(notice) = target.notice() {
            note!("slipring: {notice}");
        }
        Ok(Archive { target, key })
    }
}

impl Exporting {
    fn run(self, client: &Client, limit: Duration) -> anyhow::Result<bool> {
        let is_alone = self.bucket.len() == 1;
        let selection = Selection {
            backup: self.backup,
            buckets: self.bucket,
            moment: self.at,
            cluster: self.cluster,
            ..Selection::default()
        };
        let Opened { backup, snapshot, buckets, omissions } =
            slipring_backup::open(&self.place.open(limit)?, &selection, &mut Bar::new()?)?;
        let saved = |OpenedBucket { id, name, database, policy }| SavedDatabase {
            database: if is_alone { 0 } else { database },
            id,
            name,
            policy,
        };
        note!("slipring: exporting the backup {backup}");
        let saved: Vec<SavedDatabase> = buckets.into_iter().map(saved).collect();
        let is_whole = self.output.write_backup(&snapshot, &saved, client.is_json)?;
        // The output may be the file, so all notes go beside it.
        for skipped in &omissions.skipped {
            note!("slipring: left out: {skipped}");
        }
        Ok(tell_omissions(client, &Omissions { skipped: Vec::new(), ..omissions })? && is_whole)
    }
}

impl Restoring {
    fn run(self, client: &Client, limit: Duration) -> anyhow::Result<bool> {
        ensure!(self.name.is_none() || self.bucket.len() == 1, "--as needs exactly one --bucket");
        let name = self
            .name
            .map(|name| name.parse().map_err(|error| anyhow::anyhow!("--as {name}: {error}")))
            .transpose()?;
        let is_renamed = name.is_some();
        let selection = Selection {
            backup: self.backup,
            buckets: self.bucket,
            name,
            moment: self.at,
            cluster: self.cluster,
            may_renumber: self.renumber,
        };
        let restored = slipring_backup::restore(
            &self.place.open(limit)?,
            &mut Remote::new(client, limit)?,
            &selection,
            &mut Bar::new()?,
        );
        // The restore may have changed the cluster, and its user must know.
        let restored = restored.inspect_err(|_| state::note_restores(client))?;
        let Restored { backup, buckets, converted, renumbered, users, kept_users, omissions } = &restored;
        let mut table = table(&["bucket", "number", "keys"]);
        for bucket in buckets {
            let keys =
                if bucket.is_continued { format!("{} more", bucket.keys) } else { bucket.keys.to_string() };
            table.add_row([bucket.name.clone(), bucket.number.to_string(), keys]);
        }
        client.show(&json!(restored), &table)?;
        if client.is_json {
            return tell_omissions(client, omissions);
        }
        say!("restored the backup {backup}");
        for bucket in buckets {
            if let Some(at_ms) = bucket.at_ms {
                explain!("the bucket {} is as it was at {}", bucket.name, time(at_ms));
            } else if let Some(saved_ms) = bucket.saved_ms {
                explain!(
                    "the bucket {} has no log, so it is OLDER: as saved at {}",
                    bucket.name,
                    time(saved_ms)
                );
            }
        }
        for bucket in buckets.iter().filter(|bucket| bucket.number != bucket.saved_number && !is_renamed) {
            explain!(
                "the bucket {} had the number {}; Redis clients must now SELECT {}",
                bucket.name,
                bucket.saved_number,
                bucket.number
            );
        }
        for (name, number) in renumbered {
            explain!("the bucket {name} now has the number {number}");
        }
        for (names, text) in [
            (converted, "these buckets were empty, and now have their saved kind:"),
            (users, "added the users"),
            (kept_users, "these users exist already, and keep their present rules:"),
        ] {
            if !names.is_empty() {
                explain!("{text} {}", names.join(", "));
            }
        }
        tell_omissions(client, omissions)
    }
}

/// Returns whether nothing is missing.
fn tell_omissions(client: &Client, Omissions { missing, skipped }: &Omissions) -> anyhow::Result<bool> {
    for skipped in skipped.iter().filter(|_| !client.is_json) {
        explain!("left out: {skipped}");
    }
    for missing in missing {
        note!("slipring: MISSING: {missing}");
    }
    Ok(missing.is_empty())
}

fn prune(client: &Client, archive: &Archive, retention: &Retention) -> anyhow::Result<bool> {
    let pruned = slipring_backup::prune(archive, retention, &mut Bar::new()?)?;
    let verb = if retention.is_trial { "would remove" } else { "removed" };
    let lines: String = pruned.removed.iter().map(|id| format!("{verb} {id}\n")).collect();
    let text = format!("{lines}{verb} {} backups with {}", pruned.removed.len(), HumanBytes(pruned.bytes));
    client.report(&json!(pruned), &text)?;
    if pruned.removed.is_empty() && archive.ids()?.is_empty() {
        note!("slipring: {} has no backups; check the target", archive.target.address());
    }
    for id in &pruned.pinned {
        note!("slipring: the backup {id} stays, because a restore is reading its chain; prune again later");
    }
    for problem in &pruned.problems {
        note!("slipring: {problem}");
    }
    Ok(pruned.problems.is_empty())
}

fn list(client: &Client, archive: &Archive) -> anyhow::Result<bool> {
    archive.target.check_exists()?;
    let ids = archive.ids()?;
    let timeline = Timeline::read(archive)?;
    let mut table = table(&["backup", "started", "kind", "written", "total", "cluster"]);
    let mut backups = Vec::new();
    let mut problems = timeline.problems.clone();
    let mut covers = BTreeMap::<String, Vec<Cover>>::new();
    let mut key_problems = Vec::new();
    let mut has_any_key = false;
    for id in ids.iter().cloned() {
        let summary = match archive.summary(&id) {
            Ok(summary) => summary,
            Err(error @ Error::Target(_)) => return Err(error.into()),
            Err(error) => {
                problems.push(error.to_string());
                continue;
            }
        };
        has_any_key |= archive.has_key_of(&summary);
        let own = match archive.manifest(&id) {
            Ok(manifest) => Some(timeline.covers(&manifest)),
            Err(error @ Error::Target(_)) => return Err(error.into()),
            // The list needs no key, and a target may have plain and encrypted backups.
            Err(Error::Refused(_)) if archive.key.is_some() != summary.key.is_some() => None,
            Err(error @ Error::Refused(_)) => {
                key_problems.push(error.to_string());
                None
            }
            Err(error) => {
                problems.push(error.to_string());
                None
            }
        };
        covers.entry(summary.cluster.clone()).or_default().extend(own.iter().flatten().cloned());
        let [written, total] =
            [summary.written_bytes, summary.total_bytes].map(|bytes| HumanBytes(bytes).to_string());
        table.add_row([
            id,
            time(summary.started_ms),
            kind(&summary),
            written,
            total,
            summary.cluster.chars().take(8).collect(),
        ]);
        let mut fields = json!(summary);
        fields.as_object_mut().map(|fields| fields.insert("covers".to_owned(), json!(own)));
        backups.push(fields);
    }
    if !has_any_key {
        problems.append(&mut key_problems);
    }
    // A target that forbids deletions keeps the first manifest of a finished backup.
    let mut unfinished = archive.unfinished()?;
    unfinished.retain(|id| !ids.iter().any(|finished| finished.starts_with(id)));
    let has_several = covers.len() > 1;
    let mut gaps = Vec::new();
    let mut lines = Vec::new();
    for (cluster, covers) in covers {
        let owner = if has_several { format!(" of the cluster {cluster:.8}") } else { String::new() };
        let mut covers = merge_covers(covers).into_iter().peekable();
        while let Some(Cover { bucket, from_ms, until_ms }) = covers.next() {
            let until = time(until_ms);
            lines.push(format!(
                "the bucket {bucket}{owner} can be restored to any moment from {} to {until}",
                time(from_ms)
            ));
            if let Some(next) = covers.peek().filter(|next| next.bucket == bucket) {
                lines.push(format!(
                    "the bucket {bucket}{owner} has a GAP from {until} to {}",
                    time(next.from_ms)
                ));
                gaps.push(json!({ "cluster": cluster, "bucket": bucket, "from_ms": until_ms, "until_ms": next.from_ms }));
            }
        }
    }
    // In a bucket, a mistyped prefix differs from a new target in no other way.
    if backups.is_empty() && unfinished.is_empty() && problems.is_empty() {
        note!("slipring: {} has no backups; check the target", archive.target.address());
    }
    client.show(
        &json!({ "backups": backups, "unfinished": unfinished, "gaps": gaps, "problems": problems }),
        &table,
    )?;
    if !client.is_json {
        for line in lines {
            explain!("{line}");
        }
        for id in unfinished {
            explain!("the backup {id} is running, or was interrupted");
        }
    }
    problems.iter().for_each(|problem| note!("slipring: {problem}"));
    Ok(problems.is_empty())
}

fn verify(client: &Client, archive: &Archive, id: Option<&str>) -> anyhow::Result<bool> {
    let verified = slipring_backup::verify(archive, id, &mut Bar::new()?)?;
    verified.problems.iter().for_each(|problem| note!("slipring: {problem}"));
    let lines = verified
        .good
        .iter()
        .map(|id| format!("{id} is good"))
        .chain(verified.locked.iter().map(|id| format!("{id} has another key; its checksums match")))
        .chain(verified.damaged.iter().map(|id| format!("{id} is DAMAGED")));
    let mut lines: Vec<String> = lines.collect();
    lines.sort();
    client.report(&json!(verified), &lines.join("\n"))?;
    if !verified.damaged.is_empty() {
        note!(
            "slipring: increments may build on a damaged file; begin a new chain with `slipring backup create --full`"
        );
    }
    Ok(verified.problems.is_empty() && verified.damaged.is_empty())
}

fn kind(summary: &Summary) -> String {
    let kind = if summary.increment == 0 { "full backup" } else { "increment" };
    if summary.key.is_some() { format!("encrypted {kind}") } else { kind.to_owned() }
}

fn moment(text: &str) -> Result<Moment, &'static str> {
    let text = text.trim();
    if text == "latest" {
        return Ok(Moment::Latest);
    }
    // A shorter number would be seconds, or a year.
    let number = text.parse().ok().filter(|_| text.len() >= 12);
    let at_ms = number.or_else(|| unix_ms(text)).or_else(|| ago_ms(text));
    at_ms.map(Moment::At).ok_or("must be a time such as 2026-12-29T14:30:00Z or 2026-12-29T15:30:00+01:00, an age such as 5m, Unix milliseconds, or latest")
}

/// Reads an age, such as 5m. Returns that Unix millisecond by the clock of this machine.
fn ago_ms(text: &str) -> Option<u64> {
    let age = slipring_input::duration::parse(text).ok()?;
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).ok()?.checked_sub(age)?;
    since_epoch.as_millis().try_into().ok()
}

/// Reads a time of RFC 3339. Without an offset, it is in UTC.
fn unix_ms(text: &str) -> Option<u64> {
    let pieces = Pieces::parse(text).ok()?;
    let offset = pieces.to_numeric_offset().unwrap_or(Offset::UTC);
    let time = offset.to_timestamp(pieces.date().to_datetime(pieces.time()?)).ok()?;
    // The name of a zone would be ignored.
    time.as_millisecond().try_into().ok().filter(|_| pieces.time_zone_annotation().is_none())
}

impl Client {
    fn report(&self, json: &Value, text: &str) -> anyhow::Result<()> {
        say!("{}", if self.is_json { json.to_string() } else { text.to_owned() });
        Ok(())
    }
}

impl Bar {
    fn new() -> anyhow::Result<Self> {
        let style = ProgressStyle::with_template("{msg} {wide_bar} {percent} % {eta}")?;
        Ok(Self(ProgressBar::new(BAR_STEPS).with_style(style).with_finish(ProgressFinish::AndClear)))
    }
}

impl Progress for Bar {
    fn show(&mut self, work: &str, share: f64) {
        if self.0.message() != work {
            // A reset draws the bar, which must not show the finished work at 0 %.
            self.0.set_message("");
            self.0.reset();
            self.0.set_message(work.to_owned());
        }
        self.0.set_position((share * BAR_STEPS as f64) as u64);
    }

    fn warn(&mut self, message: &str) {
        self.0.suspend(|| note!("slipring: {message}"));
    }
}
