//! HTTP requests to S3 and to the sources of credentials, with TLS, proxies and retries.
//!
//! Invariant: no error contains the path or the query of a URL, because these may contain a signature.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::request::Builder;
use http::{Request, Response, StatusCode, Uri, header};
use slipring_http_client::{Duplex, Limits, send_over};
use slipring_model::Backoff;
use slipring_security::trusting;
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::proxy::{Proxy, Route, refusal};

/// The attempts of one request. The backoff between two doubles.
const ATTEMPTS: u32 = 6;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
/// The longest page of a list, or text of an error.
const XML_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// The most characters that an error quotes from a field of a response.
const QUOTED_MAX: usize = 300;

pub(super) struct Client {
    authorities: Option<PathBuf>,
    tls: OnceLock<TlsConnector>,
    /// The timeout of one attempt.
    pub(super) timeout: Duration,
    runtime: Runtime,
}

impl Client {
    pub(super) fn new(authorities: Option<PathBuf>, timeout: Duration) -> Result<Self, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        Ok(Self { authorities, tls: OnceLock::new(), timeout, runtime })
    }

    /// Repeats a request while the server is busy or silent, and returns any other response. `service` is its name in errors.
    pub(super) fn send(
        &self,
        service: &str,
        request: Builder,
        body: &[u8],
        bytes_max: u64,
    ) -> Result<Response<Bytes>, String> {
        let route = request.uri_ref().map_or(Ok(Route::Direct), Route::to)?;
        self.send_by(&route, service, request, body, bytes_max)
    }

    /// The body of a short response, which must be a success.
    pub(super) fn text(&self, service: &str, request: Builder, body: &str) -> Result<String, String> {
        text_of(service, &self.send(service, request, body.as_bytes(), 0)?)
    }

    /// As [`text`](Self::text), for a metadata service. It uses no proxy, which would return the role of its own machine.
    pub(super) fn local_text(&self, service: &str, request: Builder, body: &str) -> Result<String, String> {
        text_of(service, &self.send_by(&Route::Direct, service, request, body.as_bytes(), 0)?)
    }

    fn send_by(
        &self,
        route: &Route,
        service: &str,
        request: Builder,
        body: &[u8],
        bytes_max: u64,
    ) -> Result<Response<Bytes>, String> {
        let head =
            request.body(()).map_err(|error| format!("the request to {service} is invalid: {error}"))?;
        if !matches!(head.uri().scheme_str(), Some("http" | "https")) {
            return Err(format!("the endpoint of {service} must begin with http:// or https://"));
        }
        let authority = head.uri().authority().map_or("", |authority| authority.as_str());
        let mut cause = String::new();
        for attempt in 0..ATTEMPTS {
            if attempt > 0 {
                std::thread::sleep(BACKOFF.delay_after(attempt - 1));
            }
            let request = head.clone().map(|()| body.to_vec());
            match self.runtime.block_on(self.attempt(request, authority, route.proxy(), bytes_max)) {
                Ok(response) if is_transient(&response) => cause = describe(service, &response),
                Ok(response) => return Ok(response),
                Err(error) => {
                    cause = format!("{service} at {authority}: {error}");
                    // TLS has failed, as with a wrong certificate, or the proxy forbids the request. A retry would fail too.
                    if error.kind() == io::ErrorKind::InvalidData {
                        return Err(cause + &route.advice());
                    }
                }
            }
        }
        Err(format!("{cause}, in the last of {ATTEMPTS} attempts{}", route.advice()))
    }

    /// Reads the CAs at their first use, because a machine that uses only HTTP may have none.
    fn tls(&self) -> io::Result<&TlsConnector> {
        if let Some(tls) = self.tls.get() {
            return Ok(tls);
        }
        let config = trusting(self.authorities.as_deref(), None).map_err(|error| {
            let message = format!("TLS needs authorities to trust, as in AWS_CA_BUNDLE: {error}");
            io::Error::new(io::ErrorKind::InvalidData, message)
        })?;
        Ok(self.tls.get_or_init(|| Arc::new(config).into()))
    }

    async fn attempt(
        &self,
        mut request: Request<Vec<u8>>,
        authority: &str,
        proxy: Option<&Proxy>,
        bytes_max: u64,
    ) -> io::Result<Response<Bytes>> {
        let url = request.uri().clone();
        // A proxy reads a plain request and needs its whole URL. With TLS, it only provides a tunnel.
        let forwarder = proxy.filter(|_| !is_secure(&url));
        if forwarder.is_none() {
            let path = url.path_and_query().map_or("/", |path| path.as_str());
            *request.uri_mut() = path.parse().map_err(io::Error::other)?;
        }
        if let Some(login) = forwarder.and_then(|proxy| proxy.authorization.as_ref()) {
            request
                .headers_mut()
                .insert(header::PROXY_AUTHORIZATION, login.parse().map_err(io::Error::other)?);
        }
        let response_bytes = bytes_max.max(XML_BYTES_MAX) as usize;
        let limits = Limits { connect: self.timeout, response: self.timeout, response_bytes };
        let exchange = async {
            let stream = self.connect(&url, proxy).await?;
            send_over(stream, authority, request, &limits).await.map_err(io::Error::other)
        };
        let late = |_| Err(io::Error::other(format!("it did not respond within {:?}", self.timeout)));
        let response = timeout(self.timeout, exchange).await.unwrap_or_else(late)?;
        // Every error of S3 and STS has a code, so this one is the proxy's own.
        if forwarder.is_some() && !response.status().is_success() && error_code(&response).is_none() {
            return Err(refusal(response.status()));
        }
        Ok(response)
    }

    /// The stream on which a request for `url` is sent.
    async fn connect(&self, url: &Uri, proxy: Option<&Proxy>) -> io::Result<Box<dyn Duplex>> {
        let first = proxy.map_or(url, |proxy| &proxy.url);
        // Without CAs, no connection is worth opening.
        if is_secure(first) || is_secure(url) {
            self.tls()?;
        }
        let stream = TcpStream::connect((bare_host(first), port(first))).await?;
        let mut stream = self.secured(Box::new(stream), first).await?;
        let Some(proxy) = proxy.filter(|_| is_secure(url)) else { return Ok(stream) };
        proxy.tunnel(&mut stream, &format!("{}:{}", url.host().unwrap_or_default(), port(url))).await?;
        self.secured(stream, url).await
    }

    /// Adds TLS to a stream, if the URL of its other end asks for that.
    async fn secured(&self, stream: Box<dyn Duplex>, url: &Uri) -> io::Result<Box<dyn Duplex>> {
        if !is_secure(url) {
            return Ok(stream);
        }
        let name = ServerName::try_from(bare_host(url).to_owned()).map_err(io::Error::other)?;
        Ok(Box::new(self.tls()?.connect(name, stream).await?))
    }
}

fn is_secure(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

/// The host without the brackets of an IPv6 address.
fn bare_host(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

fn port(url: &Uri) -> u16 {
    url.port_u16().unwrap_or(if is_secure(url) { 443 } else { 80 })
}

fn text_of(service: &str, response: &Response<Bytes>) -> Result<String, String> {
    if !response.status().is_success() {
        return Err(describe(service, response));
    }
    Ok(String::from_utf8_lossy(response.body()).into_owned())
}

/// Whether a later attempt may succeed. `BadDigest` means that the body was damaged on its way.
fn is_transient(response: &Response<Bytes>) -> bool {
    let status = response.status();
    let is_lasting = [StatusCode::NOT_IMPLEMENTED, StatusCode::INSUFFICIENT_STORAGE].contains(&status);
    status.is_server_error() && !is_lasting
        || status == StatusCode::TOO_MANY_REQUESTS
        || matches!(
            error_code(response),
            Some("RequestTimeout" | "BadDigest" | "Throttling" | "IDPCommunicationError")
        )
}

pub(super) fn error_code(response: &Response<Bytes>) -> Option<&str> {
    // The body of a success is a file, which may contain any text.
    if response.status().is_success() {
        return None;
    }
    element(str::from_utf8(response.body()).ok()?, "Code")
}

pub(super) fn describe(service: &str, response: &Response<Bytes>) -> String {
    let xml = String::from_utf8_lossy(response.body());
    let mut text = format!("{service} answers {}", response.status());
    for field in ["Code", "Message"].into_iter().filter_map(|name| element(&xml, name)) {
        text.push_str(": ");
        text.extend(field.chars().take(QUOTED_MAX));
    }
    text
}

/// The text of the first XML element with this name.
pub(super) fn element<'x>(xml: &'x str, name: &str) -> Option<&'x str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    rest.split_once('<').map(|(text, _)| text.trim())
}
