//! TLS of the client ports, with certificates from files that may change while the node runs.
//!
//! A port looks at the first byte of each connection: TLS begins with 22. Other clients get the reason in their own
//! protocol, or are served if TLS is optional.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::issued::IssuedCertificate;

/// The first byte of a TLS connection.
const HANDSHAKE: u8 = 22;
/// The time limit for a handshake, and the most handshakes at a time.
const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
const HANDSHAKES_MAX: usize = 1_024;
/// The interval of the checks whether the files have changed.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// The files of a node, in the PEM format.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// The certificate of the node, followed by those of its issuers.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
    /// The certificates of authorities. If set, each client needs a certificate from one of them.
    pub client_authorities: Option<PathBuf>,
}

/// TLS of one client port.
pub struct ClientTls {
    config: ArcSwap<ServerConfig>,
    protocols: Vec<Vec<u8>>,
    /// Whether clients may also connect without TLS.
    is_optional: bool,
    handshakes: Semaphore,
}

/// A problem with the files.
#[derive(Debug, thiserror::Error)]
#[error("{place}: {problem}", place = place.display())]
pub struct TlsError {
    place: PathBuf,
    problem: String,
}

/// A client port, with TLS if it is set up.
pub struct ClientListener {
    /// The port.
    pub tcp: TcpListener,
    /// Its TLS.
    pub tls: Option<Arc<ClientTls>>,
}

impl From<TcpListener> for ClientListener {
    fn from(tcp: TcpListener) -> Self {
        Self { tcp, tls: None }
    }
}

/// A connection of a client, with or without TLS.
pub enum ClientStream {
    /// Without TLS.
    Plain(TcpStream),
    /// With TLS.
    Tls(Box<TlsStream<TcpStream>>),
}

impl TlsFiles {
    fn paths(&self) -> impl Iterator<Item = &Path> {
        [Some(&self.certificate), Some(&self.key), self.client_authorities.as_ref()]
            .into_iter()
            .flatten()
            .map(AsRef::as_ref)
    }

    /// The times of the last changes.
    fn stamps(&self) -> Vec<Option<SystemTime>> {
        self.paths().map(|path| path.metadata().and_then(|file| file.modified()).ok()).collect()
    }

    fn certified_key(&self, provider: &CryptoProvider) -> Result<CertifiedKey, TlsError> {
        let chain = certificates(&self.certificate)?;
        let unusable = |error: &dyn std::fmt::Display| {
            let certificate = self.certificate.display();
            wrong(&self.key, &format!("{error}; name the file with the private key of {certificate} (PEM)"))
        };
        let key = PrivateKeyDer::from_pem_file(&self.key).map_err(|error| unusable(&error))?;
        CertifiedKey::from_der(chain, key, provider).map_err(|error| unusable(&error))
    }

    fn config(&self, protocols: &[Vec<u8>]) -> Result<ServerConfig, TlsError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let certificate = Arc::new(SingleCertAndKey::from(self.certified_key(&provider)?));
        let authorities =
            self.client_authorities.as_deref().map(|path| authorities(path).map(|roots| (path, roots)));
        config(provider, certificate, authorities.transpose()?, protocols)
    }
}

fn wrong(place: &Path, problem: &dyn std::fmt::Display) -> TlsError {
    TlsError { place: place.to_owned(), problem: problem.to_string() }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match read {
        Ok(chain) if chain.is_empty() => Err(wrong(path, &"the file has no certificate")),
        read => read.map_err(|error| wrong(path, &error)),
    }
}

/// The certificates of authorities in a file.
///
/// # Errors
/// The file cannot be read, or has no valid certificate.
pub fn authorities(path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots.add(certificate).map_err(|error| wrong(path, &error))?;
    }
    Ok(roots)
}

/// The settings of TLS. `certificate` decides the certificate of each connection, so certificates may also come from
/// elsewhere than from files.
fn config(
    provider: Arc<CryptoProvider>,
    certificate: Arc<dyn ResolvesServerCert>,
    authorities: Option<(&Path, RootCertStore)>,
    protocols: &[Vec<u8>],
) -> Result<ServerConfig, TlsError> {
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
    let builder =
        builder.with_safe_default_protocol_versions().map_err(|error| wrong(Path::new("TLS"), &error))?;
    let builder = match authorities {
        Some((path, roots)) => {
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
            builder.with_client_cert_verifier(verifier.map_err(|error| wrong(path, &error))?)
        }
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(certificate);
    config.alpn_protocols = protocols.to_vec();
    Ok(config)
}

impl ClientTls {
    /// TLS with the certificates in some files. Clients choose one of `protocols`, such as `h2`, if there are any.
    ///
    /// # Errors
    /// A file cannot be read, or its content is invalid.
    pub fn new(files: &TlsFiles, protocols: &[&str], is_optional: bool) -> Result<Self, TlsError> {
        let protocols: Vec<_> = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let config = files.config(&protocols)?;
        Ok(Self::with(config, protocols, is_optional))
    }

    /// TLS with a certificate that the cluster issues.
    ///
    /// # Errors
    /// The settings of TLS are impossible.
    pub fn issued(certificate: Arc<IssuedCertificate>, protocols: &[&str]) -> Result<Self, TlsError> {
        let protocols: Vec<_> = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let config = config(Arc::new(aws_lc_rs::default_provider()), certificate, None, &protocols)?;
        Ok(Self::with(config, protocols, false))
    }

    fn with(config: ServerConfig, protocols: Vec<Vec<u8>>, is_optional: bool) -> Self {
        let config = ArcSwap::from_pointee(config);
        Self { config, protocols, is_optional, handshakes: Semaphore::new(HANDSHAKES_MAX) }
    }

    /// Reads the files again whenever they change. Open connections remain. `failed` gets each problem.
    pub async fn follow(&self, files: &TlsFiles, failed: impl Fn(Option<TlsError>)) {
        let mut stamps = files.stamps();
        loop {
            sleep(WATCH_INTERVAL).await;
            let now = files.stamps();
            if now == stamps {
                continue;
            }
            stamps = now;
            let read = files.config(&self.protocols);
            failed(read.map(|config| self.config.store(Arc::new(config))).err());
        }
    }

    /// Begins the connection of a client. A client without TLS gets `refusal`, unless TLS is optional.
    ///
    /// # Errors
    /// The client is refused, or the handshake fails.
    pub async fn accept(&self, mut stream: TcpStream, refusal: &str) -> io::Result<ClientStream> {
        let mut first = [0];
        let is_tls = match timeout(HANDSHAKE_TIME, stream.peek(&mut first)).await {
            Ok(peeked) => peeked? == 1 && first == [HANDSHAKE],
            Err(_) if self.is_optional => false,
            Err(_) => return Err(io::ErrorKind::TimedOut.into()),
        };
        if is_tls {
            // Only clients that have begun take a place, and later ones wait for it.
            let place = timeout(HANDSHAKE_TIME, self.handshakes.acquire()).await?;
            let _place = place.map_err(io::Error::other)?;
            let accepted = TlsAcceptor::from(self.config.load_full()).accept(stream);
            return Ok(ClientStream::Tls(Box::new(timeout(HANDSHAKE_TIME, accepted).await??)));
        }
        if self.is_optional {
            return Ok(ClientStream::Plain(stream));
        }
        stream.write_all(refusal.as_bytes()).await?;
        Err(io::Error::other("the client did not use TLS"))
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut *self {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, into),
            Self::Tls(stream) => {
                // Encrypted bytes may still wait. A caller that only reads would never send them.
                if let Poll::Ready(Err(error)) = Pin::new(&mut *stream).poll_flush(context) {
                    return Poll::Ready(Err(error));
                }
                Pin::new(stream).poll_read(context, into)
            }
        }
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            Self::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut *self {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(context, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Self::Plain(stream) => Pin::new(stream).poll_flush(context),
            Self::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
