//! The address of a Redis server outside the cluster, with its login and its TLS.

use std::path::Path;
use std::sync::Arc;

use anyhow::bail;
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use slipring_input::address::Url;
use slipring_interchange::{Command, command};
use slipring_security::trusting;

use crate::credentials::read_secret;

/// `role` is `source` or `target`, as in the names of the options.
pub(crate) fn tls_of(
    url: &Url<'_>,
    authorities: Option<&Path>,
    role: &str,
) -> anyhow::Result<Option<Arc<ClientConfig>>> {
    Ok(match (url.scheme.as_str(), authorities) {
        ("redis" | "valkey", None) => None,
        ("redis" | "valkey", Some(_)) => bail!("--{role}-ca needs a {role} that begins with rediss://"),
        ("rediss" | "valkeys", file) => Some(Arc::new(trusting(file, None)?)),
        _ => bail!("the URL of the {role} must begin with redis:// or rediss://"),
    })
}

pub(crate) fn login_of(url: &Url<'_>, password_file: Option<&Path>) -> anyhow::Result<Option<Command>> {
    let decoded = |text| percent_decode_str(text).collect::<Vec<u8>>();
    let (user, password) = match (password_file, url.login.split_once(':')) {
        (Some(path), login) => (login.map_or(url.login, |(user, _)| user), read_secret(path)?.into_bytes()),
        (None, Some((user, password))) => (user, decoded(password)),
        (None, None) => ("", decoded(url.login)),
    };
    // Before Redis 6, AUTH has no user.
    Ok(match user {
        "" => (!password.is_empty()).then(|| command([&"AUTH", &password])),
        _ => Some(command([&"AUTH", &decoded(user), &password])),
    })
}

/// Whether a word that is no URL looks like one with a password. An error must not repeat it.
pub(crate) fn has_login(word: &Path) -> bool {
    word.to_str()
        .filter(|text| !text.starts_with("./"))
        .and_then(|text| text.rsplit_once('@'))
        .is_some_and(|(login, _)| login.contains(':'))
}

/// Whether a word that is no URL looks like a host with a port.
pub(crate) fn has_port(word: &Path) -> bool {
    let parts = word.to_str().and_then(|text| text.rsplit_once(':'));
    parts.is_some_and(|(host, port)| !host.contains('/') && port.parse::<u16>().is_ok())
}
