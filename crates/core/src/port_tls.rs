//! TLS of the node's client ports.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use slipring_node::security::{ClientTls, IssuedCertificate, TlsContent};
use slipring_tasks::warn_limited;
use tokio::time::sleep;

/// The file in the data directory with which clients check a certificate that the cluster has issued.
pub(crate) const AUTHORITY_FILE: &str = "client-authority.pem";
/// The interval at which a node checks whether that file is current.
const AUTHORITY_INTERVAL: Duration = Duration::from_secs(1);
/// The protocols of the HTTP port.
const HTTP: [&str; 2] = ["h2", "http/1.1"];

/// TLS of the client ports: for Redis, and for HTTP.
#[derive(Clone, Default)]
pub(crate) struct PortTls {
    pub(crate) redis: Option<Arc<ClientTls>>,
    pub(crate) http: Option<Arc<ClientTls>>,
}

impl PortTls {
    /// TLS with the certificate of some files.
    pub(crate) fn new(content: &TlsContent, is_optional: bool) -> Self {
        let port = |protocols| Some(Arc::new(ClientTls::new(content, protocols, is_optional)));
        Self { redis: port(&[]), http: port(&HTTP) }
    }

    /// Uses another certificate for new connections.
    pub(crate) fn replace(&self, content: &TlsContent) {
        self.redis.iter().chain(&self.http).for_each(|port| port.replace(content));
    }
}

/// TLS of the client ports with a certificate that the cluster issues.
pub(crate) fn issued(certificate: &Arc<IssuedCertificate>) -> anyhow::Result<PortTls> {
    let port = |protocols| ClientTls::issued(Arc::clone(certificate), protocols).map(Arc::new);
    Ok(PortTls { redis: Some(port(&[])?), http: Some(port(&HTTP)?) })
}

/// Keeps a file with the certificate of the authority, for clients. It changes with `slipring ca rotate`.
pub(crate) async fn keep_authority(certificate: Arc<IssuedCertificate>, path: PathBuf) {
    let mut written = None;
    loop {
        let authority = certificate.authority().filter(|now| written.as_ref() != Some(now));
        if let Some(text) = authority {
            let partial = path.with_extension("partial");
            let writing = std::fs::write(&partial, &text).and_then(|()| std::fs::rename(&partial, &path));
            match writing {
                Ok(()) => written = Some(text),
                Err(error) => {
                    warn_limited!(%error, path = %path.display(), "cannot write the file for clients")
                }
            }
        }
        sleep(AUTHORITY_INTERVAL).await;
    }
}
