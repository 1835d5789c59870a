//! The connection with a collector. It stays open between requests, and each new one reads the files for TLS again.

use std::error::Error;
use std::io::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, USER_AGENT};
use http::{HeaderValue, Request, Response};
use slipring_http_client::{Connection as HttpConnection, Duplex, RequestBody};
use slipring_node::security::{authorities, connecting};
use slipring_tasks::block_in_place;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

use crate::config::Target;
use crate::incident::Incident;

/// The longest body of a response. A longer one counts as empty.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
const AGENT: &str = concat!("slipring/", env!("CARGO_PKG_VERSION"), " (OTLP exporter; Rust)");

type Failure = Box<dyn Error + Send + Sync>;

/// The way to one target.
pub(crate) struct Connection {
    pub(crate) target: Target,
    open: Option<HttpConnection>,
    /// The last good content of the files.
    tls: Option<Arc<ClientConfig>>,
}

impl Connection {
    pub(crate) fn new(target: Target) -> Self {
        Self { target, open: None, tls: None }
    }

    /// The body for a message.
    pub(crate) fn body(&self, message: Vec<u8>) -> Bytes {
        if !self.target.is_compressed {
            return message.into();
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&message).and_then(|()| encoder.finish()).expect("memory takes all").into()
    }

    /// Sends one request. If the future is dropped, the connection closes.
    pub(crate) async fn post(&mut self, body: Bytes) -> Result<Response<Bytes>, Failure> {
        let mut open = self.open.take();
        if let Some(connection) = &mut open
            && !connection.is_reusable().await
        {
            open = None;
        }
        let mut connection = match open {
            Some(connection) => connection,
            None => {
                let stream = self.connect().await?;
                HttpConnection::open(stream, &self.target.url.address()).await?
            }
        };
        let request = self.request(body)?;
        let (head, body) = connection.send(request).await?.into_parts();
        let body = body.collect(RESPONSE_BYTES_MAX).await.ok();
        self.open = body.is_some().then_some(connection);
        Ok(Response::from_parts(head, body.unwrap_or_default()))
    }

    fn request(&self, body: Bytes) -> Result<Request<RequestBody>, Failure> {
        let Target { url, headers, is_compressed, .. } = &self.target;
        let request = Request::post(&url.path).header(USER_AGENT, AGENT);
        let mut request = request.body(RequestBody::whole(body))?;
        let all = request.headers_mut();
        for (name, value) in headers {
            all.insert(name, value.clone());
        }
        all.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        if *is_compressed {
            all.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        Ok(request)
    }

    async fn connect(&mut self) -> Result<Box<dyn Duplex>, Failure> {
        let stream = TcpStream::connect(self.target.url.address()).await?;
        stream.set_nodelay(true)?;
        if !self.target.url.is_secure {
            return Ok(Box::new(stream));
        }
        match block_in_place(|| self.read_files()) {
            Ok(config) => self.tls = Some(Arc::new(config)),
            Err(error) => Incident::Files.note(error),
        }
        let config = self.tls.clone().ok_or("the files for TLS cannot be used")?;
        let name = ServerName::try_from(self.target.url.host.trim_matches(['[', ']']).to_owned())?;
        Ok(Box::new(TlsConnector::from(config).connect(name, stream).await?))
    }

    fn read_files(&self) -> Result<ClientConfig, Failure> {
        let roots = authorities(self.target.authorities.as_deref())?;
        match (self.target.certificate.as_deref(), self.target.key.as_deref()) {
            (Some(_), None) | (None, Some(_)) => {
                Err("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY need each other"
                    .into())
            }
            (certificate, key) => Ok(connecting(roots, certificate.zip(key))?),
        }
    }
}
