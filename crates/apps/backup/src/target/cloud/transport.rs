//! Carries the requests of `object_store` and of the AWS SDK over the pooled connections of `reqwest`.
//!
//! Their own clients limit the whole time of a request, and would end a slow transfer. This one limits silence.
//!
//! Invariant: no error contains the path or the query of a URL, because these may contain a signature.
//! Invariant: a metadata service is asked only if a setting names it, and never through a proxy, which would return the identity
//! of its own machine.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HeaderValue};
use http::{Method, Request, Response};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use slipring_security::{connecting, trusting};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::rustls::{self, RootCertStore};

use super::proxy::Proxy;
use super::rejection::{Meaning, Rejection};
use super::{AnyError, causes, chain};

/// The longest response that is no file: a page of a list, a token, or the text of an error.
const DOCUMENT_BYTES_MAX: u64 = 16 << 20;
/// An upload shows its progress in pieces of this size.
const PIECE_BYTES: usize = 16 * 1024;
/// The buffers of the system take up to this many bytes of an upload at once, and hide their progress.
const BUFFERED_BYTES_MAX: usize = 4 << 20;
/// Each such amount of buffered bytes may take the time limit once more.
const BUFFERED_BYTES_PER_LIMIT: usize = 1 << 20;
/// S3 closes an idle connection after about 20 s. A request that meets the closing loses an attempt.
const IDLE_TIME: Duration = Duration::from_secs(15);
/// The metadata services of Google and of Azure answer only requests with one of these headers.
const METADATA_HEADERS: [&str; 2] = ["metadata-flavor", "metadata"];

/// An extension of a request for a file. The response ends early once it has more bytes.
#[derive(Clone, Copy)]
pub(super) struct BytesMax(pub(super) u64);

/// An extension of a request with the value of its header `Content-MD5`, which `object_store` cannot set.
#[derive(Clone)]
pub(super) struct ContentMd5(pub(super) String);

pub(super) struct TransportSettings {
    /// The name of the service in errors.
    pub(super) service: &'static str,
    /// The time limit for silence.
    pub(super) patience: Duration,
    /// The file with the CAs to trust instead of the system's.
    pub(super) authorities: Option<PathBuf>,
    /// The variable that names such a file.
    pub(super) authorities_variable: &'static str,
    /// The error for a request with one of the `METADATA_HEADERS`. `None` allows those.
    pub(super) metadata_refusal: Option<&'static str>,
}

#[derive(Clone)]
pub(super) struct Transport(Arc<Shared>);

struct Shared {
    settings: TransportSettings,
    /// Each is made at its first use, because a machine that uses only HTTP may have no CAs.
    clients: Mutex<BTreeMap<Route, reqwest::Client>>,
    has_seen_versions: AtomicBool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    proxy: Option<Proxy>,
    needs_tls: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProxyUse {
    ByVariables,
    Never,
}

/// The failure of one attempt.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(super) struct RequestError {
    text: String,
    meaning: Meaning,
}

/// A body that notes when the connection has last taken a piece of it.
struct Upload {
    rest: Bytes,
    moved_at: Arc<Mutex<Instant>>,
}

impl Transport {
    pub(super) fn new(settings: TransportSettings) -> Self {
        Self(Arc::new(Shared {
            settings,
            clients: Mutex::default(),
            has_seen_versions: AtomicBool::new(false),
        }))
    }

    pub(super) fn service(&self) -> &'static str {
        self.0.settings.service
    }

    pub(super) fn patience(&self) -> Duration {
        self.0.settings.patience
    }

    /// Whether a response has shown that the bucket keeps deleted files as versions.
    pub(super) fn has_seen_versions(&self) -> bool {
        self.0.has_seen_versions.load(Ordering::Relaxed)
    }

    /// Makes one attempt, and returns the whole response, whatever its status.
    pub(super) async fn exchange(
        &self,
        request: Request<Bytes>,
        proxy_use: ProxyUse,
    ) -> Result<Response<Bytes>, RequestError> {
        let server = request.uri().authority().map_or_else(String::new, ToString::to_string);
        let proxy = match proxy_use {
            ProxyUse::ByVariables => Proxy::for_server(request.uri()).map_err(RequestError::lasting)?,
            ProxyUse::Never => None,
        };
        let is_secure = request.uri().scheme_str() == Some("https");
        let needs_tls = is_secure || proxy.as_ref().is_some_and(|proxy| proxy.url.scheme() == "https");
        let route = Route { proxy, needs_tls };
        let client = self.client(&route).map_err(RequestError::lasting)?;

        let response = self.transfer(&client, request).await.map_err(|error| {
            let advice = match (&route.proxy, error.meaning) {
                (Some(proxy), _) => proxy.advice(),
                (None, Meaning::Transient) => "check the endpoint and the network".to_owned(),
                (None, _) => {
                    format!(
                        "check the endpoint, that its server speaks TLS, and the CAs in {}",
                        self.0.settings.authorities_variable
                    )
                }
            };
            RequestError { text: format!("the request to {server} has failed: {error}; {advice}"), ..error }
        })?;
        // A proxy reads a plain request, and may answer it itself.
        if let Some(proxy) = route.proxy.filter(|_| !is_secure && !response.status().is_success()) {
            let rejection = Rejection::of(&response);
            if !rejection.has_code() {
                let text = format!("the proxy answers {}; {}", response.status(), proxy.advice());
                let is_transient = rejection.meaning() == Meaning::Transient;
                return Err(if is_transient {
                    RequestError::transient(text)
                } else {
                    RequestError::lasting(text)
                });
            }
        }
        Ok(response)
    }

    fn client(&self, route: &Route) -> Result<reqwest::Client, String> {
        let mut clients = self.0.clients.lock().expect("no holder of the lock panics");
        if let Some(client) = clients.get(route) {
            return Ok(client.clone());
        }
        let TransportSettings { authorities, authorities_variable, patience, .. } = &self.0.settings;
        let tls = match route.needs_tls {
            true => trusting(authorities.as_deref(), None),
            false => connecting(RootCertStore::empty(), None),
        };
        let tls =
            tls.map_err(|error| format!("TLS needs CAs to trust, as in {authorities_variable}: {error}"))?;
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .user_agent(concat!("slipring/", env!("CARGO_PKG_VERSION")))
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(*patience)
            .pool_idle_timeout(IDLE_TIME)
            .no_proxy();
        if let Some(proxy) = &route.proxy {
            builder = builder.proxy(reqwest::Proxy::all(proxy.url.clone()).map_err(|_| proxy.advice())?);
        }
        let client = builder.build().map_err(|error| causes(&error))?;
        clients.insert(route.clone(), client.clone());
        Ok(client)
    }

    async fn transfer(
        &self,
        client: &reqwest::Client,
        request: Request<Bytes>,
    ) -> Result<Response<Bytes>, RequestError> {
        let (head, body) = request.into_parts();
        let file_bytes_max = head.extensions.get::<BytesMax>().map(|limit| limit.0);
        let buffered = body.len().min(BUFFERED_BYTES_MAX) as f64 / BUFFERED_BYTES_PER_LIMIT as f64;
        let response_limit = self.patience().mul_f64(1.0 + buffered);
        let moved_at = Arc::new(Mutex::new(Instant::now()));
        let deadline = || *moved_at.lock().expect("no holder of the lock panics") + response_limit;

        let mut builder = client.request(head.method.clone(), head.uri.to_string()).headers(head.headers);
        if !body.is_empty() || head.method == Method::PUT {
            builder =
                builder.body(reqwest::Body::wrap(Upload { rest: body, moved_at: Arc::clone(&moved_at) }));
        }
        let mut sending = pin!(builder.send());
        let mut response = loop {
            match timeout_at(deadline(), &mut sending).await {
                Ok(response) => break response?,
                Err(_) if deadline() > Instant::now() => {}
                Err(_) => return Err(RequestError::silence(response_limit)),
            }
        };

        let file_bytes_max = file_bytes_max.filter(|_| response.status().is_success());
        let bytes_max = file_bytes_max.unwrap_or(DOCUMENT_BYTES_MAX);
        let mut content = Vec::with_capacity(response.content_length().unwrap_or(0).min(bytes_max) as usize);
        while content.len() as u64 <= bytes_max {
            match timeout(self.patience(), response.chunk()).await {
                Ok(piece) => match piece? {
                    Some(piece) => content.extend_from_slice(&piece),
                    None => break,
                },
                Err(_) => return Err(RequestError::silence(self.patience())),
            }
        }
        if file_bytes_max.is_none() && content.len() as u64 > bytes_max {
            return Err(RequestError::lasting(format!("the response has over {DOCUMENT_BYTES_MAX} bytes")));
        }
        let mut whole = Response::new(Bytes::from(content));
        *whole.status_mut() = response.status();
        *whole.headers_mut() = std::mem::take(response.headers_mut());
        // The response may have come in chunks, or may have been cut at its limit.
        let length = HeaderValue::from(whole.body().len());
        whole.headers_mut().insert(CONTENT_LENGTH, length);
        Ok(whole)
    }

    /// As [`Self::exchange`], for `object_store`. Any status but a success is an error.
    async fn serve(&self, request: HttpRequest) -> Result<HttpResponse, RequestError> {
        let (mut head, body) = request.into_parts();
        let is_for_metadata = METADATA_HEADERS.iter().any(|name| head.headers.contains_key(*name));
        if let Some(refusal) = self.0.settings.metadata_refusal.filter(|_| is_for_metadata) {
            return Err(RequestError::lasting(refusal.to_owned()));
        }
        if let Some(ContentMd5(checksum)) = head.extensions.get() {
            head.headers.insert("content-md5", checksum.parse().expect("base64 is valid in a header"));
        }
        let body = body.collect().await.map_err(|error| RequestError::lasting(error.to_string()))?.to_bytes();
        let proxy_use = if is_for_metadata { ProxyUse::Never } else { ProxyUse::ByVariables };
        let response = self.exchange(Request::from_parts(head, body), proxy_use).await?;
        if !response.status().is_success() {
            let rejection = Rejection::of(&response);
            let text = format!("{} answers {rejection}", self.service());
            return Err(RequestError { text, meaning: rejection.meaning() });
        }
        let headers = response.headers();
        if headers.get("x-amz-delete-marker").is_some_and(|is_marker| is_marker == "true")
            || headers.contains_key("x-ms-version-id")
        {
            self.0.has_seen_versions.store(true, Ordering::Relaxed);
        }
        Ok(response.map(Into::into))
    }
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, text: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        text.write_str(self.service())
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.serve(request).await.map_err(|error| {
            // The library always repeats the first kind, and never the second. Every request of a backup is idempotent.
            let is_transient = error.meaning == Meaning::Transient;
            HttpError::new(if is_transient { HttpErrorKind::Request } else { HttpErrorKind::Unknown }, error)
        })
    }
}

impl RequestError {
    pub(super) fn meaning(&self) -> Meaning {
        self.meaning
    }

    fn lasting(text: String) -> Self {
        Self { text, meaning: Meaning::Other }
    }

    fn transient(text: String) -> Self {
        Self { text, meaning: Meaning::Transient }
    }

    fn silence(limit: Duration) -> Self {
        Self::transient(format!("the server did not respond for {:.0} s", limit.as_secs_f64()))
    }
}

impl From<reqwest::Error> for RequestError {
    fn from(error: reqwest::Error) -> Self {
        let error = error.without_url();
        // The outer errors only name the layers of the library.
        let text = chain(&error).last().map_or_else(String::new, ToString::to_string);
        if error.is_builder() || chain(&error).any(is_from_tls) {
            Self::lasting(text)
        } else {
            Self::transient(text)
        }
    }
}

/// Whether TLS has failed, as with a wrong certificate. The `source` of an I/O error skips the error that it wraps.
fn is_from_tls(error: &AnyError) -> bool {
    let wrapped = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
    error.is::<rustls::Error>() || wrapped.is_some_and(|wrapped| is_from_tls(wrapped))
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        *self.moved_at.lock().expect("no holder of the lock panics") = Instant::now();
        let length = self.rest.len().min(PIECE_BYTES);
        Poll::Ready((length > 0).then(|| Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}
