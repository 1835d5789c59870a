//! TLS: the files of the node's client ports, and the connections of client commands.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection};
use slipring_node::security::{ClientTls, IssuedCertificate, TlsFiles, authorities};
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// The authorities that most systems trust, unless the variable SSL_CERT_FILE names another file.
const SYSTEM_AUTHORITIES: &str = "/etc/ssl/certs/ca-certificates.crt";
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

/// TLS of the client ports, if there are files for it, and the tasks that read changed files again.
pub(crate) fn of_ports(
    files: Option<TlsFiles>,
    is_optional: bool,
) -> anyhow::Result<(PortTls, Vec<JoinHandle<()>>)> {
    let Some(files) = files else { return Ok((PortTls::default(), Vec::new())) };
    let redis = Arc::new(ClientTls::new(&files, &[], is_optional)?);
    let http = Arc::new(ClientTls::new(&files, &HTTP, is_optional)?);
    let followers = [&redis, &http].map(|port| tokio::spawn(follow(Arc::clone(port), files.clone())));
    Ok((PortTls { redis: Some(redis), http: Some(http) }, followers.into()))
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
                    tracing::warn!(%error, path = %path.display(), "cannot write the file for clients")
                }
            }
        }
        sleep(AUTHORITY_INTERVAL).await;
    }
}

async fn follow(port: Arc<ClientTls>, files: TlsFiles) {
    let told = |problem| match problem {
        None => tracing::info!("new connections of clients use the changed certificate"),
        Some(error) => {
            tracing::error!(%error, "the certificate has changed and cannot be used; the node keeps the last one")
        }
    };
    port.follow(&files, told).await;
}

/// The settings of client commands, if they use TLS.
static OWN: OnceLock<Arc<ClientConfig>> = OnceLock::new();

/// Options for TLS of all client commands.
#[derive(clap::Args, Clone, Debug)]
#[group(id = "tls")]
pub(crate) struct Options {
    /// A file with certificates of authorities (PEM), one of which has issued the certificate of the node. By default,
    /// those that the system trusts. Used if --node begins with https://.
    #[arg(long, global = true, env = "SLIPRING_CA", value_name = "FILE")]
    ca: Option<PathBuf>,
    /// A file with the certificate of this client (PEM), for nodes with --tls-client-ca. Needs --key.
    #[arg(long = "cert", global = true, env = "SLIPRING_CERT", value_name = "FILE")]
    client_certificate: Option<PathBuf>,
    /// A file with the private key of --cert.
    #[arg(long = "key", global = true, env = "SLIPRING_KEY", value_name = "FILE")]
    client_key: Option<PathBuf>,
}

impl Options {
    /// Uses TLS for all later connections of the process.
    pub(crate) fn apply(&self) -> anyhow::Result<()> {
        let system =
            || std::env::var_os("SSL_CERT_FILE").map_or_else(|| SYSTEM_AUTHORITIES.into(), PathBuf::from);
        let roots = authorities(&self.ca.clone().unwrap_or_else(system))
            .context("name the authority of the node with --ca")?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let config = config.with_root_certificates(roots);
        let config = match (&self.client_certificate, &self.client_key) {
            (Some(certificate), Some(key)) => {
                let unread = |path: &Path| format!("cannot use {}", path.display());
                let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect);
                let chain: Vec<_> = chain.with_context(|| unread(certificate))?;
                let secret = PrivateKeyDer::from_pem_file(key).with_context(|| unread(key))?;
                config.with_client_auth_cert(chain, secret).with_context(|| unread(certificate))?
            }
            (None, None) => config.with_no_client_auth(),
            _ => anyhow::bail!("--cert and --key need each other"),
        };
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

/// A new TLS connection to this address, if the process uses TLS.
pub(crate) fn connection(address: &str) -> std::io::Result<Option<ClientConnection>> {
    let Some(config) = of_clients() else { return Ok(None) };
    let name = name_in(address).map_err(std::io::Error::other)?;
    ClientConnection::new(config, name).map(Some).map_err(std::io::Error::other)
}
