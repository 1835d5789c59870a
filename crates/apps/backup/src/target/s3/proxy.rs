//! The HTTP proxy that the usual variables name, if `SLIPRING_USE_PROXY` allows it.
//!
//! Machines often have these variables for other programs, so they alone must not redirect a backup.
//! Invariant: no error contains the password of a proxy.
//! Source: botocore, which reads the variables through `urllib.request` of Python.

use std::io;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::{StatusCode, Uri};
use percent_encoding::percent_decode_str;
use slipring_http_client::Duplex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::settings::variable;

const SWITCH: &str = "SLIPRING_USE_PROXY";
/// The longest response to `CONNECT`.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// The way of a request to its server.
pub(super) enum Route {
    Direct,
    /// Direct, although this variable names a proxy.
    Ignoring(String),
    Through(Proxy),
}

pub(super) struct Proxy {
    /// Without the user and the password.
    pub(super) url: Uri,
    /// The value of `Proxy-Authorization`.
    pub(super) authorization: Option<String>,
    /// The variable that names the proxy.
    variable: String,
}

impl Route {
    pub(super) fn to(server: &Uri) -> Result<Self, String> {
        let is_allowed = match variable(SWITCH).map(|value| value.to_ascii_lowercase()).as_deref() {
            Some("true" | "yes" | "on" | "1") => true,
            Some("false" | "no" | "off" | "0") | None => false,
            Some(other) => return Err(format!("{SWITCH} must be true or false, not \"{other}\"")),
        };
        if either_case("no_proxy").is_some_and(|(_, list)| is_exempt(&list, server)) {
            return Ok(Self::Direct);
        }
        match either_case(&format!("{}_proxy", server.scheme_str().unwrap_or("http"))) {
            None => Ok(Self::Direct),
            Some((name, _)) if !is_allowed => Ok(Self::Ignoring(name)),
            Some((name, address)) => Proxy::read(&name, &address).map(Self::Through).ok_or_else(|| {
                format!("{name} must be like http://HOST:PORT, or https://USER:PASSWORD@HOST:PORT with percent escapes")
            }),
        }
    }

    pub(super) fn proxy(&self) -> Option<&Proxy> {
        match self {
            Self::Through(proxy) => Some(proxy),
            Self::Direct | Self::Ignoring(_) => None,
        }
    }

    /// The end of the error of a request that has failed on this route.
    pub(super) fn advice(&self) -> String {
        match self {
            Self::Direct => String::new(),
            Self::Ignoring(name) => {
                format!("; the proxy in {name} was not used: set {SWITCH}=true to use it")
            }
            Self::Through(Proxy { url, variable, .. }) => format!(
                "; the request was for the proxy {} in {variable}: check its address, its login and its rules, or add the \
                 server to NO_PROXY",
                url.authority().map_or("", |authority| authority.as_str())
            ),
        }
    }
}

impl Proxy {
    fn read(variable: &str, address: &str) -> Option<Self> {
        let (scheme, rest) = address.split_once("://").unwrap_or(("http", address));
        let (login, host) = rest.rsplit_once('@').map_or((None, rest), |(login, host)| (Some(login), host));
        let url: Uri = format!("{scheme}://{host}").parse().ok()?;
        let has_valid_port = url.port_u16().is_some() || url.authority()?.as_str() == url.host()?;
        if !matches!(url.scheme_str(), Some("http" | "https")) || !has_valid_port {
            return None;
        }
        let authorization = login.map(|login| {
            let mut bytes: Vec<u8> = percent_decode_str(login).collect();
            if !login.contains(':') {
                bytes.push(b':');
            }
            format!("Basic {}", BASE64_STANDARD.encode(bytes))
        });
        Some(Self { url, authorization, variable: variable.to_owned() })
    }

    /// Asks the proxy at the other end of `stream` to connect it to `server`, which is `HOST:PORT`.
    pub(super) async fn tunnel(&self, stream: &mut Box<dyn Duplex>, server: &str) -> io::Result<()> {
        let login = self.authorization.as_ref().map(|value| format!("Proxy-Authorization: {value}\r\n"));
        let request =
            format!("CONNECT {server} HTTP/1.1\r\nHost: {server}\r\n{}\r\n", login.unwrap_or_default());
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        let foreign = || io::Error::new(io::ErrorKind::InvalidData, "the proxy does not answer in HTTP");
        // The bytes after the head belong to the tunnel, so none is read ahead.
        let mut head = Vec::new();
        while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
            if head.len() == HEAD_BYTES_MAX {
                return Err(foreign());
            }
            head.push(stream.read_u8().await?);
        }
        let code = head.strip_prefix(b"HTTP/").and_then(|line| line.split(u8::is_ascii_whitespace).nth(1));
        let status = code.and_then(|code| StatusCode::from_bytes(code).ok()).ok_or_else(foreign)?;
        if status.is_success() { Ok(()) } else { Err(refusal(status)) }
    }
}

/// The error for a response of the proxy itself. It has the kind `InvalidData` if a retry would fail too.
pub(super) fn refusal(status: StatusCode) -> io::Error {
    let may_pass = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
    let kind = if may_pass { io::ErrorKind::Other } else { io::ErrorKind::InvalidData };
    io::Error::new(kind, format!("the proxy answers {status}"))
}

/// The name and the value of a variable. The name in lower case decides if it is set, even to nothing.
fn either_case(lower: &str) -> Option<(String, String)> {
    let name = if std::env::var_os(lower).is_some() { lower.to_owned() } else { lower.to_ascii_uppercase() };
    variable(&name).map(|value| (name, value))
}

/// Whether the list of `NO_PROXY` has the server's host or a domain above it, with or without its port.
fn is_exempt(list: &str, server: &Uri) -> bool {
    let host = server.host().unwrap_or_default().to_ascii_lowercase();
    let with_port = server.port_u16().map(|port| format!("{host}:{port}"));
    let names = [Some(host.as_str()), Some(host.trim_matches(['[', ']'])), with_port.as_deref()];
    let mut entries = list.split(',').map(|entry| entry.trim().trim_start_matches('.').to_ascii_lowercase());
    list == "*"
        || entries.any(|entry| {
            let below = format!(".{entry}");
            !entry.is_empty() && names.iter().flatten().any(|name| *name == entry || name.ends_with(&below))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exemption_needs_whole_labels() {
        let server = Uri::from_static("https://S3.Example.test:9000/a");
        for list in ["*", "example.test", "other, .EXAMPLE.test", "s3.example.test:9000"] {
            assert!(is_exempt(list, &server), "{list}");
        }
        for list in [",", "ample.test", "s3.example.test:9001", "s3"] {
            assert!(!is_exempt(list, &server), "{list}");
        }
        assert!(is_exempt("::1", &Uri::from_static("http://[::1]:9000")));
    }

    #[test]
    fn login_leaves_the_address() {
        let proxy = Proxy::read("HTTP_PROXY", "a:b%40@proxy.test:3128").expect("valid");
        assert_eq!(proxy.url.to_string(), "http://proxy.test:3128/");
        assert_eq!(proxy.authorization.as_deref(), Some("Basic YTpiQA=="));
        for wrong in ["socks5://proxy.test", "http://", "http://ada:secret", "http://a b"] {
            assert!(Proxy::read("HTTP_PROXY", wrong).is_none(), "{wrong}");
        }
    }
}
