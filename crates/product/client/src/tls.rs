//! TLS for the connections of client commands.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use anyhow::Context;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use slipring_security::{Credentials, IssuedCertificate, Token, authorities, connecting, trusting};

use crate::credentials::read_secret;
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
    /// A file with the founding token of nodes with `--tls auto`, from which their first authority derives. Used unless the
    /// file of --ca exists. The token admits nodes, so give other clients only the certificate.
    #[arg(long, global = true, env = "SLIPRING_CA_TOKEN_FILE", value_name = "FILE", value_parser = FILE)]
    ca_token_file: Option<PathBuf>,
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
        let (certificate, key) = (self.client_certificate.as_deref(), self.client_key.as_deref());
        anyhow::ensure!(certificate.is_some() == key.is_some(), "--cert and --key need each other");
        let own = certificate.zip(key);
        let config = match (&self.ca, &self.ca_token_file) {
            (Some(file), token_file) if token_file.is_none() || file.exists() => trusting(Some(file), own)?,
            (_, Some(token_file)) => connecting(founding_authority(token_file)?, own)?,
            (_, None) => {
                authorities(None).context("name the authority of the node with --ca")?;
                trusting(None, own)?
            }
        };
        // Only the first call has an effect, and there is no other.
        let _ = OWN.set(Arc::new(config));
        Ok(())
    }
}

/// The authority for client ports that a node derives from the token in this file.
fn founding_authority(file: &Path) -> anyhow::Result<RootCertStore> {
    let token: Token = read_secret(file)?.parse().with_context(|| file.display().to_string())?;
    // The key of this would-be node signs nothing.
    let credentials = Arc::new(Credentials::new(token.secret.clone(), Some(token)));
    let pem =
        IssuedCertificate::new(credentials, vec!["localhost".to_owned()]).authority().with_context(|| {
            format!(
                "{} has no founding token; put the output of `slipring ca show --pem` into the file of --ca",
                file.display()
            )
        })?;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(pem.as_bytes())?)?;
    Ok(roots)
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
