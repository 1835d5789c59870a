//! The location of a source: `scheme://host:port[,host:port]/path?name=value&name=value`.
//!
//! There is no escaping. A location has no secrets, because logs and messages show it. If an operator writes a password
//! into a location, the location is refused, and the error hides the password.

use std::collections::BTreeMap;

use thiserror::Error;

/// The longest text, in bytes.
const BYTES_MAX: usize = 4096;

/// Why a text is not a valid location.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("\"{text}\" is not a valid source: {reason}")]
pub struct InvalidLocation {
    text: String,
    reason: String,
}

/// The parts of a source's location. Their meaning depends on the scheme.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    /// The original text, for errors.
    pub(crate) text: String,
    pub(crate) scheme: String,
    /// The comma-separated parts of the authority; empty if there is none.
    pub(crate) hosts: Vec<String>,
    /// Without slashes at its ends.
    pub(crate) path: String,
    options: BTreeMap<String, String>,
}

impl Location {
    /// Parses a text.
    pub(crate) fn parse(text: &str) -> Result<Self, InvalidLocation> {
        let invalid =
            |reason: &str| InvalidLocation { text: without_password(text), reason: reason.to_owned() };
        if text.len() > BYTES_MAX {
            return Err(InvalidLocation {
                text: "a very long text".to_owned(),
                reason: "it is too long".to_owned(),
            });
        }
        let (scheme, rest) = text.split_once("://").ok_or_else(|| invalid("it has no ://"))?;
        let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = place.split_once('/').unwrap_or((place, ""));
        let mut options = BTreeMap::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').ok_or_else(|| invalid("an option is name=value"))?;
            if options.insert(name.to_owned(), value.to_owned()).is_some() {
                return Err(invalid("an option comes twice"));
            }
        }
        if options.contains_key("password")
            || authority.split_once('@').is_some_and(|(user, _)| user.contains(':'))
        {
            return Err(invalid(
                "logs would show its password; for etcd, write ?user=NAME&password-file=PATH, or \
                 ?user=NAME&password-env=VARIABLE",
            ));
        }
        Ok(Self {
            text: without_password(text),
            scheme: scheme.to_owned(),
            hosts: authority.split(',').filter(|host| !host.is_empty()).map(str::to_owned).collect(),
            path: path.trim_matches('/').to_owned(),
            options,
        })
    }

    /// An error about this location.
    pub(crate) fn invalid(&self, reason: impl Into<String>) -> InvalidLocation {
        InvalidLocation { text: self.text.clone(), reason: reason.into() }
    }

    /// The only host. A port is optional.
    pub(crate) fn host(&self) -> Result<&str, InvalidLocation> {
        match self.hosts.as_slice() {
            [host] => Ok(host),
            [] => Err(self.invalid(format!("write {}://name", self.scheme))),
            _ => Err(self.invalid("it takes one host; separate sources by spaces, or repeat the flag")),
        }
    }

    /// All hosts, each with a port; at least one.
    pub(crate) fn endpoints(&self) -> Result<&[String], InvalidLocation> {
        if self.hosts.is_empty() || !self.hosts.iter().all(|host| crate::address::is_address(host)) {
            return Err(self.invalid(format!("write {}://host:port/...", self.scheme)));
        }
        Ok(&self.hosts)
    }

    /// The value of an option, if given.
    pub(crate) fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    /// Refuses unknown options. Otherwise a typing error would silently have no effect.
    pub(crate) fn expect_options(&self, known: &[&str]) -> Result<(), InvalidLocation> {
        match self.options.keys().find(|name| !known.contains(&name.as_str())) {
            Some(name) => {
                Err(self.invalid(format!("there is no option \"{name}\"; there are: {}", known.join(", "))))
            }
            None => Ok(()),
        }
    }
}

/// The text without the parts that may be a password. A password may contain any separator, so this hides generously.
#[must_use]
pub fn without_password(text: &str) -> String {
    let text =
        text.split_once("password=").map_or(text.to_owned(), |(start, _)| format!("{start}password=***"));
    let (scheme, rest) = text.split_at(text.find("://").map_or(0, |at| at + "://".len()));
    let hidden = rest
        .rsplit_once('@')
        .and_then(|(login, place)| Some(format!("{scheme}{}:***@{place}", login.split_once(':')?.0)));
    hidden.unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_is_refused_and_never_shown() {
        for text in
            ["etcd://root:hush@a:1/p", "etcd://root:a@hush@a:1/p", "etcd://a:1/p?user=root&password=hush"]
        {
            let error = Location::parse(text).expect_err("refused").to_string();
            assert!(error.contains("password-file=") && !error.contains("hush"), "{error}");
        }
        for text in ["etcd://root:a/hush@a:1/p", "etcd://root:a?hush@a:1/p", "etcd://a:1/p?password=a&hush"] {
            let error = Location::parse(text).and_then(|location| location.endpoints().map(drop));
            assert!(!error.expect_err("refused").to_string().contains("hush"), "{text}");
        }
        assert_eq!(Location::parse("etcd://a:1/team@home").expect("a location").path, "team@home");
    }

    #[test]
    fn location_is_parsed_into_its_parts() {
        let location =
            Location::parse("etcd://a:1,b:2/deep/er/?x=1&selector=app=y,z in (1,2)").expect("a location");
        assert_eq!((location.scheme.as_str(), location.path.as_str()), ("etcd", "deep/er"));
        assert_eq!(location.endpoints().expect("hosts"), ["a:1", "b:2"]);
        assert_eq!(location.option("selector"), Some("app=y,z in (1,2)"));
        assert!(location.host().is_err());
        assert!(location.expect_options(&["x", "selector"]).is_ok());
        assert!(location.expect_options(&["x"]).is_err());
        assert_eq!(Location::parse("dns://name:7?a=b").expect("a location").host(), Ok("name:7"));
    }

    #[test]
    fn invalid_locations_are_refused_with_a_reason() {
        for text in ["", "a:1", "dns:/a", "etcd://a?b", "etcd://a?b=1&b=2"] {
            assert!(Location::parse(text).is_err(), "{text}");
        }
        let error =
            Location::parse(&format!("dns://{}", "a".repeat(BYTES_MAX))).expect_err("too long").to_string();
        assert!(error.len() < 100);
        assert!(Location::parse("etcd:///p").expect("a location").endpoints().is_err());
        assert!(Location::parse("etcd://a/p").expect("a location").endpoints().is_err());
    }
}
