//! `slipring export`: writes buckets into JSON lines, an RDB file or a running Redis, while clients go on.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use slipring_formats::rdb::Record;
use slipring_input::address::{self, REDIS_PORT, Url};
use slipring_interchange::{Bucket, Misfit};
use slipring_model::{ErrorKind, Position};
use slipring_snapshot::{Marks, Snapshot};

use crate::grammar::FILE;
use crate::output::note;
use crate::transfer::buckets::{Buckets, Databases};
use crate::transfer::cluster::{Cluster, Forbidden};
use crate::transfer::fetch::{Fetcher, Scan};
use crate::transfer::progress::Progress;
use crate::transfer::records::{BucketExport, export_view};
use crate::transfer::report::MISSING_SIBLINGS;
use crate::transfer::server::Server;
use crate::transfer::sink::Sink;
use crate::transfer::snapshots::{ATTEMPTS, StrongBuckets, is_outdated};
use crate::transfer::to_file::ToFile;
use crate::transfer::to_server::ToServer;
use crate::transfer::url::{self, login_of, tls_of};

/// The options of an export.
#[derive(clap::Args)]
#[command(mut_arg("file", |file| file.value_name("TARGET").help(
    "The file to write, or - for the output. If it exists, it must be an earlier export. Or a running Redis or Valkey, as \
     redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], with rediss:// for TLS. That database gets the bucket of --bucket, or \
     else the bucket default"
)))]
pub struct Export {
    #[command(flatten)]
    output: ToFile,
    /// Only this bucket, which becomes database 0, or DATABASE=NAME for another database. May be repeated.
    #[arg(long, value_name = "NAME")]
    bucket: Vec<String>,
    /// Export these databases under their own numbers: a list such as 0,1,2, or all, which is the default.
    #[arg(long, value_name = "NUMBERS", conflicts_with = "bucket")]
    databases: Option<Databases>,
    /// Send each change to the running server until Ctrl-C. After a kill, the same command resumes.
    #[arg(long)]
    follow: bool,
    /// Empty the chosen databases of the running server first.
    #[arg(long)]
    replace: bool,
    /// A file with the password of the running server.
    #[arg(long, value_name = "FILE", value_parser = FILE)]
    target_password_file: Option<PathBuf>,
    /// A file with the authorities for rediss:// (PEM). By default, those that the system trusts.
    #[arg(long, value_name = "FILE", value_parser = FILE)]
    target_ca: Option<PathBuf>,
    /// The Redis address of a node. May be repeated. By default, the node at --node tells the addresses of all nodes.
    #[arg(long, value_name = "ADDR")]
    redis: Vec<String>,
    /// Only the keys of a global bucket with writes of this cluster that other clusters may lack, as after its removal from the
    /// federation. A deleted key appears as an empty string that expired in 2001.
    #[arg(long)]
    unsent: bool,
    /// Export only what SCAN and GET show, key by key. This needs fewer replicas and no temporary file, but it has no single moment,
    /// and skips older siblings and the keys that one replica lacks.
    #[arg(long)]
    scan: bool,
}

impl Export {
    /// Writes the buckets to the target. `limit` is the timeout of each reply. Returns `false` if data is left out, or differs.
    pub fn run(&self, client: &dyn Cluster, limit: Duration, is_json: bool) -> anyhow::Result<bool> {
        if let Some(url) = self.url()? {
            return self.to_server(&url, client, limit, is_json);
        }
        let began = Instant::now();
        let names = self.buckets(client, None)?.names();
        let mut fetcher = Fetcher::new(Server::cluster(client, &self.redis, limit)?)?;
        self.output.write(&names, began, is_json, &mut |sink, progress| {
            self.export(client, &mut fetcher, sink, progress)
        })
    }

    fn url(&self) -> anyhow::Result<Option<Url<'_>>> {
        let target = &self.output.file;
        let Some(text) = target.to_str().filter(|text| text.contains("://")) else {
            let has_login = self.target_ca.is_some() || self.target_password_file.is_some();
            ensure!(
                !(self.follow || self.replace || has_login),
                "--follow, --replace and --target-* need a target that begins with redis:// or rediss://"
            );
            ensure!(
                !(url::has_login(target) || url::has_port(target)) || target.exists(),
                "the address of a server must begin with redis:// or rediss://; for a file with such a name, begin with ./"
            );
            return Ok(None);
        };
        ensure!(
            !(self.scan || self.unsent || self.output.has_format()),
            "--format, --scan and --unsent need a file as the target"
        );
        address::url(text).map(Some).map_err(|problem| anyhow!("the target {problem}"))
    }

    fn to_server(
        &self,
        url: &Url<'_>,
        client: &dyn Cluster,
        limit: Duration,
        is_json: bool,
    ) -> anyhow::Result<bool> {
        let database = url.path.strip_prefix('/').map(str::parse).transpose();
        let database = database.ok().context("the path of the target must be the number of a database; a password with a slash needs --target-password-file")?;
        ensure!(
            database.is_none() || self.databases.is_none(),
            "the target names a database; remove that, or --databases"
        );
        let tls = tls_of(url, self.target_ca.as_deref(), "target")?;
        let login = login_of(url, self.target_password_file.as_deref())?;
        let export = ToServer {
            client,
            find_buckets: &|| self.buckets(client, database),
            source: Server::cluster(client, &self.redis, limit)?,
            target: Server::source(url.address.with_port(REDIS_PORT), tls, login, limit),
            follows: self.follow,
            replaces: self.replace,
            skips_unfit: self.output.skip_unfit,
            is_json,
        };
        export.run()
    }

    /// `selected` is the only database of the target.
    fn buckets(&self, client: &dyn Cluster, selected: Option<u32>) -> anyhow::Result<Buckets> {
        let options = match &self.databases {
            Some(databases) => databases.as_options(client)?,
            None if !self.bucket.is_empty() => self.bucket.clone(),
            None if self.unsent || selected.is_some() => vec!["default".to_owned()],
            None => Databases::All.as_options(client)?,
        };
        Buckets::find(client, &options, selected)
    }

    fn export(
        &self,
        client: &dyn Cluster,
        fetcher: &mut Fetcher,
        sink: &mut Sink,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        let (buckets, snapshot) = self.take_snapshot(client, progress)?;
        let counts = buckets.all().map(|(_, bucket)| fetcher.server.key_count(bucket.number));
        progress.keys("exporting", counts.sum::<anyhow::Result<u64>>()?);
        let strong: Vec<u32> =
            buckets.all().filter_map(|(_, bucket)| bucket.shards.and(Some(bucket.number))).collect();
        for code in fetcher.libraries(strong.iter().copied())? {
            sink.record(Record::Library(code))?;
        }
        // Without a snapshot, the file has one moment only if nobody writes meanwhile.
        let needs_silence = snapshot.is_none() && !strong.is_empty() && !self.scan && !self.unsent;
        let revisions = || {
            let marks = StrongBuckets { client, buckets: &buckets }.feed(&Marks::new()).ok()?.marks();
            Some(marks.into_values().flatten().map(|mark| mark.revision).collect::<Vec<_>>())
        };
        let before = needs_silence.then(revisions);
        for (database, bucket) in buckets.all() {
            match &snapshot {
                Some((snapshot, taken_ms)) if bucket.shards.is_some() => {
                    export_view(snapshot.view(), (database, bucket), *taken_ms, sink, progress)?;
                }
                _ => {
                    let is_cache = buckets.caches.contains(&bucket.number);
                    self.export_key_by_key(client, fetcher, (database, bucket), is_cache, sink, progress)?;
                }
            }
        }
        if before.is_some_and(|before| before.is_none() || before != revisions()) {
            sink.report.reject_unnamed(Misfit::NoMoment, strong.len() as u64);
        }
        Ok(())
    }

    /// The buckets. Also a snapshot of the strong ones with its Unix millisecond, if the options and the user's rights allow one.
    fn take_snapshot(
        &self,
        client: &dyn Cluster,
        progress: &Progress,
    ) -> anyhow::Result<(Buckets, Option<(Snapshot, u64)>)> {
        let take = || {
            let buckets = self.buckets(client, None)?;
            if self.scan || self.unsent {
                return Ok((buckets, None));
            }
            let taken = match (StrongBuckets { client, buckets: &buckets }).snapshot(&Marks::new(), progress)
            {
                // By the clock of this machine, keys could seem expired although they are not.
                Ok((snapshot, feed, _)) => {
                    let times = feed.marks().into_values().flatten().map(|mark| mark.time_ms);
                    Some((snapshot, times.max().unwrap_or(0)))
                }
                Err(error) if error.kind == ErrorKind::Forbidden => None,
                Err(error) => return Err(error.into()),
            };
            anyhow::Ok((buckets, taken))
        };
        for _ in 1..ATTEMPTS {
            match take() {
                Err(error) if is_outdated(&error) => {
                    progress.0.suspend(|| note!("slipring: {error}; the snapshot begins again"));
                    std::thread::sleep(Duration::from_secs(1));
                }
                taken => return taken,
            }
        }
        take()
    }

    fn export_key_by_key(
        &self,
        client: &dyn Cluster,
        fetcher: &mut Fetcher,
        (database, bucket): (u32, &Bucket),
        is_cache: bool,
        sink: &mut Sink,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        let read = &mut |from| client.read(bucket, from);
        let mut export = BucketExport { read, sink, progress, bucket, database };
        let needs_all_keys = !self.unsent && !is_cache;
        let needs_records = !self.scan && (needs_all_keys || bucket.has_siblings);
        let first = match needs_records.then(|| export.window(Position(0))).transpose() {
            Err(error) if error.is::<Forbidden>() => {
                let cause = error.root_cause();
                progress.0.suspend(|| note!("slipring: the export uses SCAN, because {cause}"));
                if bucket.has_siblings {
                    // Any key may have siblings, also one that is not counted.
                    let count = fetcher.server.key_count(bucket.number)?.max(1);
                    export.sink.report.reject_unnamed(MISSING_SIBLINGS, count);
                }
                None
            }
            first => first?,
        };
        match first {
            first if self.unsent => export.unsent(fetcher, client, first),
            Some(first) => export.all(fetcher, first),
            None if needs_records && bucket.shards.is_none() => export.scanned(fetcher, Scan::of_quorum()),
            None => export.scanned(fetcher, Scan::new()),
        }
    }
}
