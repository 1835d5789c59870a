//! Requests to the HTTP port of a node.

mod events;
mod regions;
mod release;
mod transfer;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use http::{Request, Response};
use rustls::ClientConfig;
use slipring_apps::regions::{Effect, Outcome};
use slipring_client::local::{LocalNode, Question};
use slipring_client::{credentials, tls};
use slipring_discovery::without_password;
use slipring_http_client::{Duplex, Limits, NoResponse, connect, send_over};
use slipring_input::address::{self, HTTP_PORT, Url};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::Runtime;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

pub(crate) use events::{Events, Subscribed};
use regions::Regions;

/// The address of a node with the default settings.
pub(crate) const DEFAULT_URL: &str = "http://127.0.0.1:7379";
/// The time limit for a connection.
const CONNECT_TIME: Duration = Duration::from_secs(5);
/// A page of a backup may contain the largest cell.
const RESPONSE_BYTES_MAX: usize = slipring_model::limits::CELL_FRAME_BYTES_MAX;

/// Whether a URL asks for TLS.
pub(crate) fn is_secure(url: &str) -> bool {
    url.trim().split_once("://").is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("https"))
}

/// The HTTP port of one node, or of the nearest of several.
#[derive(Clone)]
pub(crate) struct HttpPort {
    url: String,
    /// Whether no address was given, so that the user's node on this machine counts.
    is_default: bool,
    /// The time limit for a response.
    timeout: Duration,
    /// Present if the URL is a list, and the command accepts one.
    regions: Option<Arc<Regions>>,
}

/// A request without its destination.
struct Asking<'a> {
    method: &'a str,
    path: &'a str,
    kind: &'a str,
    body: &'a [u8],
}

/// A request with its connection.
struct Opened {
    stream: Box<dyn Duplex>,
    host: String,
    request: Request<Vec<u8>>,
}

impl HttpPort {
    /// The port with this URL. Its scheme and port may be missing. `None` is the node on this machine.
    pub(crate) fn new(url: Option<&str>, timeout: Duration) -> Self {
        let (is_default, url) = (url.is_none(), url.unwrap_or(DEFAULT_URL));
        Self { url: url.trim().trim_end_matches('/').to_owned(), is_default, timeout, regions: None }
    }

    /// The URL of the port.
    pub(crate) fn url(&self) -> &str {
        self.regions.as_ref().and_then(|regions| regions.chosen.get()).unwrap_or(&self.url)
    }

    /// The ports of a URL that is a list with commas.
    pub(crate) fn each(&self) -> Vec<Self> {
        let urls = self.url.split(',').filter(|url| !url.trim().is_empty());
        urls.map(|url| Self { is_default: self.is_default, ..Self::new(Some(url), self.timeout) }).collect()
    }

    /// The same port, with a time limit that is computed from this one.
    pub(crate) fn with_timeout(&self, timeout: impl FnOnce(Duration) -> Duration) -> Self {
        Self { timeout: timeout(self.timeout), ..self.clone() }
    }

    /// The user's node on this machine, if requests go to its local socket.
    pub(crate) fn local(&self) -> Option<LocalNode> {
        self.is_default.then(|| LocalNode::find(credentials::has_login())).flatten()
    }

    /// Sends a request and waits for the response.
    pub(crate) fn ask(&self, method: &str, path: &str, body: &[u8]) -> anyhow::Result<Response<Vec<u8>>> {
        let kind = if method == "PUT" { "application/octet-stream" } else { "application/json" };
        self.ask_as(kind, (method, path), body)
    }

    /// Like [`HttpPort::ask`], with the content type of the body.
    pub(crate) fn ask_as(
        &self,
        kind: &str,
        (method, path): (&str, &str),
        body: &[u8],
    ) -> anyhow::Result<Response<Vec<u8>>> {
        let effect = if matches!(method, "GET" | "HEAD") { Effect::Read } else { Effect::Write };
        self.send(&Asking { method, path, kind, body }, effect)
    }

    /// Sends a `PUT` with an id, which another cluster may repeat after an unknown outcome.
    pub(crate) fn put_idempotent(&self, path: &str, body: &[u8]) -> anyhow::Result<Response<Vec<u8>>> {
        self.send(
            &Asking { method: "PUT", path, kind: "application/octet-stream", body },
            Effect::IdempotentWrite,
        )
    }

    fn send(&self, asking: &Asking<'_>, effect: Effect) -> anyhow::Result<Response<Vec<u8>>> {
        match &self.regions {
            Some(regions) => self.ask_nearest(regions, asking, effect),
            None => self.attempt(asking).1,
        }
    }

    /// Sends a request to the one node of this port.
    fn attempt(&self, asking: &Asking<'_>) -> (Outcome, anyhow::Result<Response<Vec<u8>>>) {
        let open = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            anyhow::Ok((self.open(&runtime, asking, self.limits().connect)?, runtime))
        };
        let (opened, runtime) = match open() {
            Ok(opened) => opened,
            Err(error) => return (Outcome::Unavailable, Err(error)),
        };
        let response = match self.exchange(&runtime, opened, asking.method) {
            Ok(response) => response,
            Err(error) => return (Outcome::Unknown, Err(error)),
        };
        let status = response.status().as_u16();
        let outcome = Outcome::of_response(status, response.body());
        (outcome, self.check_tls(status, response.body()).map(|()| response))
    }

    fn limits(&self) -> Limits {
        Limits {
            connect: CONNECT_TIME.min(self.timeout),
            response: self.timeout,
            response_bytes: RESPONSE_BYTES_MAX,
        }
    }

    /// Sends an opened request, and reads its whole response.
    fn exchange(&self, runtime: &Runtime, opened: Opened, method: &str) -> anyhow::Result<Response<Vec<u8>>> {
        let Opened { stream, host, request } = opened;
        let response = runtime.block_on(send_over(stream, &host, request, &self.limits()));
        Ok(response.map_err(|error| self.failed(method, error))?.map(|body| body.to_vec()))
    }

    /// Fails if a response says that the port needs TLS. Released nodes send no kind with it, so these words are protocol.
    pub(crate) fn check_tls(&self, status: u16, body: &[u8]) -> anyhow::Result<()> {
        if status == 400 && body.starts_with(b"this port needs TLS") {
            bail!(
                "the node at {} needs TLS; use https:// in --node, and name its authority with --ca",
                self.url
            );
        }
        Ok(())
    }

    /// Opens the connection for a request, unless this command line would misread the node.
    fn open(&self, runtime: &Runtime, asking: &Asking<'_>, limit: Duration) -> anyhow::Result<Opened> {
        self.check_release(runtime, asking.path)?;
        self.open_unchecked(runtime, asking, limit)
    }

    fn open_unchecked(
        &self,
        runtime: &Runtime,
        asking: &Asking<'_>,
        limit: Duration,
    ) -> anyhow::Result<Opened> {
        // Each request looks for the node again, because a command may wait for its start. That blocks, so it is in no task.
        if let Some((stream, token)) = self.local().and_then(|node| node.connect(Question::Http).ok()) {
            let login = credentials::authorization().or(token.map(|token| format!("Bearer {token}")));
            stream.set_nonblocking(true)?;
            let stream = Box::new(runtime.block_on(async { UnixStream::from_std(stream) })?);
            return Ok(Opened { stream, host: "127.0.0.1".to_owned(), request: asking.request("", login)? });
        }
        runtime.block_on(self.open_url(asking, limit))
    }

    async fn open_url(&self, asking: &Asking<'_>, limit: Duration) -> anyhow::Result<Opened> {
        let (stream, host) = self.connect(limit).await?;
        let prefix = address::url(&self.url).map_or("", |url| url.path);
        Ok(Opened { stream, host, request: asking.request(prefix, credentials::authorization())? })
    }

    /// The `host:port` of the URL, and the one to try if that fails.
    fn hosts(&self) -> anyhow::Result<[String; 2]> {
        ensure!(
            !self.url.contains(','),
            "--node has several addresses, which only the commands for data accept; name one node for this command"
        );
        let invalid = |problem| anyhow!("--node {problem}");
        let Url { scheme, address, .. } = address::url(&self.url).map_err(invalid)?;
        // Without a port, the address may be that of a node or that of a proxy before it.
        let ports = match scheme.as_str() {
            "" => [HTTP_PORT, 80],
            "http" => [80, HTTP_PORT],
            "https" => [443, HTTP_PORT],
            _ => return Err(invalid("must begin with http:// or https://")),
        };
        Ok(ports.map(|port| address.with_port(port)))
    }

    /// Opens a stream to the URL, with TLS for `https://`. Also returns its `host:port`.
    pub(crate) async fn connect(&self, limit: Duration) -> anyhow::Result<(Box<dyn Duplex>, String)> {
        let [first, second] = self.hosts()?;
        let (host, stream) = match connect(&first, limit).await {
            Err(error) if first != second => (&second, connect(&second, limit).await.or(Err(error))),
            stream => (&first, stream),
        };
        let stream = stream.with_context(|| self.not_found())?;
        stream.set_nodelay(true)?;
        let stream: Box<dyn Duplex> = match (is_secure(&self.url), tls::of_clients()) {
            (true, Some(config)) => Box::new(self.shake_hands(config, (host, stream), limit).await?),
            // Without TLS, the request would show the password.
            (true, None) => bail!("{}: TLS is not set up", self.not_found()),
            (false, _) => Box::new(stream),
        };
        Ok((stream, host.clone()))
    }

    async fn shake_hands(
        &self,
        config: Arc<ClientConfig>,
        (host, stream): (&str, TcpStream),
        limit: Duration,
    ) -> anyhow::Result<TlsStream<TcpStream>> {
        let name = tls::name_in(host).map_err(anyhow::Error::msg).with_context(|| self.not_found())?;
        let late = |_| anyhow!("no connection within {limit:?}").context(self.not_found());
        let url = &self.url;
        timeout(limit, TlsConnector::from(config).connect(name, stream)).await.map_err(late)?.map_err(|error| {
            match error.get_ref().and_then(|cause| cause.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(_)) => anyhow!(
                    "cannot trust the node at {url}: {error}; name its authority with --ca, use a host name of its \
                     certificate in --node, or give the node a new certificate"
                ),
                Some(rustls::Error::InvalidMessage(_)) => anyhow!("the node at {url} has no TLS; use http:// in --node"),
                _ => anyhow::Error::new(error).context(self.not_found()),
            }
        })
    }

    fn not_found(&self) -> String {
        format!(
            "cannot connect to a node at {}; set another address with --node",
            without_password(&self.url)
        )
    }

    /// The error for a request without a response.
    fn failed(&self, method: &str, error: NoResponse) -> anyhow::Error {
        let (reason, remedy) = match &error {
            NoResponse::NotConnected(_) => return anyhow::Error::new(error).context(self.not_found()),
            NoResponse::Late(time) => (
                format!("did not respond within {} s", time.as_secs()),
                ", or a longer limit with --answer-within",
            ),
            // In TLS 1.3, a node refuses the certificate of a client after the client's handshake has ended.
            NoResponse::Broken(error) if is_secure(&self.url) => (
                format!("sent no valid response ({error})"),
                ", or show a valid certificate with --cert and --key if the node has --tls-client-ca",
            ),
            NoResponse::Broken(error) => (format!("sent no valid response ({error})"), ""),
        };
        let outcome = match method {
            "GET" => "",
            _ => "the request may still have taken effect, so check before you repeat it; ",
        };
        let url = &self.url;
        anyhow::anyhow!("the node at {url} {reason}; {outcome}use another node with --node{remedy}")
    }
}

impl Asking<'_> {
    fn request(&self, prefix: &str, login: Option<String>) -> anyhow::Result<Request<Vec<u8>>> {
        let request = Request::builder().method(self.method).uri(format!("{prefix}{}", self.path));
        let request =
            login.into_iter().fold(request, |request, login| request.header("authorization", login));
        Ok(request.header("content-type", self.kind).body(self.body.to_vec())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_address_names_its_flag() {
        assert!(is_secure("HTTPS://a.example") && !is_secure("http://a.example/?u=https://b"));
        for url in ["ftp://a.example", "http://", "a b", "7379"] {
            let error = HttpPort::new(Some(url), CONNECT_TIME).ask("GET", "/", &[]).expect_err("no node");
            assert!(error.to_string().starts_with("--node "), "{url}: {error:#}");
        }
    }
}
