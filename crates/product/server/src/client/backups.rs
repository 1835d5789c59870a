//! Commands for backups.

mod remote;
mod state;

use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use indicatif::{HumanBytes, ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::{Value, json};
use slipring_backup::{Archive, Error, Progress, Restored, Selection, Summary, Target};
use slipring_client::grammar::{FILE, LIFE};
use slipring_client::output::{explain, note, say};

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
    /// interruption, the same command continues.
    Create {
        #[command(flatten)]
        place: Place,
        /// Write all data, and use no file of an earlier backup.
        #[arg(long)]
        full: bool,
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
    Prune {
        /// A folder, or s3://BUCKET/PREFIX.
        #[arg(value_parser = FILE)]
        target: PathBuf,
        /// The number of full backups that stay for each cluster, with their increments.
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
        keep: u32,
        /// Only show the backups that would go.
        #[arg(long)]
        dry_run: bool,
    },
    /// Fill buckets that are new or empty from a backup.
    ///
    /// Without --bucket, it restores all buckets, and the users that the cluster lacks. After an interruption, the same command
    /// continues.
    Restore(Restoring),
    /// Let the cluster take backups by itself.
    ///
    /// One of the nodes takes them. So each node needs the folder, or the variables for S3, and the key file.
    Schedule {
        /// A folder of the nodes, or s3://BUCKET/PREFIX.
        #[arg(required_unless_present = "off", requires = "every")]
        target: Option<String>,
        /// The interval, such as 15m or 1d.
        #[arg(long, value_name = "TIME", value_parser = LIFE)]
        every: Option<u64>,
        /// The number of full backups that stay, with their increments.
        #[arg(long, value_name = "COUNT", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
        keep: u32,
        /// The file on the nodes with the key that encrypts the backups.
        #[arg(long, value_name = "FILE")]
        key_file: Option<String>,
        /// End the schedule. The backups stay.
        #[arg(long, conflicts_with_all = ["target", "every", "keep", "key_file"])]
        off: bool,
    },
    /// Show the schedule, the last good backup, and restores that have not ended.
    Status,
    /// Give up all restores that have not ended. Their buckets keep the keys that they have, so empty or delete them.
    Abandon,
}

#[derive(Args)]
pub(crate) struct Place {
    /// A folder, or s3://BUCKET/PREFIX. S3 needs the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and perhaps AWS_REGION or
    /// AWS_ENDPOINT_URL.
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
    /// The backup, as the list shows it. By default, the last one.
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Only this bucket of the backup. May be repeated.
    #[arg(long, value_name = "NAME")]
    bucket: Vec<String>,
    /// Restore the bucket under this name, beside the living one.
    #[arg(long = "as", value_name = "NAME", requires = "bucket")]
    name: Option<String>,
    /// Restore a strong bucket as it was at this moment: a time in UTC such as 2026-12-29T14:30:00Z, or Unix milliseconds.
    #[arg(long, value_name = "TIME", requires = "bucket", value_parser = moment)]
    at: Option<u64>,
}

struct Bar(ProgressBar);

impl BackupCommand {
    /// Returns `false` if a backup is damaged. `limit` is the time limit of each request.
    pub(crate) fn run(self, client: &Client, limit: Duration) -> anyhow::Result<bool> {
        match self {
            Self::Create { place, full } => {
                let summary = slipring_backup::create(
                    &place.open(limit)?,
                    &mut Remote::new(client, limit)?,
                    full,
                    &mut Bar::new()?,
                )?;
                let Summary { id, written_bytes, total_bytes, .. } = &summary;
                let text = format!(
                    "took the {} {id}: wrote {} of its {}",
                    kind(&summary),
                    HumanBytes(*written_bytes),
                    HumanBytes(*total_bytes)
                );
                client.report(&json!(summary), &text)?;
            }
            Self::List(place) => return list(client, &place.open(limit)?),
            Self::Verify { place, backup } => return verify(client, &place.open(limit)?, backup.as_deref()),
            Self::Prune { target, keep, dry_run } => {
                let pruned = Place { target, key_file: None }.open(limit)?.prune(
                    keep as usize,
                    dry_run,
                    &mut Bar::new()?,
                )?;
                let (verb, ids) = (if dry_run { "would remove" } else { "removed" }, pruned.removed.iter());
                let lines: String = ids.map(|id| format!("{verb} {id}\n")).collect();
                client.report(
                    &json!(pruned),
                    &format!(
                        "{lines}{verb} {} backups with {}",
                        pruned.removed.len(),
                        HumanBytes(pruned.bytes)
                    ),
                )?;
            }
            Self::Restore(restoring) => restoring.run(client, limit)?,
            Self::Schedule { off: true, .. } => {
                state::show(client, &client.ask_json("DELETE", "/v1/backups/schedule", None)?)?
            }
            Self::Schedule { target, every, keep, key_file, .. } => {
                let body = json!({ "target": target, "every_ms": every, "keep": keep, "key_file": key_file })
                    .to_string();
                state::show(
                    client,
                    &client.ask_with_json("PUT", "/v1/backups/schedule", body.as_bytes())?.json()?,
                )?;
            }
            Self::Status => state::show(client, &client.ask_json("GET", "/v1/backups", None)?)?,
            Self::Abandon => state::show(client, &client.ask_json("DELETE", "/v1/backups/restores", None)?)?,
        }
        Ok(true)
    }
}

impl Place {
    fn open(&self, limit: Duration) -> anyhow::Result<Archive> {
        let key = self.key_file.as_deref().map(disk_key::of_backups).transpose()?;
        Ok(Archive {
            target: Target::at(self.target.to_str().context("the target must be text in UTF-8")?, limit)?,
            key,
        })
    }
}

impl Restoring {
    fn run(self, client: &Client, limit: Duration) -> anyhow::Result<()> {
        ensure!(self.name.is_none() || self.bucket.len() == 1, "--as needs exactly one --bucket");
        let name = self
            .name
            .map(|name| name.parse().map_err(|error| anyhow::anyhow!("--as {name}: {error}")))
            .transpose()?;
        let is_renamed = name.is_some();
        let selection = Selection { backup: self.backup, buckets: self.bucket, name, at_ms: self.at };
        let restored = slipring_backup::restore(
            &self.place.open(limit)?,
            &mut Remote::new(client, limit)?,
            &selection,
            &mut Bar::new()?,
        );
        // The restore may have changed the cluster, and its user must know.
        let restored = restored.inspect_err(|_| state::note_restores(client))?;
        let Restored { backup, buckets, users, kept_users } = &restored;
        let mut table = table(&["bucket", "number", "keys"]);
        for bucket in buckets {
            let keys =
                if bucket.is_continued { format!("{} more", bucket.keys) } else { bucket.keys.to_string() };
            table.add_row([bucket.name.clone(), bucket.number.to_string(), keys]);
        }
        client.show(&json!(restored), &table)?;
        if client.is_json {
            return Ok(());
        }
        say!("restored the backup {backup}");
        for bucket in buckets.iter().filter(|bucket| bucket.number != bucket.saved_number && !is_renamed) {
            explain!(
                "the bucket {} had the number {}; Redis clients must now SELECT {}",
                bucket.name,
                bucket.saved_number,
                bucket.number
            );
        }
        for (names, text) in [
            (users, "added the users"),
            (kept_users, "these users exist already, and keep their present rules:"),
        ] {
            if !names.is_empty() {
                explain!("{text} {}", names.join(", "));
            }
        }
        Ok(())
    }
}

fn list(client: &Client, archive: &Archive) -> anyhow::Result<bool> {
    let (mut table, mut backups, mut problems) =
        (table(&["backup", "started", "kind", "written", "total", "cluster"]), Vec::new(), Vec::new());
    // The last backup of a chain of logs covers most, so the earlier ones need no line.
    let mut covers = std::collections::BTreeMap::new();
    for id in archive.ids()? {
        let summary = match archive.summary(&id) {
            Ok(summary) => summary,
            Err(error @ Error::Target(_)) => return Err(error.into()),
            Err(error) => {
                problems.push(error.to_string());
                continue;
            }
        };
        let own = match archive.manifest(&id) {
            Ok(manifest) => Some(manifest.covers()),
            Err(error @ Error::Target(_)) => return Err(error.into()),
            // The list needs no key, and a target may have plain and encrypted backups.
            Err(Error::Refused(_)) if archive.key.is_some() != summary.key.is_some() => None,
            Err(error) => {
                problems.push(error.to_string());
                None
            }
        };
        covers.extend(
            own.iter().flatten().map(|cover| ((cover.bucket.clone(), cover.from_ms), cover.until_ms)),
        );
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
    let unfinished = archive.unfinished()?;
    client.show(&json!({ "backups": backups, "unfinished": unfinished, "problems": problems }), &table)?;
    if !client.is_json {
        for ((bucket, from_ms), until_ms) in covers {
            explain!(
                "the bucket {bucket} can be restored to any moment from {} to {}",
                time(from_ms),
                time(until_ms)
            );
        }
        for id in unfinished {
            explain!("the backup {id} is running, or was interrupted");
        }
    }
    problems.iter().for_each(|problem| note!("slipring: {problem}"));
    Ok(problems.is_empty())
}

fn verify(client: &Client, archive: &Archive, id: Option<&str>) -> anyhow::Result<bool> {
    let verified = archive.verify(id, &mut Bar::new()?)?;
    verified.problems.iter().for_each(|problem| note!("slipring: {problem}"));
    let lines = verified
        .good
        .iter()
        .map(|id| format!("{id} is good"))
        .chain(verified.damaged.iter().map(|id| format!("{id} is DAMAGED")));
    let mut lines: Vec<String> = lines.collect();
    lines.sort();
    client.report(&json!(verified), &lines.join("\n"))?;
    Ok(verified.damaged.is_empty())
}

fn kind(summary: &Summary) -> String {
    let kind = if summary.increment == 0 { "full backup" } else { "increment" };
    if summary.key.is_some() { format!("encrypted {kind}") } else { kind.to_owned() }
}

fn moment(text: &str) -> Result<u64, &'static str> {
    let text = text.trim();
    let time = humantime::parse_rfc3339_weak(text).ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    // A shorter number would be seconds, or a year.
    let number = text.parse().ok().filter(|_| text.len() >= 12);
    time.map(|time| time.as_millis() as u64)
        .or(number)
        .ok_or("must be a time in UTC, such as 2026-12-29T14:30:00Z, or Unix milliseconds")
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
            self.0.reset();
            self.0.set_message(work.to_owned());
        }
        self.0.set_position((share * BAR_STEPS as f64) as u64);
    }

    fn warn(&mut self, message: &str) {
        self.0.suspend(|| note!("slipring: {message}"));
    }
}
