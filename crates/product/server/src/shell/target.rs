//! The options that name the nodes of the shell, also in the spelling of `redis-cli`.

use anyhow::{anyhow, bail};
use percent_encoding::percent_decode_str;
use slipring_client::grammar::PORT;
use slipring_input::address::{self, REDIS_PORT};

/// The options.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The address of a node for Redis clients: host, host:port, or a URL with redis:// or rediss://. May be repeated. By
    /// default, the node at --node tells the addresses of all nodes.
    #[arg(short = 'u', long, value_name = "ADDR")]
    redis: Vec<String>,
    /// The host of a node, as in redis-cli. Without a value, -h prints the help.
    #[arg(short = 'h', long, num_args = 0..=1, default_missing_value = "")]
    host: Option<String>,
    /// The Redis port of a node, as in redis-cli.
    #[arg(short, long, value_parser = PORT)]
    port: Option<u16>,
    /// Use TLS, as rediss:// does.
    #[arg(long = "tls")]
    uses_tls: bool,
}

/// The nodes that the options name, and the other parts of their URLs.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) addresses: Vec<String>,
    pub(super) uses_tls: bool,
    /// A name and a password.
    pub(super) login: Option<(String, String)>,
    pub(super) bucket: Option<u32>,
}

impl Options {
    /// Whether `-h` has no value.
    pub(crate) fn asks_for_help(&self) -> bool {
        self.host.as_deref() == Some("")
    }

    pub(super) fn read(&self) -> anyhow::Result<Target> {
        let mut target = Target { uses_tls: self.uses_tls, ..Target::default() };
        if self.host.is_some() || self.port.is_some() {
            let host = address::parse(self.host.as_deref().unwrap_or("127.0.0.1"));
            let host = host.map_err(|problem| anyhow!("--host {problem}"))?;
            target.addresses.push(host.with_port(self.port.unwrap_or(REDIS_PORT)));
        }
        self.redis.iter().try_for_each(|text| target.add(text))?;
        Ok(target)
    }
}

impl Target {
    /// An error does not repeat the text, which may have a password.
    fn add(&mut self, text: &str) -> anyhow::Result<()> {
        let url = address::url(text).map_err(|problem| anyhow!("--redis {problem}"))?;
        match url.scheme.as_str() {
            "" | "redis" => {}
            "rediss" => self.uses_tls = true,
            _ => bail!("a URL in --redis must begin with redis:// or rediss://"),
        }
        self.addresses.push(url.address.with_port(REDIS_PORT));
        if let Some(number) = url.path.strip_prefix('/') {
            self.bucket = Some(
                number.parse().map_err(|_| anyhow!("the path in --redis must be the number of a bucket"))?,
            );
        }
        if !url.login.is_empty() {
            let (name, password) = url.login.split_once(':').unwrap_or(("", url.login));
            let name = if name.is_empty() { "default" } else { name };
            self.login = Some(
                [name, password].map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned()).into(),
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_has_tls_a_login_and_a_bucket() {
        let mut target = Target::default();
        ["a", "rediss://:p%40ss@b:1/2"].iter().try_for_each(|text| target.add(text)).expect("addresses");
        let (addresses, login) =
            (vec!["a:6379".into(), "b:1".into()], Some(("default".into(), "p@ss".into())));
        assert_eq!(target, Target { addresses, uses_tls: true, login, bucket: Some(2) });
        assert!(["http://a", "redis://a/x"].iter().all(|text| target.add(text).is_err()));
    }
}
