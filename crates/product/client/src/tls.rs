//! TLS for the connections of client commands.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use anyhow::Context;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use slipring_security::{authorities, system_authorities, trusting};

use crate::grammar::FILE;

/// The settings of client commands, if they use TLS.
static OWN: OnceLock<Arc<ClientConfig>> = OnceLock::new();

/// Options for TLS of all client commands.
#[derive(clap::Args, Clone, Debug)]
#[group(id = "tls")]
pub struct Options {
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
    pub fn apply(&self) -> anyhow::Result<()> {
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
pub fn of_clients() -> Option<Arc<ClientConfig>> {
    OWN.get().cloned()
}

/// The host in an address, without its port and without brackets.
pub fn host_in(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// The name in an address, which the certificate of a node must have.
pub fn name_in(address: &str) -> Result<ServerName<'static>, String> {
    let host = host_in(address);
    ServerName::try_from(host.to_owned()).map_err(|error| format!("{host}: {error}"))
}

/// A new TLS connection to this address.
pub fn connection(address: &str, config: Arc<ClientConfig>) -> std::io::Result<ClientConnection> {
    let name = name_in(address).map_err(std::io::Error::other)?;
    ClientConnection::new(config, name).map_err(std::io::Error::other)
}
