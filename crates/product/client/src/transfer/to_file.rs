//! The file or the output of an export, and the report on it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::json;
use slipring_formats::rdb::Record;
use slipring_interchange::{Bucket, quoted};
use slipring_model::bucket::OnConflict;
use slipring_model::{BucketId, BucketPolicy, StateKind};
use slipring_snapshot::Snapshot;

use crate::output::{note, say};
use crate::transfer::compare::library_name;
use crate::transfer::destination::Destination;
use crate::transfer::progress::{Progress, now_ms};
use crate::transfer::records::export_view;
use crate::transfer::report::Report;
use crate::transfer::sink::{Format, Sink};

/// The options for the file of an export.
#[derive(clap::Args)]
pub struct ToFile {
    /// The file to write, or - for the output. If it exists, it must be an earlier export.
    #[arg(value_name = "FILE", default_value = "-")]
    pub(crate) file: PathBuf,
    /// The format. By default, rdb if the name of the file ends in .rdb, and otherwise json.
    #[arg(long)]
    format: Option<Format>,
    /// Succeed although some data is left out, such as queues and siblings in an RDB file.
    #[arg(long)]
    pub(crate) skip_unfit: bool,
}

/// A bucket of a backup.
pub struct SavedDatabase {
    /// Its number in the file.
    pub database: u32,
    /// Its id in the snapshot.
    pub id: BucketId,
    /// Its name.
    pub name: String,
    /// Its policy.
    pub policy: BucketPolicy,
}

impl ToFile {
    /// Writes the buckets of a backup. Returns `false` if data is left out.
    pub fn write_backup(
        &self,
        snapshot: &Snapshot,
        saved: &[SavedDatabase],
        is_json: bool,
    ) -> anyhow::Result<bool> {
        ensure!(
            !self.file.to_string_lossy().contains("://"),
            "a backup is exported only as a file; give that file to the server, or restore the backup and use `slipring export`"
        );
        let names: Vec<String> = saved.iter().map(|saved| format!("\"{}\"", saved.name)).collect();
        let names = format!("bucket{} {}", if names.len() > 1 { "s" } else { "" }, names.join(", "));
        let view = snapshot.view();
        self.write(&names, Instant::now(), is_json, &mut |sink, progress| {
            let mut libraries = BTreeMap::new();
            for bucket in saved {
                for library in view.libraries(bucket.id)? {
                    let name = library_name(&library.code).unwrap_or_default().to_vec();
                    ensure!(
                        libraries
                            .insert(name.clone(), library.code.clone())
                            .is_none_or(|other| other == library.code),
                        "two buckets differ in the library {}; export each alone, with --bucket",
                        quoted(&name)
                    );
                }
            }
            libraries.into_values().try_for_each(|code| sink.record(Record::Library(code)))?;
            progress.counting("exporting");
            for SavedDatabase { database, id, name, policy } in saved {
                let bucket = Bucket {
                    name: name.clone(),
                    number: *database,
                    id: id.0,
                    shards: policy.is_strong().then(|| policy.shards.unwrap_or(1)),
                    has_siblings: policy.on_conflict == OnConflict::Siblings,
                    ttl_ms: None,
                };
                export_view(view, (*database, &bucket), now_ms(), sink, progress)?;
            }
            Ok(())
        })
    }

    /// Lets `fill` write the keys of the buckets with these `names`. Returns `false` if data is left out.
    pub(crate) fn write(
        &self,
        names: &str,
        began: Instant,
        is_json: bool,
        fill: &mut dyn FnMut(&mut Sink<'_>, &Progress) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        let mut write = |file: &File| {
            let mut sink = Sink::new(file, self.format())?;
            let progress = Progress::new(is_json || file.is_terminal());
            if let Err(error) = fill(&mut sink, &progress) {
                sink.abandon();
                return Err(error);
            }
            if sink.has_expiring_fields && self.format() == Format::Rdb {
                progress.0.suspend(|| {
                    note!("slipring: some fields of hashes expire, so only Redis 7.4 and later load this file; for Valkey, export with --format valkey")
                });
            }
            sink.finish()
        };
        let report = if self.file == Path::new("-") {
            match write(&io::stdout().as_fd().try_clone_to_owned()?.into()) {
                Err(error) if error.downcast_ref().is_some_and(is_closed_pipe) => return Ok(true),
                written => written.context("the export is incomplete")?,
            }
        } else {
            let failure = || format!("cannot export to {}", self.file.display());
            let destination = Destination::open(&self.file).with_context(failure)?;
            let report = write(&destination.file).with_context(failure)?;
            let is_written = destination.finish(self.accepts(&report)).with_context(failure)?;
            if is_written || is_json {
                self.show(&report, names, began.elapsed(), is_json)?;
            }
            if !is_written {
                note!("slipring: {} keeps the earlier export", self.file.display());
            }
            report
        };
        if !report.unfit.is_empty() {
            note!("slipring: left out:{}", report.unfit_lines());
        }
        if !self.accepts(&report) {
            note!("slipring: THE EXPORT IS INCOMPLETE; --skip-unfit accepts that");
        }
        Ok(self.accepts(&report))
    }

    pub(crate) fn has_format(&self) -> bool {
        self.format.is_some()
    }

    fn format(&self) -> Format {
        let is_rdb = self.file.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("rdb"));
        self.format.unwrap_or(if is_rdb { Format::Rdb } else { Format::Json })
    }

    fn accepts(&self, report: &Report) -> bool {
        self.skip_unfit || report.unfit.is_empty()
    }

    fn show(&self, report: &Report, names: &str, time: Duration, is_json: bool) -> anyhow::Result<()> {
        let seconds = time.as_secs_f64();
        let mut skipped: Vec<&str> = StateKind::ALL.iter().copied().filter_map(skipped_part).collect();
        skipped.dedup();
        if is_json {
            let result = json!({
                "ok": self.accepts(report),
                "keys": report.keys,
                "libraries": report.libraries,
                "unfit": report.json().get("unfit"),
                "skipped": skipped,
                "seconds": seconds,
            });
            say!("{result}");
        } else {
            say!("exported {} of {} to {} in {seconds:.1} s", report.summary(), names, self.file.display());
            say!("not part of an export: {}; see `slipring backup`", skipped.join(", "));
        }
        Ok(())
    }
}

/// The part of a kind of state that no export contains.
fn skipped_part(kind: StateKind) -> Option<&'static str> {
    use StateKind::*;
    match kind {
        Keys | CachedKeys | Functions | Queues => None,
        // A held lock is a string, but the next token is a revision of its bucket.
        Locks => Some("revisions and fencing tokens"),
        RateLimits | UniqueNames | AuditLogs | Blobs | BlobSettings | OpenUploads | ServiceRecords => {
            Some("other buckets")
        }
        BucketPolicies | Users => Some(kind.name()),
        KeyEvents | BackupSchedule | JoinTokens | S3Secrets | Federation | Members | History
        | ConflictJournal | ScriptCache => Some("the cluster's own state"),
    }
}

fn is_closed_pipe(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::BrokenPipe
}
