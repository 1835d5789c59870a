//! Requests to the HTTP port of a node.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use http::{Request, Response, Uri};
use rustls::ClientConfig;
use slipring_discovery::http::{Limits, NoResponse, send, send_over};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::{credentials, tls};

/// The time limit for a connection.
const CONNECT_TIME: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Whether a URL asks for TLS.
pub(crate) fn is_secure(url: &str) -> bool {
    url.split_once("://").is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("https"))
}

/// The HTTP port of one node.
pub(crate) struct HttpPort {
    url: String,
    /// The time limit for a response.
    timeout: Duration,
}

impl HttpPort {
    /// The port with this URL. `http://` may be missing.
    pub(crate) fn new(url: &str, timeout: Duration) -> Self {
        let scheme = if url.contains("://") { "" } else { "http://" };
        Self { url: format!("{scheme}{}", url.trim_end_matches('/')), timeout }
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
        let url: Uri = format!("{}{path}", self.url).parse().with_context(|| self.not_found())?;
        let (Some("http" | "https"), Some(host)) = (url.scheme_str(), url.host()) else {
            bail!("{}: its URL must begin with http:// or https://", self.not_found())
        };
        let usual_port = if url.scheme_str() == Some("https") { 443 } else { 80 };
        let host = format!("{host}:{}", url.port_u16().unwrap_or(usual_port));
        let path = url.path_and_query().map_or("/", |path| path.as_str());
        let request = Request::builder().method(method).uri(path).header("content-type", kind);
        let request = match credentials::authorization() {
            Some(secret) => request.header("authorization", secret),
            None => request,
        };
        let request = request.body(body.to_vec())?;
        let limits = Limits {
            connect: CONNECT_TIME.min(self.timeout),
            response: self.timeout,
            response_bytes: RESPONSE_BYTES_MAX,
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let response = match (is_secure(&self.url), tls::of_clients()) {
            (true, Some(config)) => {
                let stream = runtime.block_on(self.connect_with_tls(config, &host, limits.connect))?;
                runtime.block_on(send_over(stream, &host, request, &limits))
            }
            // Without TLS, the request would show the password.
            (true, None) => bail!("{}: TLS is not set up", self.not_found()),
            (false, _) => runtime.block_on(send(&host, request, &limits)),
        };
        Ok(response.map_err(|error| self.failed(method, error))?.map(|body| body.to_vec()))
    }

    async fn connect_with_tls(
        &self,
        config: Arc<ClientConfig>,
        host: &str,
        limit: Duration,
    ) -> anyhow::Result<TlsStream<TcpStream>> {
        let name = tls::name_in(host).map_err(anyhow::Error::msg).with_context(|| self.not_found())?;
        let connect =
            async { TlsConnector::from(config).connect(name, TcpStream::connect(host).await?).await };
        let late = |_| anyhow!("no connection within {limit:?}").context(self.not_found());
        timeout(limit, connect).await.map_err(late)?.map_err(|error| {
            match error.get_ref().and_then(|cause| cause.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(_)) => anyhow!(
                    "cannot trust the node at {}: {error}; name its authority with --ca, use a host name of its \
                     certificate in --node, or give the node a new certificate",
                    self.url
                ),
                _ => anyhow::Error::new(error).context(self.not_found()),
            }
        })
    }

    fn not_found(&self) -> String {
        format!("cannot connect to a node at {}; set another address with --node", self.url)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheme_of_an_address_is_optional_and_only_http_is_known() {
        let port = |url: &str| HttpPort::new(url, CONNECT_TIME);
        for url in ["127.0.0.1:7379", "127.0.0.1:7379/", "http://127.0.0.1:7379"] {
            assert_eq!(port(url).url, "http://127.0.0.1:7379");
        }
        assert!(is_secure("HTTPS://a.example") && !is_secure("http://a.example/?u=https://b"));
        for url in ["https://a.example/", "HTTPS://a.example/", "ftp://a.example", "http://", "a b"] {
            let error = port(url).ask("GET", "/", &[]).expect_err("no node");
            assert!(format!("{error:#}").contains("--node"), "{url}: {error:#}");
        }
    }
}
