//! `slipring import`: checks the whole source first, and writes only if it is undamaged and fits.

use std::collections::BTreeSet;
use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::credentials::read_secret;
use crate::grammar::FILE;
use crate::output::{note, say};
use anyhow::{Context, anyhow, bail, ensure};
use serde_json::json;
use slipring_formats::rdb::{Cause, Damage};
use slipring_input::address::{self, REDIS_PORT, Url};
use slipring_interchange::command;

use crate::transfer::buckets::{Buckets, Databases};
use crate::transfer::cluster::Cluster;
use crate::transfer::compare::Mirror;
use crate::transfer::fetch::Fetcher;
use crate::transfer::file::Files;
use crate::transfer::follow::{Choices, Follower};
use crate::transfer::interrupts::{Interrupts, Phase};
use crate::transfer::left_behind;
use crate::transfer::loader::{Loader, end_postponement};
use crate::transfer::pipeline::Pipeline;
use crate::transfer::progress::Progress;
use crate::transfer::report::{Report, Sample, counted};
use crate::transfer::server::{Lost, Server};
use crate::transfer::url::{self, login_of, tls_of};

/// Fewer keys would not repay the logins of further connections.
const PARALLEL_KEYS_MIN: u64 = 5000;
const SENTINEL_PORT: u16 = 26379;

/// The options of an import.
#[derive(clap::Args)]
pub struct Import {
    /// An RDB file, an append-only file or its folder, a file of JSON lines, or - for the input. Or a running server, as
    /// redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], with rediss:// for TLS. A node of a Redis Cluster stands for all of it.
    #[arg(value_name = "SOURCE")]
    source: PathBuf,
    /// The bucket for database 0, or DATABASE=NAME for another database. May be repeated. By default, each database of the source
    /// keeps its number.
    #[arg(long, value_name = "NAME")]
    bucket: Vec<String>,
    /// Import these databases into those with the same numbers: all, or a list such as 0,1,2.
    #[arg(long, value_name = "NUMBERS", conflicts_with = "bucket")]
    databases: Option<Databases>,
    /// Report the data that would not fit, and write nothing. The exit code is 1 if the import would fail.
    #[arg(long)]
    check: bool,
    /// Leave out the data that does not fit, instead of importing nothing.
    #[arg(long)]
    skip_unfit: bool,
    /// Delete all keys of the buckets first.
    #[arg(long)]
    replace: bool,
    /// Keep the keys of the buckets, except those that the file has too. Only for RDB files and JSON lines.
    #[arg(long, conflicts_with = "replace")]
    merge: bool,
    /// Copy a running server once and compare it, instead of following it until Ctrl-C.
    #[arg(long)]
    once: bool,
    /// Read a running server with SCAN, even if it allows PSYNC.
    #[arg(long)]
    scan: bool,
    /// Accept a running server that may lack acknowledged writes: a replica that is cut off from its primary or stays behind it, or
    /// a server that fails over during the import.
    #[arg(long)]
    accept_stale: bool,
    /// A file with the password of a running server.
    #[arg(long, value_name = "FILE", value_parser = FILE)]
    source_password_file: Option<PathBuf>,
    /// A file with the authorities for rediss:// (PEM). By default, those that the system trusts.
    #[arg(long, value_name = "FILE", value_parser = FILE)]
    source_ca: Option<PathBuf>,
    /// Take the source for a Sentinel, and follow the master with this name through failovers. The login in the URL is that of
    /// the master.
    #[arg(long, value_name = "NAME")]
    sentinel_master: Option<String>,
    /// A file with the password of the Sentinels, if it differs from that of the master.
    #[arg(long, value_name = "FILE", value_parser = FILE, requires = "sentinel_master")]
    sentinel_password_file: Option<PathBuf>,
    /// The user for that password.
    #[arg(long, value_name = "NAME", requires = "sentinel_password_file")]
    sentinel_user: Option<String>,
    /// The Redis address of a node. May be repeated. By default, the node at --node tells the addresses of all nodes.
    #[arg(long, value_name = "ADDR")]
    redis: Vec<String>,
}

/// One run of the command.
struct Run<'r> {
    options: &'r Import,
    client: &'r dyn Cluster,
    cluster: Server,
    buckets: &'r Buckets,
    progress: &'r Progress,
    interrupts: &'r Interrupts,
}

enum Source {
    /// With the result of their check, if that is known for the final buckets.
    Files(Files, Option<Report>),
    Server(Box<Server>),
}

/// The result of a run.
struct Outcome {
    /// The contents of the source.
    report: Report,
    /// The result of a comparison with a running source.
    differences: Option<Sample>,
    /// The reasons why that source may lack acknowledged writes.
    doubts: Vec<String>,
    /// The state of that source which is not copied.
    left_behind: Option<Vec<String>>,
}

impl From<Report> for Outcome {
    fn from(report: Report) -> Self {
        Self { report, differences: None, doubts: Vec::new(), left_behind: None }
    }
}

impl Import {
    /// Returns `false` if data does not fit or differs, or if the source may be stale.
    pub fn run(&self, client: &dyn Cluster, limit: Duration, is_json: bool) -> anyhow::Result<bool> {
        let (began, url) = (Instant::now(), self.url()?);
        let database = url.as_ref().and_then(|url| url.path.strip_prefix('/')).map(str::parse).transpose();
        let database = database.ok().context("the path of the source must be the number of a database")?;
        ensure!(
            database.is_none() || self.databases.is_none(),
            "the source names a database; remove that, or --databases"
        );
        let buckets = match &self.databases {
            Some(databases) => self.numbered_buckets(client, databases, limit)?,
            None if !self.bucket.is_empty() => Buckets::find(client, &self.bucket, database)?,
            None if database.is_some() => Buckets::find(client, &["default".to_owned()], database)?,
            None => self.numbered_buckets(client, &Databases::These([0].into()), limit)?,
        };
        let takes_all = self.databases.is_none() && self.bucket.is_empty() && database.is_none();
        let cluster = Server::cluster(client, &self.redis, limit)?;
        let interrupts = Interrupts::listen(Phase::consequence)?;
        let progress = Progress::new(is_json);
        let transfer = || {
            let mut buckets = buckets;
            let mut source = match &url {
                Some(url) => Source::Server(Box::new(self.source(url, limit)?)),
                None => Source::Files(Files::open(&self.source)?, None),
            };
            if takes_all {
                let others = source.other_databases(&buckets, &progress)?;
                if !others.is_empty() {
                    buckets = self.numbered_buckets(client, &Databases::of_source(client, others)?, limit)?;
                }
            }
            for warning in &buckets.warnings {
                progress.0.suspend(|| note!("slipring: {warning}"));
            }
            let mut run = Run {
                options: self,
                client,
                cluster,
                buckets: &buckets,
                progress: &progress,
                interrupts: &interrupts,
            };
            let outcome = match source {
                Source::Server(server) => run.of_server(*server, is_json)?,
                Source::Files(files, report) => run.of_files(&files, report)?,
            };
            anyhow::Ok((outcome, buckets))
        };
        let done = transfer();
        progress.0.finish_and_clear();
        let (outcome, buckets) =
            done.map_err(|error| anyhow!("{error:#}; {}", interrupts.phase().consequence()))?;
        self.show(&outcome, (&buckets, interrupts.phase() != Phase::Checking), began.elapsed(), is_json)
    }

    /// The buckets with these numbers. A check creates none.
    fn numbered_buckets(
        &self,
        client: &dyn Cluster,
        databases: &Databases,
        limit: Duration,
    ) -> anyhow::Result<Buckets> {
        if !self.check {
            databases.open(client, &mut Server::cluster(client, &self.redis, limit)?)?;
        }
        let mut buckets = Buckets::find(client, &databases.as_options(client)?, None)?;
        if self.check {
            buckets.plan(client, databases)?;
        }
        Ok(buckets)
    }

    fn url(&self) -> anyhow::Result<Option<Url<'_>>> {
        let is_socket = self.source.metadata().is_ok_and(|metadata| metadata.file_type().is_socket());
        ensure!(
            !is_socket && !self.source.to_string_lossy().starts_with("unix:/"),
            "the source cannot be a Unix socket; give Redis a port, and use redis://HOST:PORT, or import its RDB file"
        );
        let Some(text) = self.source.to_str().filter(|text| text.contains("://")) else {
            // The error for a missing file would repeat the password.
            ensure!(
                !url::has_login(&self.source) || self.source.exists(),
                "the source is no file; the address of a server must begin with redis:// or rediss://"
            );
            let has_login = self.source_ca.is_some() || self.source_password_file.is_some();
            let is_for_server = self.once || self.scan || self.accept_stale || has_login;
            ensure!(
                !is_for_server,
                "--accept-stale, --once, --scan and --source-* need a source that begins with redis:// or rediss://"
            );
            ensure!(
                self.sentinel_master.is_none(),
                "--sentinel-master needs the address of a Sentinel as the source, such as redis://HOST:26379"
            );
            return Ok(None);
        };
        ensure!(
            !self.merge,
            "--merge needs a file, because an import from a server deletes the keys that the server lacks"
        );
        address::url(text).map(Some).map_err(|problem| anyhow!("the source {problem}"))
    }

    fn source(&self, url: &Url<'_>, limit: Duration) -> anyhow::Result<Server> {
        let tls = tls_of(url, self.source_ca.as_deref(), "source")?;
        let login = login_of(url, self.source_password_file.as_deref())?;
        let Some(master_name) = &self.sentinel_master else {
            return Ok(Server::source(url.address.with_port(REDIS_PORT), tls, login, limit));
        };
        let password = self.sentinel_password_file.as_deref().map(read_secret).transpose()?;
        let own_login = password.map(|password| match &self.sentinel_user {
            Some(user) => command([&"AUTH", user, &password]),
            None => command([&"AUTH", &password]),
        });
        let address = url.address.with_port(SENTINEL_PORT);
        let mut source = Server::source(address.clone(), tls, login, limit);
        source
            .follow_sentinel(master_name, own_login)
            .with_context(|| format!("cannot use the Sentinel {address}"))?;
        Ok(source)
    }

    fn accepts(&self, report: &Report) -> bool {
        self.skip_unfit || report.unfit.is_empty()
    }

    fn show(
        &self,
        outcome: &Outcome,
        (buckets, has_written): (&Buckets, bool),
        time: Duration,
        is_json: bool,
    ) -> anyhow::Result<bool> {
        let Outcome { report, differences, doubts, left_behind } = outcome;
        let is_equal = differences.as_ref().is_none_or(|sample| sample.count == 0);
        let is_ok = self.accepts(report) && is_equal && (self.accept_stale || doubts.is_empty());
        if is_json {
            let mut fields = report.json();
            let more = [
                ("ok", json!(is_ok)),
                ("written", json!(has_written)),
                ("seconds", json!(time.as_secs_f64())),
            ];
            let compared = differences.as_ref().map(|sample| ("differences", json!(sample)));
            fields.extend(more.into_iter().chain(compared).map(|(name, value)| (name.to_owned(), value)));
            if differences.is_some() {
                fields.insert("stale".to_owned(), json!(doubts));
            }
            if let Some(left_behind) = left_behind {
                fields.insert("left_behind".to_owned(), json!(left_behind));
            }
            say!("{}", json!(fields));
            return Ok(is_ok);
        }
        match has_written {
            true => {
                say!("imported {} into {} in {:.1} s", report.summary(), buckets.names(), time.as_secs_f64())
            }
            false => say!("{} would fit into {}", report.summary(), buckets.names()),
        }
        if !report.unfit.is_empty() {
            say!("{}:{}", if has_written { "left out" } else { "would not fit" }, report.unfit_lines());
        }
        match differences {
            Some(sample) if sample.count == 0 => say!("the comparison found no difference"),
            Some(sample) => say!("KEYS DIFFER: {}; did a client still write to either side?", sample.text()),
            None if !is_ok && !has_written => {
                say!("nothing was imported; --skip-unfit imports the data that fits")
            }
            None => {}
        }
        if !doubts.is_empty() {
            let advice = match self.accept_stale {
                true => "",
                false => {
                    "; import from the current primary with --replace, or accept that with --accept-stale"
                }
            };
            say!("THE COPY MAY LACK ACKNOWLEDGED WRITES: {}{advice}", doubts.join("; "));
        }
        Ok(is_ok)
    }
}

impl Source {
    /// The databases that have data, but none of these buckets.
    fn other_databases(&mut self, buckets: &Buckets, progress: &Progress) -> anyhow::Result<BTreeSet<u32>> {
        let mut numbers = BTreeSet::new();
        match self {
            Self::Files(files, checked) => {
                let report = check_files(files, buckets, progress)?;
                numbers.clone_from(&report.other_databases);
                *checked = numbers.is_empty().then_some(report);
            }
            Self::Server(server) => {
                let address = server.address().to_owned();
                let counts =
                    server.key_counts().with_context(|| format!("cannot use the source {address}"))?;
                numbers.extend(counts.into_keys().filter(|number| buckets.of(*number).is_err()));
            }
        }
        Ok(numbers)
    }
}

fn check_files(files: &Files, buckets: &Buckets, progress: &Progress) -> anyhow::Result<Report> {
    let mut check = Loader::new(buckets, None);
    files.read((progress, "checking"), &mut |item| check.take(item)).map_err(advise_on_format)?;
    check.finish()
}

/// A running server is a way around a format that this release lacks, because the import can scan it.
fn advise_on_format(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref::<Damage>().map(|damage| &damage.cause) {
        Some(Cause::Header(_) | Cause::Type(_) | Cause::TooLarge) => {
            anyhow!("{error:#}; if a server can load the file, import from that server")
        }
        _ => error,
    }
}

impl Run<'_> {
    fn of_files(&mut self, files: &Files, checked: Option<Report>) -> anyhow::Result<Outcome> {
        let report = match checked {
            Some(report) => report,
            None => check_files(files, self.buckets, self.progress)?,
        };
        let has_commands = report.commands > 0;
        ensure!(
            !has_commands || !self.options.merge,
            "--merge would mix the commands of an append-only file with other keys"
        );
        if !self.begin(&report)? {
            return Ok(report.into());
        }
        let mut pipeline = if has_commands || report.keys < PARALLEL_KEYS_MIN {
            Pipeline::new(self.cluster.another())
        } else {
            Pipeline::parallel(&self.cluster)
        };
        let mut loader = Loader::new(self.buckets, Some(&mut pipeline));
        loader.nodes = Some(self.client);
        loader.postpones = has_commands;
        files.read((self.progress, "importing"), &mut |item| loader.take(item))?;
        let report = loader.finish()?;
        if has_commands {
            let mut fetcher = Fetcher::new(self.cluster.another())?;
            for (_, bucket) in self.buckets.all() {
                end_postponement(&mut fetcher, &mut pipeline, bucket.number, self.progress)?;
            }
        }
        Ok(report.into())
    }

    fn of_server(&mut self, mut source: Server, is_json: bool) -> anyhow::Result<Outcome> {
        self.examine(&mut source).with_context(|| format!("cannot use the source {}", source.address()))?;
        if !self.options.check {
            // The snapshot is work for the source.
            self.check_buckets()?;
        }
        let left_behind = left_behind::find(&mut source, &mut self.cluster)?;
        // The operator must hear of it before the clients switch over.
        for text in left_behind.iter().filter(|_| !is_json) {
            self.progress.0.suspend(|| note!("slipring: the import leaves behind {text}"));
        }
        let left_behind = Some(left_behind);
        let mut source = Fetcher::new(source)?;
        let libraries = source.libraries(self.buckets.all().map(|(database, _)| database))?;
        let mirror = Mirror {
            source,
            target: Fetcher::new(self.cluster.another())?,
            pipeline: Pipeline::new(self.cluster.another()),
            buckets: self.buckets,
            progress: self.progress,
            libraries,
        };
        let choices =
            Choices { uses_scan: self.options.scan, accepts_stale: self.options.accept_stale, is_json };
        let mut follower = Follower::connect(mirror, self.interrupts, choices)?;
        let report = follower.check()?;
        if !self.begin(&report)? {
            return Ok(Outcome { left_behind, ..report.into() });
        }
        let found = follower.run(self.options.once)?;
        Ok(Outcome {
            report: found.report,
            differences: Some(found.differences),
            doubts: follower.doubts(),
            left_behind,
        })
    }

    /// Finds the masters of a Redis Cluster. Refuses a source that is the bucket itself.
    fn examine(&mut self, source: &mut Server) -> anyhow::Result<()> {
        if let Err(error) = source.key_count(0) {
            if !error.is::<Lost>()
                && let Some(advice) = source.advice_after_rejection()
            {
                return Err(error.context(advice));
            }
            return Err(error);
        }
        let run_id = |info: Vec<(String, String)>| info.into_iter().find(|(name, _)| name == "run_id");
        let is_cluster =
            source.info("cluster")?.iter().any(|(name, value)| name == "cluster_enabled" && value == "1");
        if is_cluster {
            ensure!(
                !source.is_node()?,
                "it is a port for Redis Cluster clients; use the node's plain Redis port"
            );
            source.find_masters()?;
            for master in source.shards() {
                master
                    .key_count(0)
                    .with_context(|| format!("cannot reach its master {}", master.address()))?;
            }
            return Ok(());
        }
        let Some(own) = run_id(source.info("server")?) else { return Ok(()) };
        if self.buckets.all().any(|(database, bucket)| database == bucket.number) {
            for mut node in self.cluster.each_node() {
                let is_same = node.info("server").is_ok_and(|info| run_id(info).as_ref() == Some(&own));
                ensure!(!is_same, "it is a node of this cluster, and the bucket would be its own source");
            }
        }
        Ok(())
    }

    /// Prepares the buckets after the check. Returns whether the import goes on.
    fn begin(&mut self, report: &Report) -> anyhow::Result<bool> {
        if !self.options.accepts(report) {
            return Ok(false);
        }
        self.check_buckets()?;
        if self.options.check {
            return Ok(false);
        }
        self.interrupts.enter(Phase::Writing);
        for (_, bucket) in self.buckets.all().filter(|_| self.options.replace) {
            self.progress.waiting("deleting the old keys");
            if self.flush_refusal(bucket.number)?.is_none() {
                self.cluster.ask(bucket.number, command([&"FLUSHDB"]))?;
            }
        }
        Ok(true)
    }

    /// The error if the user may not clear a bucket.
    fn flush_refusal(&mut self, bucket: u32) -> anyhow::Result<Option<String>> {
        // A node checks the permission first, and then rejects the unknown option without any effect.
        let reply = self.cluster.try_ask(bucket, command([&"FLUSHDB", &"DRYRUN"]))?;
        Ok(reply.is_error("NOPERM").then(|| reply.text()))
    }

    /// Fails if a bucket has keys that the import may neither keep nor delete.
    fn check_buckets(&mut self) -> anyhow::Result<()> {
        for (_, bucket) in self.buckets.all().filter(|_| !self.options.merge) {
            if self.buckets.planned.contains(&bucket.number) {
                continue;
            }
            let refusal = if self.options.replace { self.flush_refusal(bucket.number)? } else { None };
            if self.options.replace && refusal.is_none() {
                continue;
            }
            let (name, count) = (&bucket.name, self.cluster.key_count(bucket.number)?);
            let keys = counted(count, "key", "keys");
            if let Some(refusal) = refusal.filter(|_| count > 0) {
                bail!(
                    "bucket \"{name}\" has {keys}, and this user may not delete them with FLUSHDB ({refusal}); import as a user with \
                     +flushdb, or into an empty bucket. A line rename-command in a redis.conf also disables the command"
                );
            }
            ensure!(
                count == 0,
                "bucket \"{name}\" has {keys}; --replace deletes them, and --merge adds a file to them"
            );
        }
        Ok(())
    }
}
