//! The host names that a node answers to.
//!
//! A node may have no passwords, so a web page in an operator's browser could send requests to a node. Two things reveal
//! such a page. One is the `Host` header, if the page uses its own host name for the node's address (DNS rebinding).
//! The other is `Origin` or `Sec-Fetch-Site`, headers that the browser adds and the page cannot change.
//!
//! Invariant: a request passes only if every host that it names belongs to this node, and no header shows that it comes
//! from a page of another origin. The guard has two exceptions: a request with a login from an origin that an operator has allowed,
//! and a link to the dashboard.

use std::net::IpAddr;
use std::str::FromStr;

use http::{HeaderMap, HeaderValue, Uri, Version, header};

/// The header in which a browser declares the relation between a page's origin and the requested one.
const SITE: &str = "sec-fetch-site";

/// The host names of one node.
#[derive(Clone, Debug)]
pub struct Hosts {
    /// The bound address of the port. The unspecified address means every address of the machine.
    bound: IpAddr,
    /// The addresses that the node advertises.
    advertised: Vec<HostName>,
    /// The names that an operator added.
    named: Vec<HostName>,
    /// The names that count with all their subdomains, in lower case.
    domains: Vec<String>,
    /// The origins of pages that may send requests with a login.
    origins: Vec<Origin>,
}

/// The scheme, host and port of a web page, as browsers write them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin(String);

/// A name or an address, without a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostName(Host<String>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Host<T> {
    Name(T),
    Address(IpAddr),
}

/// A host with an optional port.
#[derive(Debug, PartialEq, Eq)]
struct Authority<'t> {
    host: Host<&'t str>,
    port: Option<u16>,
}

/// The reason for a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foreign {
    /// The request names no host.
    NoHost,
    /// The request names a host that does not belong to this node.
    Host,
    /// The request comes from a page of another origin.
    Page,
}

impl Foreign {
    /// The cause and the next step, for the client.
    #[must_use]
    pub fn message(self) -> &'static str {
        match self {
            Self::NoHost => "the request has no Host header; HTTP/1.1 and later need one",
            Self::Host => {
                "the request names a host that this node does not answer to; use the node's address, or start the node \
                 with --http-host and that name"
            }
            Self::Page => {
                "the request comes from a web page of another origin, which must not use this node; send it without a \
                 browser, or, if a proxy serves the page and the node, start the node with --http-host and the page's host; \
                 a page that sends Authorization can be allowed with --http-origin"
            }
        }
    }
}

impl Hosts {
    /// The hosts of a node that listens on `bound`, advertises each `host:port`, and has the names in `named` as well.
    #[must_use]
    pub fn new(bound: IpAddr, advertised: &[&str], named: Vec<HostName>) -> Self {
        let host = |place: &&str| Some(Authority::parse(place.as_bytes())?.host.owned());
        let advertised = advertised.iter().filter_map(host).collect();
        Self { bound: bound.to_canonical(), advertised, named, domains: Vec::new(), origins: Vec::new() }
    }

    /// The same hosts, which also serve pages of these origins if they log in.
    #[must_use]
    pub fn allowing(self, origins: Vec<Origin>) -> Self {
        Self { origins, ..self }
    }

    /// The same hosts, and also these domains with their subdomains. The names must be in lower case.
    #[must_use]
    pub fn with_domains(self, domains: Vec<String>) -> Self {
        Self { domains, ..self }
    }

    /// The names of the node in lower case, without its addresses and domains.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let names = self.advertised.iter().chain(&self.named).filter_map(HostName::name);
        names.chain(["localhost".to_owned()]).collect()
    }

    fn is_in_domain(&self, name: &str) -> bool {
        let mut suffixes = std::iter::successors(Some(name), |name| Some(name.split_once('.')?.1));
        suffixes.any(|suffix| self.domains.iter().any(|domain| domain.eq_ignore_ascii_case(suffix)))
    }

    /// The origin of a request, if an operator has allowed it.
    pub(super) fn allowed_origin<'h>(&self, headers: &'h HeaderMap) -> Option<&'h HeaderValue> {
        headers.get(header::ORIGIN).filter(|origin| self.origins.iter().any(|allowed| allowed.0 == **origin))
    }

    /// Checks that a request is meant for this node and comes from no page of another origin. `arrived` is the local
    /// address of its connection.
    pub(super) fn judge(
        &self,
        (version, uri, headers): (Version, &Uri, &HeaderMap),
        arrived: IpAddr,
    ) -> Result<(), Foreign> {
        let target = uri.authority().map(|authority| authority.as_str().as_bytes());
        let hosts = headers.get_all(header::HOST).iter().map(HeaderValue::as_bytes);
        let mut asked = None;
        for text in target.into_iter().chain(hosts) {
            let authority = Authority::parse(text).filter(|one| self.has(&one.host, arrived));
            asked = Some(authority.ok_or(Foreign::Host)?);
        }
        // No browser uses HTTP/1.0. Health checks of load balancers do, often without a host.
        if asked.is_none() && version > Version::HTTP_10 {
            return Err(Foreign::NoHost);
        }
        let mut origins = headers.get_all(header::ORIGIN).iter();
        let mut sites = headers.get_all(SITE).iter();
        let is_own = origins.all(|origin| self.is_own_origin(origin.as_bytes(), asked.as_ref()))
            && sites.all(|site| matches!(site.as_bytes(), b"same-origin" | b"none"));
        is_own.then_some(()).ok_or(Foreign::Page)
    }

    fn has(&self, host: &Host<&str>, arrived: IpAddr) -> bool {
        // Clients of a sidecar or a tunnel name their own loopback address. No DNS rebinding can give a page such a name.
        let is_own = match host {
            Host::Name(name) => name.eq_ignore_ascii_case("localhost") || self.is_in_domain(name),
            Host::Address(address) => {
                address.is_loopback() || *address == self.bound || *address == arrived.to_canonical()
            }
        };
        is_own || self.advertised.iter().chain(&self.named).any(|known| known.is(host))
    }

    /// Whether the page's host is the requested one, or one that an operator added. A proxy may serve the page and the
    /// node under the added name, and use another name for the node.
    fn is_own_origin(&self, origin: &[u8], asked: Option<&Authority<'_>>) -> bool {
        let secure = origin.strip_prefix(b"https://").map(|rest| (rest, 443));
        let Some((rest, usual)) = secure.or_else(|| origin.strip_prefix(b"http://").map(|rest| (rest, 80)))
        else {
            return false;
        };
        let Some(page) = Authority::parse(rest) else { return false };
        let is_asked = asked.is_some_and(|asked| {
            asked.host.is(&page.host) && asked.port.unwrap_or(usual) == page.port.unwrap_or(usual)
        });
        is_asked || self.named.iter().any(|known| known.is(&page.host))
    }
}

impl HostName {
    /// The name in lower case. `None` for an address.
    #[must_use]
    pub fn name(&self) -> Option<String> {
        match &self.0 {
            Host::Name(name) => Some(name.to_ascii_lowercase()),
            Host::Address(_) => None,
        }
    }

    fn is(&self, host: &Host<&str>) -> bool {
        match &self.0 {
            Host::Name(name) => Host::Name(name.as_str()).is(host),
            Host::Address(address) => Host::Address(*address).is(host),
        }
    }
}

impl FromStr for HostName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match Authority::parse(text.as_bytes()).or_else(|| bare_address(text)) {
            Some(Authority { host, port: None }) => Ok(host.owned()),
            _ => Err(format!(
                "\"{text}\" must be a host name or an IP address without a port, such as ring.example"
            )),
        }
    }
}

impl FromStr for Origin {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let lower = text.to_ascii_lowercase();
        let is_valid = |scheme| {
            lower.strip_prefix(scheme).is_some_and(|rest| Authority::parse(rest.as_bytes()).is_some())
        };
        // Browsers leave out the usual port.
        match [("https://", ":443"), ("http://", ":80")].into_iter().find(|(scheme, _)| is_valid(*scheme)) {
            Some((_, usual)) => Ok(Self(lower.strip_suffix(usual).unwrap_or(&lower).to_owned())),
            None => Err(format!(
                "\"{text}\" must be an origin without a path or a wildcard, such as https://app.example"
            )),
        }
    }
}

/// An IPv6 address without the brackets that a URL needs.
fn bare_address(text: &str) -> Option<Authority<'_>> {
    Some(Authority { host: Host::Address(text.parse::<IpAddr>().ok()?.to_canonical()), port: None })
}

impl Host<&str> {
    fn is(&self, other: &Host<&str>) -> bool {
        match (self, other) {
            (Host::Name(one), Host::Name(other)) => one.eq_ignore_ascii_case(other),
            (Host::Address(one), Host::Address(other)) => one == other,
            _ => false,
        }
    }

    fn owned(&self) -> HostName {
        HostName(match self {
            Host::Name(name) => Host::Name((*name).to_owned()),
            Host::Address(address) => Host::Address(*address),
        })
    }
}

impl<'t> Authority<'t> {
    /// Parses `host`, `host:port` or `[address]:port`. Returns `None` for anything else, such as users or paths.
    fn parse(text: &'t [u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        if let Some(rest) = text.strip_prefix('[') {
            let (address, port) = rest.split_once(']')?;
            let address: std::net::Ipv6Addr = address.parse().ok()?;
            let host = Host::Address(IpAddr::V6(address).to_canonical());
            return Some(Self { host, port: port_of(port)? });
        }
        let (name, port) = text.split_at(text.find(':').unwrap_or(text.len()));
        let name = name.strip_suffix('.').unwrap_or(name);
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        if name.is_empty() || !name.bytes().all(is_name) {
            return None;
        }
        let host = name.parse::<IpAddr>().map_or(Host::Name(name), Host::Address);
        Some(Self { host, port: port_of(port)? })
    }
}

/// The port in `:port`, or `Some(None)` if the text is empty.
fn port_of(text: &str) -> Option<Option<u16>> {
    match text.strip_prefix(':') {
        None => text.is_empty().then_some(None),
        Some(digits) => digits.parse().ok().map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(bound: &str, named: &[&str]) -> Hosts {
        let named = named.iter().map(|name| name.parse().expect("a host")).collect();
        Hosts::new(bound.parse().expect("an address"), &["ring-0.ring:7946"], named)
    }

    fn judged(hosts: &Hosts, headers: &[(&'static str, &str)]) -> Result<(), Foreign> {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(*name, HeaderValue::from_str(value).expect("a value"));
        }
        hosts.judge((Version::HTTP_11, &Uri::from_static("/"), &map), "10.0.0.7".parse().expect("one"))
    }

    #[test]
    fn host_must_be_bound_or_advertised() {
        let (near, all) = (hosts("127.0.0.1", &["Ring.Example", "fe80::1"]), hosts("0.0.0.0", &[]));
        for own in [
            "localhost",
            "LOCALHOST:1",
            "localhost.",
            "127.0.0.1:7379",
            "127.9.9.9",
            "[::1]:7379",
            "ring-0.ring:80",
            "ring.example:443",
            "[fe80::1]",
            "10.0.0.7:7379",
            "[::ffff:10.0.0.7]",
        ] {
            assert_eq!(judged(&near, &[("host", own)]), Ok(()), "{own}");
        }
        for own in ["localhost:7379", "127.0.0.1", "0.0.0.0:7379", "10.0.0.7", "ring-0.ring"] {
            assert_eq!(judged(&all, &[("host", own)]), Ok(()), "{own}");
        }
        for foreign in [
            "evil.example",
            "localhost.evil.example",
            "evil.localhost",
            "10.0.0.8",
            "",
            "127.0.0.1:x",
            ":7379",
            "a@localhost",
            "localhost:1:2",
            "[::1",
            "[::1]x",
            "localhost/",
            "127.1",
            "2130706433",
            "localhost..",
        ] {
            assert_eq!(judged(&near, &[("host", foreign)]), Err(Foreign::Host), "{foreign}");
        }
        let far = hosts("10.0.0.7", &[]);
        assert_eq!(judged(&far, &[("host", "10.0.0.7:7379")]), Ok(()));
        assert_eq!(judged(&far, &[("host", "localhost:7379")]), Ok(()), "through a sidecar");
        assert_eq!(
            judged(&far, &[("host", "localhost:7379"), ("origin", "http://localhost:3000")]),
            Err(Foreign::Page)
        );
    }

    #[test]
    fn request_with_one_foreign_host_is_refused() {
        let own = hosts("127.0.0.1", &[]);
        assert_eq!(judged(&own, &[("host", "localhost"), ("host", "evil.example")]), Err(Foreign::Host));
        let judge = |version, uri: &'static str, host: Option<&'static str>| {
            let host = host.map(|host| (header::HOST, HeaderValue::from_static(host)));
            let headers = HeaderMap::from_iter(host);
            own.judge((version, &Uri::from_static(uri), &headers), "127.0.0.1".parse().expect("one"))
        };
        assert_eq!(judge(Version::HTTP_2, "http://localhost:1/", None), Ok(()));
        assert_eq!(judge(Version::HTTP_2, "http://evil.example/", None), Err(Foreign::Host));
        assert_eq!(judge(Version::HTTP_11, "http://evil.example/", Some("localhost")), Err(Foreign::Host));
        assert_eq!(judge(Version::HTTP_2, "http://localhost/", Some("evil.example")), Err(Foreign::Host));
        assert_eq!(judge(Version::HTTP_11, "/", None), Err(Foreign::NoHost));
        assert_eq!(judge(Version::HTTP_2, "/", None), Err(Foreign::NoHost));
        assert_eq!(judge(Version::HTTP_10, "/", None), Ok(()));
    }

    #[test]
    fn page_of_another_origin_is_refused() {
        let own = hosts("127.0.0.1", &["ring.example"]);
        let from = |host, origin: &str| judged(&own, &[("host", host), ("origin", origin)]);
        for (host, origin) in [
            ("localhost:7379", "http://localhost:7379"),
            ("ring.example", "https://ring.example"),
            ("ring.example:443", "https://ring.example"),
            ("localhost", "http://localhost:80"),
            // A proxy serves the page under the name, and uses the node's address itself.
            ("127.0.0.1:7379", "https://ring.example:8443"),
        ] {
            assert_eq!(from(host, origin), Ok(()), "{host} {origin}");
        }
        for origin in [
            "http://evil.example",
            "null",
            "",
            "http://localhost:3000",
            "https://localhost",
            "http://127.0.0.1:7379",
            "file://",
            "chrome-extension://abc",
            "http://localhost:7379/",
            "http://evil.example@localhost:7379",
        ] {
            assert_eq!(from("localhost:7379", origin), Err(Foreign::Page), "{origin}");
        }
        for (site, expected) in [
            ("none", Ok(())),
            ("same-origin", Ok(())),
            ("same-site", Err(Foreign::Page)),
            ("cross-site", Err(Foreign::Page)),
            ("", Err(Foreign::Page)),
            ("None", Err(Foreign::Page)),
        ] {
            assert_eq!(judged(&own, &[("host", "localhost"), (SITE, site)]), expected, "{site}");
        }
        let both = [("host", "localhost"), (SITE, "none"), (SITE, "cross-site")];
        assert_eq!(judged(&own, &both), Err(Foreign::Page));
    }

    #[test]
    fn host_name_has_no_scheme_port_or_path() {
        for text in ["", "http://a", "a:1", "a/b", "a b", "*", "[::1]:1"] {
            assert!(text.parse::<HostName>().is_err_and(|error| error.contains("ring.example")), "{text}");
        }
        for text in ["a", "a.example.", "10.0.0.1", "::1", "[::1]"] {
            assert!(text.parse::<HostName>().is_ok(), "{text}");
        }
    }
}
