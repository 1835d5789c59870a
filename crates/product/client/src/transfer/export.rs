//! `slipring export`: writes buckets into JSON lines or an RDB file, while clients go on.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::output::{note, say};
use anyhow::Context;
use serde_json::json;
use slipring_formats::rdb::Record;
use slipring_model::{Position, StateKind};

use crate::transfer::buckets::{Buckets, Databases};
use crate::transfer::cluster::{Cluster, Forbidden};
use crate::transfer::destination::Destination;
use crate::transfer::fetch::{Fetcher, Scan};
use crate::transfer::progress::Progress;
use crate::transfer::records::BucketExport;
use crate::transfer::report::{MISSING_SIBLINGS, Report};
use crate::transfer::server::Server;
use crate::transfer::sink::{Format, Sink};

/// The options of an export.
#[derive(clap::Args)]
pub struct Export {
    /// The file to write, or - for the output. If it exists, it must be an earlier export.
    #[arg(value_name = "FILE", default_value = "-")]
    file: PathBuf,
    /// Only this bucket, which becomes database 0, or DATABASE=NAME for another database. May be repeated.
    #[arg(long, value_name = "NAME")]
    bucket: Vec<String>,
    /// Export these databases under their own numbers: a list such as 0,1,2, or all, which is the default.
    #[arg(long, value_name = "NUMBERS", conflicts_with = "bucket")]
    databases: Option<Databases>,
    /// The format. By default, rdb if the name of the file ends in .rdb, and otherwise json.
    #[arg(long)]
    format: Option<Format>,
    /// The Redis address of a node. May be repeated. By default, the node at --node tells the addresses of all nodes.
    #[arg(long, value_name = "ADDR")]
    redis: Vec<String>,
    /// Only the keys of a global bucket with writes of this cluster that other clusters may lack, as after its removal from the
    /// federation. A deleted key appears as an empty string that expired in 2001.
    #[arg(long)]
    unsent: bool,
    /// Succeed although some data is left out, such as queues and siblings in an RDB file.
    #[arg(long)]
    skip_unfit: bool,
    /// Export only what SCAN and GET show. This needs fewer replicas, but skips older siblings and the keys that one replica lacks.
    #[arg(long)]
    scan: bool,
}

impl Export {
    /// Writes the buckets to the file. `limit` is the timeout of each reply. Returns `false` if data is left out.
    pub fn run(&self, client: &dyn Cluster, limit: Duration, is_json: bool) -> anyhow::Result<bool> {
        let began = Instant::now();
        let buckets = self.buckets(client)?;
        let mut fetcher = Fetcher::new(Server::cluster(client, &self.redis, limit)?)?;
        let mut write = |file: &File| {
            let mut sink = Sink::new(file, self.format())?;
            let progress = Progress::new(is_json || file.is_terminal());
            if let Err(error) = self.export(client, &mut fetcher, &buckets, &mut sink, &progress) {
                sink.abandon();
                return Err(error);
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
                self.show(&report, &buckets, began.elapsed(), is_json)?;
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

    fn buckets(&self, client: &dyn Cluster) -> anyhow::Result<Buckets> {
        let options = match &self.databases {
            Some(databases) => databases.as_options(client)?,
            None if !self.bucket.is_empty() => self.bucket.clone(),
            None if self.unsent => vec!["default".to_owned()],
            None => Databases::All.as_options(client)?,
        };
        Buckets::find(client, &options, None)
    }

    fn format(&self) -> Format {
        let is_rdb = self.file.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("rdb"));
        self.format.unwrap_or(if is_rdb { Format::Rdb } else { Format::Json })
    }

    fn accepts(&self, report: &Report) -> bool {
        self.skip_unfit || report.unfit.is_empty()
    }

    fn export(
        &self,
        client: &dyn Cluster,
        fetcher: &mut Fetcher,
        buckets: &Buckets,
        sink: &mut Sink,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        let mut nodes = client.nodes(fetcher.server.limit);
        let counts = buckets.all().map(|(_, bucket)| fetcher.server.key_count(bucket.number));
        progress.keys("exporting", counts.sum::<anyhow::Result<u64>>()?);
        let strong = buckets.all().filter(|(_, bucket)| bucket.shards.is_some());
        for code in fetcher.libraries(strong.map(|(_, bucket)| bucket.number))? {
            sink.record(Record::Library(code))?;
        }
        for (database, bucket) in buckets.all() {
            let mut export = BucketExport { nodes: &mut *nodes, fetcher, sink, progress, bucket, database };
            let needs_all_keys = !self.unsent && !buckets.caches.contains(&bucket.number);
            let needs_records = !self.scan && (needs_all_keys || bucket.has_siblings);
            let first = match needs_records.then(|| export.window(Position(0))).transpose() {
                Err(error) if error.is::<Forbidden>() => {
                    let cause = error.root_cause();
                    progress.0.suspend(|| note!("slipring: the export uses SCAN, because {cause}"));
                    if bucket.has_siblings {
                        // Any key may have siblings, also one that is not counted.
                        let count = export.fetcher.server.key_count(bucket.number)?.max(1);
                        export.sink.report.reject_unnamed(MISSING_SIBLINGS, count);
                    }
                    None
                }
                first => first?,
            };
            match first {
                first if self.unsent => export.unsent(client, first)?,
                Some(first) => export.all(first)?,
                None if needs_records && bucket.shards.is_none() => export.scanned(Scan::of_quorum())?,
                None => export.scanned(Scan::new())?,
            }
        }
        if sink.has_expiring_fields && self.format() == Format::Rdb {
            progress.0.suspend(|| {
                note!("slipring: some fields of hashes expire, so only Redis 7.4 and later load this file; for Valkey, export with --format valkey")
            });
        }
        Ok(())
    }

    fn show(&self, report: &Report, buckets: &Buckets, time: Duration, is_json: bool) -> anyhow::Result<()> {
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
            say!(
                "exported {} of {} to {} in {seconds:.1} s",
                report.summary(),
                buckets.names(),
                self.file.display()
            );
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
