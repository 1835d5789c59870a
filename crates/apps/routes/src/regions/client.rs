//! The client of a program without a node. It uses the nearest of several clusters, over HTTP.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use axum::http::{Request, Response, Version};
use bytes::Bytes;
use parking_lot::Mutex;
use slipring_http::base64;
use slipring_http_client::{Duplex, Limits, NoResponse, connect, send_over};
use slipring_input::address::{self, HTTP_PORT};
use slipring_model::limits::VALUE_BYTES_MAX;
use slipring_model::{Error, ErrorKind};
use slipring_node::security::trusting;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::failover::{Effect, Failover, Outcome, error_field, nearest};
use super::idle::IdleConnections;
use super::scope::KnownScopes;

const PROBE_PATH: &str = "/readyz";
const LIMITS: Limits = Limits {
    connect: Duration::from_secs(2),
    // A node gives up on a name after 5 seconds, and should be able to say so.
    response: Duration::from_secs(8),
    // In JSON, a byte of a value takes up to four bytes.
    response_bytes: 5 * VALUE_BYTES_MAX,
};
/// The clusters are measured again after this time, so the client returns to one that was away.
const CHOICE_LASTS: Duration = Duration::from_secs(30);

/// A client of several clusters of one federation. It uses the nearest that answers, and the next one if that fails.
///
/// `put` and `get` serve unique names, and [`Nearest::bucket`] serves keys.
pub struct Nearest {
    pub(super) ports: Arc<[Port]>,
    tls: Option<TlsConnector>,
    authorization: Option<String>,
    /// The index of the port in use, and the end of that choice.
    choice: Arc<Mutex<Option<(usize, Instant)>>>,
    idle: Arc<IdleConnections>,
}

pub(super) struct Port {
    pub(super) url: String,
    pub(super) host: String,
    prefix: String,
    is_secure: bool,
    /// Whether the node has shown that its release has unique names.
    pub(super) has_names: AtomicBool,
    pub(super) scopes: KnownScopes,
}

/// The response of a node that has run or rejected a request.
pub(super) struct Answer<'c> {
    pub(super) port: &'c Port,
    pub(super) status: u16,
    pub(super) body: Bytes,
}

impl Nearest {
    /// A client of the nodes with these HTTP addresses, such as `https://eu.example:7379`. It connects at the first request.
    ///
    /// # Errors
    /// `Invalid`: there is no address, or one is malformed.
    pub fn new(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, Error> {
        let ports: Arc<[Port]> =
            urls.into_iter().map(|url| Port::parse(url.as_ref())).collect::<Result<_, _>>()?;
        if ports.is_empty() {
            return Err(invalid("the client needs the address of at least one node"));
        }
        let client =
            Self { ports, tls: None, authorization: None, choice: Arc::default(), idle: Arc::default() };
        // A system without authorities is no error, because the program may name its own.
        let system = client.ports.iter().any(|port| port.is_secure).then(|| connector(None));
        Ok(Self { tls: system.and_then(Result::ok), ..client })
    }

    /// Trusts the authorities in a PEM file for addresses with `https://`, in place of those of the system.
    ///
    /// # Errors
    /// `Invalid`: the file cannot be used.
    pub fn trusting(self, file: impl AsRef<Path>) -> Result<Self, Error> {
        Ok(Self { tls: Some(connector(Some(file.as_ref()))?), idle: Arc::default(), ..self })
    }

    /// Logs in as a user. Each cluster has users of its own, so all need this one.
    #[must_use]
    pub fn login(self, user: &str, password: &str) -> Self {
        let pair = base64::encode(format!("{user}:{password}").as_bytes());
        Self { authorization: Some(format!("Basic {pair}")), ..self }
    }

    /// The address in use. `None` before the first request.
    #[must_use]
    pub fn current(&self) -> Option<&str> {
        self.choice.lock().and_then(|(index, _)| self.ports.get(index)).map(|port| port.url.as_str())
    }

    /// A client with the same choice of a node, and the same connections.
    pub(super) fn share(&self) -> Self {
        Self {
            ports: Arc::clone(&self.ports),
            tls: self.tls.clone(),
            authorization: self.authorization.clone(),
            choice: Arc::clone(&self.choice),
            idle: Arc::clone(&self.idle),
        }
    }

    /// Sends a request to the nearest port, and to others as far as its effect allows. `bucket` is the escaped name of the
    /// bucket that it uses.
    pub(super) async fn ask(
        &self,
        effect: Effect,
        bucket: Option<&str>,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<Answer<'_>, Error> {
        let mut failover = Failover::new(effect, self.ports.len());
        loop {
            let (index, port) =
                self.choose(failover.remaining()).await.expect("a request ends at its last address");
            let checked = match bucket.filter(|_| effect != Effect::Read) {
                Some(bucket) => self.check_write(port, bucket).await,
                None => Ok(()),
            };
            let (outcome, result) = match checked {
                Ok(()) => self.attempt(port, effect, method, path, body).await,
                Err(error) if error.kind == ErrorKind::Unavailable => (Outcome::Unavailable, Err(error)),
                Err(error) => return Err(error),
            };
            if result.is_err() {
                self.idle.close(&port.url);
                // The next request measures again.
                *self.choice.lock() = Some((index, Instant::now()));
            }
            if let Some(result) = failover.record(index, outcome, result) {
                return result;
            }
        }
    }

    /// Sends a request to one port.
    pub(super) async fn attempt<'c>(
        &self,
        port: &'c Port,
        effect: Effect,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> (Outcome, Result<Answer<'c>, Error>) {
        let (outcome, reason) = match self.send(port, method, path, body).await {
            Ok(response) => {
                let answer = Answer { port, status: response.status().as_u16(), body: response.into_body() };
                match Outcome::of_response(answer.status, &answer.body) {
                    outcome @ (Outcome::Done | Outcome::Rejected) => return (outcome, Ok(answer)),
                    outcome => (outcome, answer.message()),
                }
            }
            Err(NoResponse::NotConnected(reason)) => (Outcome::Unavailable, reason),
            Err(error) => (Outcome::Unknown, error.to_string()),
        };
        let may_have_written = outcome == Outcome::Unknown && effect != Effect::Read;
        let kind = if may_have_written { ErrorKind::OutcomeUnknown } else { ErrorKind::Unavailable };
        (outcome, Err(Error::new(kind, format!("{}: {reason}", port.url))))
    }

    /// The port in use if it is one of `remaining`, or else the nearest of those.
    async fn choose(&self, remaining: &[usize]) -> Option<(usize, &Port)> {
        let choice = *self.choice.lock();
        if let Some((index, until)) = choice
            && Instant::now() < until
            && remaining.contains(&index)
        {
            return Some((index, self.ports.get(index)?));
        }
        let index = nearest(remaining, |index| self.probe(index)).await?;
        *self.choice.lock() = Some((index, Instant::now() + CHOICE_LASTS));
        Some((index, self.ports.get(index)?))
    }

    async fn probe(&self, index: usize) -> Option<u16> {
        Some(self.send(self.ports.get(index)?, "GET", PROBE_PATH, &[]).await.ok()?.status().as_u16())
    }

    async fn send(
        &self,
        port: &Port,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<Response<Bytes>, NoResponse> {
        let is_probe = path == PROBE_PATH;
        let mut request = Request::builder().method(method).uri(format!("{}{path}", port.prefix));
        // In a probe, the check of a password would count as distance.
        if let Some(login) = self.authorization.as_ref().filter(|_| !is_probe) {
            request = request.header("authorization", login);
        }
        let request = request.body(body.to_vec()).map_err(|error| unsent(&error))?;
        // An open connection would make its node look nearer than the others.
        let open = if is_probe { None } else { self.idle.take(&port.url).await };
        let mut stream = match open {
            Some(stream) => stream,
            None => self.connect(port).await?,
        };
        let response = send_over(&mut stream, &port.host, request, &LIMITS).await?;
        // A rejection may arrive before the whole body is sent.
        let is_complete = response.status().is_success() || body.is_empty();
        let is_closing = response
            .headers()
            .get("connection")
            .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"close"));
        if is_complete && response.version() == Version::HTTP_11 && !is_closing && !is_probe {
            self.idle.put(&port.url, stream);
        }
        Ok(response)
    }

    async fn connect(&self, port: &Port) -> Result<Box<dyn Duplex>, NoResponse> {
        let stream = connect(&port.host, LIMITS.connect).await?;
        stream.set_nodelay(true).map_err(|error| unsent(&error))?;
        if !port.is_secure {
            return Ok(Box::new(stream));
        }
        let tls = self
            .tls
            .as_ref()
            .ok_or_else(|| unsent(&"the system trusts no authority: name one with `trusting`"))?;
        let name = port.host.rsplit_once(':').map_or("", |(name, _)| name.trim_matches(['[', ']']));
        let name = ServerName::try_from(name.to_owned()).map_err(|error| unsent(&error))?;
        let stream =
            timeout(LIMITS.connect, tls.connect(name, stream)).await.map_err(|error| unsent(&error))?;
        Ok(Box::new(stream.map_err(|error| unsent(&error))?))
    }
}

impl Port {
    fn parse(url: &str) -> Result<Self, Error> {
        let parsed = address::url(url).map_err(|problem| invalid(&format!("an address {problem}")))?;
        let port = match parsed.scheme.as_str() {
            _ if !parsed.login.is_empty() => {
                return Err(invalid("an address must have no login: use `login`"));
            }
            "" => HTTP_PORT,
            "http" => 80,
            "https" => 443,
            _ => return Err(invalid("an address must begin with http:// or https://")),
        };
        let (host, prefix) = (parsed.address.with_port(port), parsed.path.to_owned());
        Ok(Self {
            url: url.trim().to_owned(),
            host,
            prefix,
            is_secure: parsed.scheme == "https",
            has_names: AtomicBool::new(false),
            scopes: KnownScopes::default(),
        })
    }
}

impl Answer<'_> {
    /// The error for a status that the request does not expect.
    pub(super) fn rejection(&self) -> Error {
        let kind = match self.status {
            401 | 403 => ErrorKind::Forbidden,
            409 | 412 => ErrorKind::Conflict,
            429 => ErrorKind::Overloaded,
            _ => ErrorKind::Invalid,
        };
        Error::new(kind, self.message())
    }

    fn message(&self) -> String {
        error_field(&self.body, "message")
            .unwrap_or_else(|| format!("the response has status {}", self.status))
    }
}

fn unsent(reason: &dyn std::fmt::Display) -> NoResponse {
    NoResponse::NotConnected(reason.to_string())
}

fn connector(file: Option<&Path>) -> Result<TlsConnector, Error> {
    Ok(Arc::new(trusting(file, None).map_err(|error| invalid(&error.to_string()))?).into())
}

pub(super) fn not_of_a_node() -> Error {
    Error::new(ErrorKind::Internal, "the response is not that of a node; check the addresses")
}

pub(super) fn escaped(bytes: &[u8]) -> String {
    percent_encoding::percent_encode(bytes, percent_encoding::NON_ALPHANUMERIC).to_string()
}

pub(super) fn invalid(problem: &str) -> Error {
    Error::new(ErrorKind::Invalid, problem.to_owned())
}

impl std::fmt::Debug for Nearest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Nearest").finish_non_exhaustive()
    }
}
