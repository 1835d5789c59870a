//! A client for unique names in a program without a node. It uses the nearest of several clusters, over HTTP.
//!
//! Each request for a name has an id, so another cluster can repeat it after a failure, and the program still learns its outcome.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{Request, Response};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use serde_json::Value;
use slipring_federation::{Owner, Put, Reading};
use slipring_http::base64;
use slipring_http_client::{Limits, NoResponse, send, send_over};
use slipring_input::address::{self, HTTP_PORT};
use slipring_model::{Error, ErrorKind};
use slipring_node::security::{Secret, system_authorities, trusting};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

/// A node gives up on a name after 5 seconds, and should be able to say so.
const LIMITS: Limits =
    Limits { connect: Duration::from_secs(2), response: Duration::from_secs(8), response_bytes: 1024 * 1024 };
/// The clusters are measured again after this time, so the client returns to one that was away.
const CHOICE_LASTS: Duration = Duration::from_secs(30);

/// A client of several clusters of one federation. It uses the nearest that answers, and the next one if that fails.
pub struct Nearest {
    ports: Vec<Port>,
    tls: Option<TlsConnector>,
    authorization: Option<String>,
    /// The index of the port in use, and the end of that choice.
    choice: Mutex<Option<(usize, Instant)>>,
}

struct Port {
    url: String,
    host: String,
    prefix: String,
    is_secure: bool,
}

impl Nearest {
    /// A client of the nodes with these HTTP addresses, such as `https://eu.example:7379`. It connects at the first request.
    ///
    /// # Errors
    /// `Invalid`: there is no address, or one is malformed.
    pub fn new(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self, Error> {
        let ports: Vec<Port> =
            urls.into_iter().map(|url| Port::parse(url.as_ref())).collect::<Result<_, _>>()?;
        if ports.is_empty() {
            return Err(invalid("the client needs the address of at least one node"));
        }
        let client = Self { ports, tls: None, authorization: None, choice: Mutex::default() };
        // A system without authorities is no error, because the program may name its own.
        let system = client.ports.iter().any(|port| port.is_secure).then(system_authorities);
        Ok(Self { tls: system.and_then(|file| connector(&file).ok()), ..client })
    }

    /// Trusts the authorities in a PEM file for addresses with `https://`, in place of those of the system.
    ///
    /// # Errors
    /// `Invalid`: the file cannot be used.
    pub fn trusting(self, file: impl AsRef<Path>) -> Result<Self, Error> {
        Ok(Self { tls: Some(connector(file.as_ref())?), ..self })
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

    /// As [`Names::put_as`](super::Names::put_as), with a random id.
    ///
    /// # Errors
    /// Those of [`Nearest::put_as`].
    pub async fn put(&self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Put, Error> {
        let id = Secret::random().ok_or_else(|| Error::unavailable("the system has no random numbers"))?;
        self.put_as(&id.token_id().to_string(), name, value).await
    }

    /// As [`Names::put_as`](super::Names::put_as).
    ///
    /// # Errors
    /// Those of that method. `Unavailable` and `OutcomeUnknown` come only after all clusters have failed.
    pub async fn put_as(
        &self,
        id: &str,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Put, Error> {
        let path = format!("/v1/names/{}?request_id={}", escaped(name.as_ref()), escaped(id.as_bytes()));
        let advised = |error: Error| match error.kind {
            ErrorKind::OutcomeUnknown if !error.message.ends_with(&format!("the id {id}")) => {
                Error::new(error.kind, format!("{}; repeat the request with the id {id}", error.message))
            }
            _ => error,
        };
        match self.ask("PUT", &path, value.as_ref()).await.map_err(advised)? {
            (201, _) => Ok(Put::Won),
            (409, body) => owner(body.get("owner")).map(Put::Stored),
            (status, body) => Err(failure(status, &body)),
        }
    }

    /// As [`Names::get`](super::Names::get).
    ///
    /// # Errors
    /// `Unavailable`: all clusters have failed.
    pub async fn get(&self, name: impl AsRef<[u8]>, reading: Reading) -> Result<Option<Owner>, Error> {
        let path = format!("/v1/names/{}?local={}", escaped(name.as_ref()), reading == Reading::Local);
        match self.ask("GET", &path, &[]).await? {
            (200, body) => owner(Some(&body)).map(Some),
            // An older release lacks this route. It sends the same status and kind as for a free name, so only the text differs.
            (404, body) if !failure(404, &body).message.contains("no such path") => Ok(None),
            (status, body) => Err(failure(status, &body)),
        }
    }

    /// Sends a request to the nearest port, and after a failure to the nearest of the others.
    async fn ask(&self, method: &str, path: &str, body: &[u8]) -> Result<(u16, Value), Error> {
        let (mut left, mut failed) = (self.ports.iter().enumerate().collect::<Vec<_>>(), None::<Error>);
        while let Some((index, port)) = self.choose(&left).await {
            let error = match self.send(port, method, path, body).await {
                Ok(response) => {
                    let (status, body) =
                        (response.status().as_u16(), serde_json::from_slice(response.body()));
                    let body = body.unwrap_or_default();
                    // After an unknown outcome, only a decision may end the request.
                    let is_open =
                        failed.as_ref().is_some_and(|error| error.kind == ErrorKind::OutcomeUnknown);
                    if matches!(status, 201 | 409) || status < 500 && !is_open {
                        return Ok((status, body));
                    }
                    failure(status, &body)
                }
                Err(NoResponse::NotConnected(reason)) => Error::unavailable(reason),
                Err(error) => Error::new(ErrorKind::OutcomeUnknown, error.to_string()),
            };
            let kind = if method == "GET" { ErrorKind::Unavailable } else { error.kind };
            let error = Error::new(kind, format!("{}: {}", port.url, error.message));
            failed = failed.filter(|earlier| earlier.kind == ErrorKind::OutcomeUnknown).or(Some(error));
            left.retain(|(other, _)| *other != index);
        }
        Err(failed.unwrap_or_else(|| {
            Error::unavailable("no node answers at any of the addresses; nothing was done")
        }))
    }

    /// The port in use, or else the first that reports to be ready.
    async fn choose<'p>(&self, ports: &[(usize, &'p Port)]) -> Option<(usize, &'p Port)> {
        let choice = self.choice.lock().filter(|(_, until)| Instant::now() < *until);
        if let Some(chosen) =
            ports.iter().find(|(index, _)| choice.is_some_and(|(chosen, _)| chosen == *index))
        {
            return Some(*chosen);
        }
        let probe = |port: (usize, &'p Port)| async move {
            let answer = timeout(LIMITS.connect, self.send(port.1, "GET", "/readyz", &[])).await;
            (matches!(answer, Ok(Ok(response)) if response.status().is_success()), port)
        };
        let mut probes: FuturesUnordered<_> = ports.iter().copied().map(probe).collect();
        while let Some((is_ready, port)) = probes.next().await {
            // The request to the last port tells the reason of its failure.
            if is_ready || probes.is_empty() {
                *self.choice.lock() = Some((port.0, Instant::now() + CHOICE_LASTS));
                return Some(port);
            }
        }
        None
    }

    async fn send(
        &self,
        port: &Port,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<Response<Bytes>, NoResponse> {
        let unsent = |error: &dyn std::fmt::Display| NoResponse::NotConnected(error.to_string());
        let request = Request::builder().method(method).uri(format!("{}{path}", port.prefix));
        let request =
            self.authorization.iter().fold(request, |request, login| request.header("authorization", login));
        let request = request.body(body.to_vec()).map_err(|error| unsent(&error))?;
        if !port.is_secure {
            return send(&port.host, request, &LIMITS).await;
        }
        let tls = self
            .tls
            .as_ref()
            .ok_or_else(|| unsent(&"the system trusts no authority: name one with `trusting`"))?;
        let name = port.host.rsplit_once(':').map_or("", |(name, _)| name.trim_matches(['[', ']']));
        let name = ServerName::try_from(name.to_owned()).map_err(|error| unsent(&error))?;
        let opening = async { tls.connect(name, TcpStream::connect(&port.host).await?).await };
        let stream = timeout(LIMITS.connect, opening).await.map_err(|error| unsent(&error))?;
        send_over(stream.map_err(|error| unsent(&error))?, &port.host, request, &LIMITS).await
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
        Ok(Self { url: url.trim().to_owned(), host, prefix, is_secure: parsed.scheme == "https" })
    }
}

fn connector(file: &Path) -> Result<TlsConnector, Error> {
    Ok(Arc::new(trusting(file, None).map_err(|error| invalid(&error.to_string()))?).into())
}

fn owner(described: Option<&Value>) -> Result<Owner, Error> {
    let read = || {
        let text = |field| described?.get(field)?.as_str();
        let value = text("value").map(|text| text.as_bytes().to_vec());
        let value = value.or_else(|| base64::decode(text("value_base64")?.as_bytes()))?;
        let mut owner = Owner::default();
        (owner.value, owner.region) = (value.into(), text("region")?.to_owned());
        (owner.cluster, owner.node) = (text("cluster")?.parse().ok()?, text("node")?.parse().ok()?);
        owner.at_ms = described?.get("at_ms")?.as_u64()?;
        Some(owner)
    };
    read().ok_or_else(|| {
        Error::new(ErrorKind::Internal, "the response is not that of a node; check the addresses")
    })
}

fn failure(status: u16, body: &Value) -> Error {
    let told = body.pointer("/error/message").and_then(Value::as_str);
    let kind = match status {
        401 | 403 => ErrorKind::Forbidden,
        429 => ErrorKind::Overloaded,
        ..500 => ErrorKind::Invalid,
        503 if told.is_some() => ErrorKind::Unavailable,
        // A proxy may have passed the request on.
        _ => ErrorKind::OutcomeUnknown,
    };
    Error::new(kind, told.map_or_else(|| format!("the response has status {status}"), str::to_owned))
}

fn escaped(bytes: &[u8]) -> String {
    percent_encoding::percent_encode(bytes, percent_encoding::NON_ALPHANUMERIC).to_string()
}

fn invalid(problem: &str) -> Error {
    Error::new(ErrorKind::Invalid, problem.to_owned())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// A cluster at a distance, which is always ready. Returns its address, and the status of its answers about names.
    async fn cluster(distance: Duration, status: u16) -> (String, Arc<AtomicU16>) {
        let (listener, status) =
            (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(AtomicU16::new(status)));
        let (address, shared) = (listener.local_addr().unwrap().to_string(), Arc::clone(&status));
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 1024];
                drop(stream.read(&mut request).await);
                let status = if request.starts_with(b"GET /readyz") { 200 } else { shared.load(Relaxed) };
                tokio::time::sleep(distance).await;
                drop(
                    stream
                        .write_all(format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n").as_bytes())
                        .await,
                );
            }
        });
        (address, status)
    }

    const FAR: Duration = Duration::from_millis(500);

    #[tokio::test]
    async fn nearer_cluster_is_used_until_it_fails() {
        let ((far, _), (near, near_status)) = (cluster(FAR, 201).await, cluster(Duration::ZERO, 201).await);
        let client = Nearest::new([&far, &near]).unwrap();
        assert_eq!((client.put("a", "").await, client.current()), (Ok(Put::Won), Some(&*near)));
        near_status.store(504, Relaxed);
        assert_eq!((client.put("b", "").await, client.current()), (Ok(Put::Won), Some(&*far)));
    }

    #[tokio::test]
    async fn later_refusal_does_not_hide_an_unknown_outcome() {
        let ((far, _), (near, _)) = (cluster(FAR, 401).await, cluster(Duration::ZERO, 504).await);
        let error = Nearest::new([&far, &near]).unwrap().put_as("first", "a", "").await.unwrap_err();
        assert_eq!(error.kind, ErrorKind::OutcomeUnknown);
        assert!(error.message.ends_with("with the id first"), "{error}");
    }
}
