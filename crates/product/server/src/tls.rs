//! TLS: the files of the node's client ports, and the connections of client commands.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use slipring_node::security::{
    ClientTls, IssuedCertificate, TlsContent, authorities, system_authorities, trusting,
};
use slipring_tasks::warn_limited;
use tokio::time::sleep;

use crate::grammar::FILE;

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

/// The settings of client commands, if they use TLS.
static OWN: OnceLock<Arc<ClientConfig>> = OnceLock::new();

/// Options for TLS of all client commands.
#[derive(clap::Args, Clone, Debug)]
#[group(id = "tls")]
pub(crate) struct Options {
    /// A file with certificates of authorities (PEM), one of which has issued the certificate of the node, or that
    /// certificate itself. By default, those that the system trusts. Used if --node begins with https://.
    #[arg(long, global = true, alias = "cacert", env = "SLIPRING_CA", value_name = "FILE", value_parser = FILE)]
    ca: Option<PathBuf>,
    /// A file with the certificate of this client (PEM), for nodes with --tls-client-ca. Needs --key.
    #[arg(long = "cert", global = true, env = "SLIPRING_CERT", value_name = "FILE", value_parser = FILE)]
    client_certificate: Option<PathBuf>,
    /// A file with the private key of --cert.
    #[arg(long = "key", global = true, env = "SLIPRING_KEY", value_name = "FILE", value_parser = FILE)]
    client_key: Option<PathBuf>,
}

impl Options {
    /// Uses TLS for all later connections of the process.
    pub(crate) fn apply(&self) -> anyhow::Result<()> {
        let file = self.ca.clone().unwrap_or_else(system_authorities);
        if self.ca.is_none() {
            authorities(&file).context("name the authority of the node with --ca")?;
        }
        let (certificate, key) = (self.client_certificate.as_deref(), self.client_key.as_deref());
        anyhow::ensure!(certificate.is_some() == key.is_some(), "--cert and --key need each other");
        let config = trusting(&file, certificate.zip(key))?;
        // Only the first call has an effect, and there is no other.
        let _ = OWN.set(Arc::new(config));
        Ok(())
    }
}

/// The settings of client commands, if they use TLS.
pub(crate) fn of_clients() -> Option<Arc<ClientConfig>> {
    OWN.get().cloned()
}

/// The host in an address, without its port and without brackets.
pub(crate) fn host_in(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// The name in an address, which the certificate of a node must have.
pub(crate) fn name_in(address: &str) -> Result<ServerName<'static>, String> {
    let host = host_in(address);
    ServerName::try_from(host.to_owned()).map_err(|error| format!("{host}: {error}"))
}

/// A new TLS connection to this address.
pub(crate) fn connection(address: &str, config: Arc<ClientConfig>) -> std::io::Result<ClientConnection> {
    let name = name_in(address).map_err(std::io::Error::other)?;
    ClientConnection::new(config, name).map_err(std::io::Error::other)
}
