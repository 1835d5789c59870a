//! Addresses: `host`, `host:port`, `[::1]:port`, `::1`, and URLs such as `redis://name:password@host:port/0`.

use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU16;

use crate::Problem;

/// The default port for Redis clients.
pub const REDIS_PORT: u16 = 6379;
/// The default port for HTTP and gRPC clients.
pub const HTTP_PORT: u16 = 7379;
/// The default port for other nodes.
pub const PEER_PORT: u16 = 7946;

const FORM: Problem = "must be HOST or HOST:PORT, such as 10.0.0.1:7946 or [::1]:7946";
/// The longest name in the DNS.
const HOST_BYTES_MAX: usize = 253;

/// A host, and a port if the text has one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A name, an IPv4 address, or an IPv6 address in brackets.
    pub host: String,
    /// The port.
    pub port: Option<NonZeroU16>,
}

/// An address with the other parts of a URL. Each of them may be missing, and is then empty.
#[derive(Clone, PartialEq, Eq)]
pub struct Url<'t> {
    /// The scheme, in small letters.
    pub scheme: String,
    /// The text before `@`.
    pub login: &'t str,
    /// The host and the port.
    pub address: Address,
    /// The path, without a slash at its end.
    pub path: &'t str,
}

/// Reads an address.
///
/// # Errors
/// The text is no address, or its last number may be a port or a part of an IPv6 address.
pub fn parse(text: &str) -> Result<Address, Problem> {
    let text = text.trim();
    let (host, port) = match text.rsplit_once(':') {
        Some((before, last)) if text.parse::<Ipv6Addr>().is_ok() => {
            if last.len() == 4 && last.parse::<u16>().is_ok() && before.parse::<Ipv6Addr>().is_ok() {
                return Err("may end in a port or not; put the IPv6 address in brackets, as in [::1]:7946");
            }
            return Ok(Address { host: format!("[{text}]"), port: None });
        }
        Some((host, port)) if !text.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    if !is_host(host) {
        return Err(FORM);
    }
    if port.is_none() && host.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err("is a port without a host; write HOST:PORT, such as 127.0.0.1:7946");
    }
    let number = |port: &str| port.parse().ok().filter(|_| !port.starts_with('+'));
    let port = port.map(|port| number(port).ok_or("must have a port from 1 to 65535")).transpose()?;
    Ok(Address { host: host.to_owned(), port })
}

/// Reads an address or a URL.
///
/// # Errors
/// Those of [`parse`].
pub fn url(text: &str) -> Result<Url<'_>, Problem> {
    let (scheme, rest) = text.trim().split_once("://").unwrap_or(("", text.trim()));
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (login, address) = authority.rsplit_once('@').unwrap_or(("", authority));
    Ok(Url {
        scheme: scheme.to_ascii_lowercase(),
        login,
        address: parse(address)?,
        path: path.trim_end_matches('/'),
    })
}

impl Address {
    /// The address as `host:port`, with `default` if it has no port.
    #[must_use]
    pub fn with_port(&self, default: u16) -> String {
        format!("{}:{}", self.host, self.port.map_or(default, NonZeroU16::get))
    }

    /// The host, if it is an IP address.
    #[must_use]
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.trim_matches(['[', ']']).parse().ok()
    }
}

fn is_host(host: &str) -> bool {
    if let Some(rest) = host.strip_prefix('[') {
        return rest.strip_suffix(']').is_some_and(|bare| bare.parse::<Ipv6Addr>().is_ok());
    }
    let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    (1..=HOST_BYTES_MAX).contains(&host.len()) && host.bytes().all(is_letter)
}
