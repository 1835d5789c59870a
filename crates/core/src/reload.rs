//! Reads the files of a running node again: all on demand, and those for TLS also when they change.
//!
//! Half of a certificate is invalid, but half of a configuration or of a key file may be valid. So those wait for the demand.
//!
//! Invariant: a broken file changes nothing. The log and a metric report it until it is good again.

use std::collections::BTreeMap;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::ensure;
use parking_lot::Mutex;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use slipring_model::{Error, ErrorKind};
use slipring_node::Node;
use slipring_security::TlsRefusal;
use slipring_tasks::block_in_place;

use crate::certificate::{Certificate, CertificateMetrics};
use crate::hooks::Hooks;
use crate::port_tls::PortTls;
use crate::settings::{Settings, Sources};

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

/// The files of a node.
pub(crate) struct Reload {
    started: Settings,
    sources: Sources,
    hooks: Arc<dyn Hooks>,
    resize: Resize,
    certificate: Option<Certificate>,
    /// The problem of each broken file.
    problems: BTreeMap<&'static str, String>,
    broken: Family<[(&'static str, &'static str); 1], Gauge>,
    need_restart: Gauge,
    times: CertificateMetrics,
}

impl Reload {
    /// Reads the files for TLS.
    pub(crate) fn new(started: Settings, sources: Sources, hooks: Arc<dyn Hooks>) -> anyhow::Result<Self> {
        let read = |files| Certificate::read(files, started.tls == "optional");
        let certificate = started.tls_files()?.map(read).transpose()?;
        let (problems, broken, need_restart, times) = Default::default();
        let resize: Resize = Box::new(|_| {});
        Ok(Self { started, sources, hooks, resize, certificate, problems, broken, need_restart, times })
    }

    /// TLS of the client ports with the certificate in the files, if there is one.
    pub(crate) fn tls(&self) -> PortTls {
        self.certificate.as_ref().map(|certificate| certificate.ports.clone()).unwrap_or_default()
    }

    /// Adds the metrics of the files to a node that runs.
    pub(crate) fn attach(&mut self, node: &Node, resize: Resize) {
        self.resize = resize;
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
    }

    /// Follows the files for TLS, if there are any.
    pub(crate) async fn follow(reload: Arc<Mutex<Self>>) {
        let has_certificate = reload.lock().certificate.is_some();
        if !has_certificate {
            return;
        }
        loop {
            tokio::time::sleep(INTERVAL).await;
            block_in_place(|| reload.lock().follow_certificate());
        }
    }

    /// Reads all files. The error is the problem of one of them.
    pub(crate) fn read_all(&mut self, node: &Node) -> Result<(), Error> {
        // The operator waits for the result, so a known problem is logged again.
        self.problems.clear();
        self.judge(CONFIG, self.read_config(node));
        self.judge(CLUSTER_KEY, self.read_cluster_key(node));
        self.follow_certificate();
        tracing::info!(broken = self.problems.len(), "the node has read its files again");
        self.problems
            .values()
            .next()
            .map_or(Ok(()), |problem| Err(Error::new(ErrorKind::Invalid, problem.clone())))
    }

    fn read_config(&self, node: &Node) -> anyhow::Result<()> {
        if self.sources.file().is_none_or(is_pipe) {
            return Ok(());
        }
        let settings = self.sources.settings()?;
        self.hooks.reloaded(&settings)?;
        (self.resize)(&settings);
        node.set_background_cap(settings.background_cap());
        tracing::debug!(settings = LIVE.join(", "), "the node has applied the settings that need no restart");
        let changed = settings
            .origins
            .iter()
            .zip(&self.started.origins)
            .filter(|(now, before)| now.value != before.value);
        let mut waiting: Vec<&str> =
            changed.map(|(now, _)| now.name).filter(|name| !LIVE.contains(name)).collect();
        let started = &self.started.redis_conf;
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
        let settings = &self.started;
        if !is_pipe(&settings.cluster_key_file)
            && let Some(secret) = settings.cluster_secret()?
        {
            ensure!(
                node.replace_secret(&secret),
                "gossip is too busy for the cluster key; {} again",
                settings.advice("send SIGHUP", "call `Node::reload`")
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
