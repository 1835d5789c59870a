//! TLS of the client ports, with certificates from files that may change while the node runs.
//!
//! A port looks at the first byte of each connection: TLS begins with 22. Other clients get the reason in their own
//! protocol, or are served if TLS is optional.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use rustls::server::{ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use slipring_tasks::Boxed;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::issued::IssuedCertificate;
use crate::pem_files::{self, TlsError, authorities, certified_key, wrong};
use crate::secret::hash;
use crate::validity::Validity;

/// The first byte of a TLS connection.
const HANDSHAKE: u8 = 22;
/// The time limit for a handshake, and the most handshakes at a time.
const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
const HANDSHAKES_MAX: usize = 1_024;

slipring_tasks::incidents! {
    /// A reason why a client port with TLS has refused a connection.
    pub enum TlsRefusal in "tls_refusals", "Connections that the client ports have refused because of TLS";
    Plain = "plain", WARN, "a client is refused, because it does not use TLS";
    Handshake = "handshake", WARN, "the TLS handshake of a client has failed";
    Late = "late", WARN, "a client is disconnected, because its TLS handshake takes too long";
}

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
    /// Whether clients may also connect without TLS.
    is_optional: bool,
    handshakes: Semaphore,
}

/// The checked content of [`TlsFiles`].
pub struct TlsContent {
    config: ServerConfig,
    /// The time in which the certificate and those of its issuers are valid.
    pub validity: Validity,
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
    /// From a process of the node's own user on the same machine.
    Local(UnixStream),
}

impl TlsFiles {
    /// A hash of each file, which tells whether it has changed. Times of files do not: a copy may keep them.
    #[must_use]
    pub fn hashes(&self) -> Vec<Option<[u8; 32]>> {
        let paths = [&self.certificate, &self.key].into_iter().chain(&self.client_authorities);
        // A pipe could block, and has its content only once.
        let read = |path: &PathBuf| path.is_file().then(|| pem_files::read(path).ok()).flatten();
        paths.map(|path| read(path).map(|bytes| hash(&bytes))).collect()
    }

    /// Reads the files.
    ///
    /// # Errors
    /// A file cannot be read, or its content is invalid.
    pub fn read(&self) -> Result<TlsContent, TlsError> {
        let key = certified_key(&self.certificate, &self.key)?;
        let validity = Validity::of_chain(&key.cert)
            .ok_or_else(|| wrong(&self.certificate, &"a certificate in the file is malformed"))?;
        let config = config(Arc::new(SingleCertAndKey::from(key)), self.client_authorities.as_deref())?;
        Ok(TlsContent { config, validity })
    }
}

/// The settings of TLS. `certificate` decides the certificate of each connection, so certificates may also come from
/// elsewhere than from files.
fn config(
    certificate: Arc<dyn ResolvesServerCert>,
    client_authorities: Option<&Path>,
) -> Result<ServerConfig, TlsError> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
    let builder =
        builder.with_safe_default_protocol_versions().map_err(|error| wrong(Path::new("TLS"), &error))?;
    let builder = match client_authorities {
        Some(path) => {
            let verifier =
                WebPkiClientVerifier::builder_with_provider(Arc::new(authorities(path)?), provider);
            builder.with_client_cert_verifier(verifier.build().map_err(|error| wrong(path, &error))?)
        }
        None => builder.with_no_client_auth(),
    };
    Ok(builder.with_cert_resolver(certificate))
}

impl ClientTls {
    /// TLS with the certificates of some files. Clients choose one of `protocols`, such as `h2`, if there are any.
    #[must_use]
    pub fn new(content: &TlsContent, protocols: &[&str], is_optional: bool) -> Self {
        Self::with(content.config.clone(), protocols, is_optional)
    }

    /// TLS with a certificate that the cluster issues.
    ///
    /// # Errors
    /// The settings of TLS are impossible.
    pub fn issued(certificate: Arc<IssuedCertificate>, protocols: &[&str]) -> Result<Self, TlsError> {
        Ok(Self::with(config(certificate, None)?, protocols, false))
    }

    fn with(mut config: ServerConfig, protocols: &[&str], is_optional: bool) -> Self {
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        Self {
            config: ArcSwap::from_pointee(config),
            is_optional,
            handshakes: Semaphore::new(HANDSHAKES_MAX),
        }
    }

    /// Uses other certificates for new connections. Open connections remain.
    pub fn replace(&self, content: &TlsContent) {
        let mut config = content.config.clone();
        config.alpn_protocols.clone_from(&self.config.load().alpn_protocols);
        self.config.store(Arc::new(config));
    }

    /// Begins the connection of a client. A client without TLS gets `refusal`, unless TLS is optional.
    ///
    /// # Errors
    /// The client is refused, or the handshake fails. [`TlsRefusal`] has counted it.
    pub fn accept<'a>(
        &'a self,
        mut stream: TcpStream,
        refusal: &'a str,
    ) -> Boxed<'a, io::Result<ClientStream>> {
        Boxed::new(async move {
            let client = stream.peer_addr()?;
            let mut first = [0];
            match timeout(HANDSHAKE_TIME, stream.peek(&mut first)).await {
                // The probes of load balancers only connect. They are no refusals.
                Ok(Ok(0)) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(Err(error)) => return Err(error),
                Err(late) if !self.is_optional => {
                    TlsRefusal::Late.note(client);
                    return Err(late.into());
                }
                Ok(Ok(_)) | Err(_) => {}
            }
            if first == [HANDSHAKE] {
                return self.shake_hands(stream).await.inspect_err(|error| match error.kind() {
                    io::ErrorKind::TimedOut => TlsRefusal::Late.note(client),
                    _ => TlsRefusal::Handshake.note(format_args!("{client}: {error}")),
                });
            }
            if self.is_optional {
                return Ok(ClientStream::Plain(stream));
            }
            TlsRefusal::Plain.note(client);
            stream.write_all(refusal.as_bytes()).await?;
            Err(io::Error::other("the client did not use TLS"))
        })
    }

    async fn shake_hands(&self, stream: TcpStream) -> io::Result<ClientStream> {
        // Only clients that have begun take a place, and later ones wait for it.
        let place = timeout(HANDSHAKE_TIME, self.handshakes.acquire()).await?;
        let _place = place.map_err(io::Error::other)?;
        let accepted = TlsAcceptor::from(self.config.load_full()).accept(stream);
        Ok(ClientStream::Tls(Box::new(timeout(HANDSHAKE_TIME, accepted).await??)))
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
            Self::Local(stream) => Pin::new(stream).poll_read(context, into),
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
            Self::Local(stream) => Pin::new(stream).poll_write(context, bytes),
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
            Self::Local(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(context, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Local(stream) => stream.is_write_vectored(),
            Self::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Self::Plain(stream) => Pin::new(stream).poll_flush(context),
            Self::Local(stream) => Pin::new(stream).poll_flush(context),
            Self::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut *self {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Local(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
