//! A real etcd on loopback.

use crate::port::free_port;
use crate::process::{Process, text};

/// An etcd with data that outlives its process.
pub(crate) struct Etcd {
    pub(crate) folder: tempfile::TempDir,
    pub(crate) process: Option<Process>,
    pub(crate) port: u16,
    peer_port: u16,
    /// The flags for TLS. Without any, the server has no TLS.
    tls: Vec<String>,
}

impl Etcd {
    pub(crate) fn start() -> Self {
        Self::with_tls(Vec::new())
    }

    pub(crate) fn with_tls(tls: Vec<String>) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let mut etcd = Self { folder, process: None, port: free_port(), peer_port: free_port(), tls };
        etcd.revive();
        etcd
    }

    pub(crate) fn revive(&mut self) {
        let scheme = if self.tls.is_empty() { "http" } else { "https" };
        let (clients, peers) =
            (format!("{scheme}://127.0.0.1:{}", self.port), format!("http://127.0.0.1:{}", self.peer_port));
        let cluster = format!("default={peers}");
        let mut arguments = vec![
            "--data-dir",
            text(self.folder.path()),
            "--listen-client-urls",
            &clients,
            "--advertise-client-urls",
            &clients,
            "--listen-peer-urls",
            &peers,
            "--initial-advertise-peer-urls",
            &peers,
            "--initial-cluster",
            &cluster,
        ];
        arguments.extend(self.tls.iter().map(String::as_str));
        self.process = Some(Process::start("etcd", &arguments, self.port));
    }
}
