//! Reads the files of a running node again: all at SIGHUP, and those for TLS also when they change.
//!
//! Half of a certificate is invalid, but half of a configuration or of a key file may be valid. So those wait for the signal.
//!
//! Invariant: a broken file changes nothing. The log and a metric report it until it is good again.

use std::collections::BTreeMap;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::ensure;
use clap::ArgMatches;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use slipring_node::Node;
use slipring_security::TlsRefusal;
use slipring_tasks::block_in_place;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinHandle;

use crate::certificate::{Certificate, CertificateMetrics};
use crate::log::Log;
use crate::port_tls::PortTls;
use crate::settings::{Origin, Settings, Sources};

/// The interval of the checks whether the files for TLS have changed.
const INTERVAL: Duration = Duration::from_secs(2);
/// The settings that take effect without a restart.
const LIVE: [&str; 4] = ["log", "memory_limit", "disk_reserve", "background_share"];
/// The labels of the files.
const CONFIG: &str = "config";
const CLUSTER_KEY: &str = "cluster_key";
const TLS: &str = "tls";

/// Gives the stores the limits of other settings.
pub(crate) type Resize = Box<dyn Fn(&Settings) + Send>;

/// The settings with which the node starts, and the means to read them again.
pub(crate) struct Configuration {
    pub(crate) settings: Settings,
    pub(crate) origins: Vec<Origin>,
    sources: Sources,
    matches: ArgMatches,
    log: Log,
}

/// The files of a node.
pub(crate) struct Reload {
    started: Configuration,
    hangups: Signal,
    certificate: Option<Certificate>,
    /// The problem of each broken file.
    problems: BTreeMap<&'static str, String>,
    broken: Family<[(&'static str, &'static str); 1], Gauge>,
    need_restart: Gauge,
    times: CertificateMetrics,
}

impl Configuration {
    /// Reads the settings, and starts the log.
    pub(crate) fn read(sources: Sources, matches: &ArgMatches) -> anyhow::Result<Self> {
        let (settings, origins) = sources.clone().settings(matches)?;
        Ok(Self { log: Log::start(&settings)?, settings, origins, sources, matches: matches.clone() })
    }
}

impl Reload {
    /// Reads the files for TLS. From now on, SIGHUP does not end the process; it waits until the node serves.
    pub(crate) fn new(started: Configuration) -> anyhow::Result<Self> {
        let hangups = signal(SignalKind::hangup())?;
        let read = |files| Certificate::read(files, started.settings.tls == "optional");
        let certificate = started.settings.tls_files()?.map(read).transpose()?;
        let (problems, broken, need_restart, times) = Default::default();
        Ok(Self { started, hangups, certificate, problems, broken, need_restart, times })
    }

    /// TLS of the client ports with the certificate in the files, if there is one.
    pub(crate) fn tls(&self) -> PortTls {
        self.certificate.as_ref().map(|certificate| certificate.ports.clone()).unwrap_or_default()
    }

    /// Follows the files in a task.
    pub(crate) fn spawn(mut self, node: Node, resize: Resize) -> JoinHandle<()> {
        node.add_metrics(|registry| {
            let help = "Whether a changed file cannot be used, so that its last good content counts: 0 or 1";
            registry.register("file_broken", help, self.broken.clone());
            let help = "Changed settings that take effect only at the next start";
            registry.register("settings_need_restart", help, self.need_restart.clone());
            self.times.register(registry);
            TlsRefusal::register(registry);
        });
        for file in [CONFIG, CLUSTER_KEY, TLS] {
            self.judge(file, Ok(()));
        }
        self.follow_certificate();
        tokio::spawn(async move {
            loop {
                let is_asked = tokio::time::timeout(INTERVAL, self.hangups.recv()).await.is_ok();
                if is_asked {
                    block_in_place(|| self.read_all(&node, &resize));
                } else if self.certificate.is_some() {
                    block_in_place(|| self.follow_certificate());
                }
            }
        })
    }

    fn read_all(&mut self, node: &Node, resize: &Resize) {
        // The operator waits for the result, so a known problem is logged again.
        self.problems.clear();
        self.judge(CONFIG, self.read_config(node, resize));
        self.judge(CLUSTER_KEY, self.read_cluster_key(node));
        self.follow_certificate();
        tracing::info!(broken = self.problems.len(), "the node has read its files again");
    }

    fn read_config(&self, node: &Node, resize: &Resize) -> anyhow::Result<()> {
        let Configuration { origins: before, sources, matches, log, .. } = &self.started;
        if sources.config.as_deref().is_none_or(is_pipe) {
            return Ok(());
        }
        let (settings, origins) = sources.clone().settings(matches)?;
        log.follow(&settings)?;
        resize(&settings);
        node.set_background_cap(settings.background_cap);
        tracing::debug!(settings = LIVE.join(", "), "the node has applied the settings that need no restart");
        let changed = origins.iter().zip(before).filter(|(now, before)| now.value != before.value);
        let mut waiting: Vec<&str> =
            changed.map(|(now, _)| now.name).filter(|name| !LIVE.contains(name)).collect();
        let started = &self.started.settings.redis_conf;
        waiting.extend((settings.redis_conf.users != started.users).then_some("users"));
        waiting.extend(
            (settings.redis_conf.key_events != started.key_events).then_some("notify-keyspace-events"),
        );
        self.need_restart.set(waiting.len().try_into()?);
        if !waiting.is_empty() {
            tracing::warn!(
                settings = waiting.join(", "),
                "changed settings take effect only after a restart"
            );
        }
        Ok(())
    }

    fn read_cluster_key(&self, node: &Node) -> anyhow::Result<()> {
        let settings = &self.started.settings;
        if !is_pipe(&settings.cluster_key_file)
            && let Some(secret) = settings.cluster_secret()?
        {
            ensure!(
                node.replace_secret(&secret),
                "gossip is too busy for the cluster key; send SIGHUP again"
            );
        }
        Ok(())
    }

    fn follow_certificate(&mut self) {
        let Some(certificate) = &mut self.certificate else { return };
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let now_s = now.as_secs().try_into().unwrap_or(i64::MAX);
        let followed = certificate.follow(now_s);
        certificate.report(now_s, &self.times);
        self.judge(TLS, followed);
    }

    /// Reports the result of a read. Logs each problem once.
    fn judge(&mut self, file: &'static str, read: anyhow::Result<()>) {
        self.broken.get_or_create(&[("file", file)]).set(read.is_err().into());
        let Err(error) = read else {
            self.problems.remove(file);
            return;
        };
        let problem = format!("{error:#}");
        if self.problems.insert(file, problem.clone()).as_ref() != Some(&problem) {
            tracing::error!(
                file,
                problem,
                "a changed file cannot be used; the node keeps its last good content"
            );
        }
    }
}

/// A pipe has its content only once. A second read would find it empty, or wait.
fn is_pipe(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.file_type().is_fifo())
}
