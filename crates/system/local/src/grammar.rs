//! The kinds of values of flags, variables and the configuration file.

#[cfg(feature = "clap")]
mod flags;

use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use slipring_input::{Problem, address, boolean, duration, rate, size};

use crate::byte_size::ByteSize;

/// One kind of value.
#[derive(Clone)]
pub struct Grammar<T> {
    /// The word for the value in the help.
    pub placeholder: &'static str,
    /// Parses a value.
    pub read: fn(&str) -> Result<T, Problem>,
}

/// Any text, unchanged.
pub const TEXT: Grammar<String> = Grammar { placeholder: "TEXT", read: |text| Ok(text.to_owned()) };
/// One of some words, which the owner of the value checks.
pub const WORD: Grammar<String> =
    Grammar { placeholder: "WORD", read: |text| Ok(text.trim().to_lowercase()) };
/// A network address, which the owner of the value parses.
pub const ADDRESS: Grammar<String> = Grammar { placeholder: "ADDR", read: |text| Ok(text.trim().to_owned()) };
/// On or off.
pub const SWITCH: Grammar<bool> = Grammar { placeholder: "BOOL", read: boolean::parse };
/// A number of bytes, with an optional unit.
pub const SIZE: Grammar<ByteSize> =
    Grammar { placeholder: "SIZE", read: |text| size::parse(text).map(ByteSize) };
/// A duration. A number alone counts milliseconds.
pub const MILLISECONDS: Grammar<u64> = Grammar { placeholder: "TIME", read: duration::milliseconds };
/// A duration. A number alone counts seconds.
pub const SECONDS: Grammar<u64> = Grammar { placeholder: "TIME", read: duration::seconds };
/// A number of events per second.
pub const RATE: Grammar<u32> = Grammar { placeholder: "RATE", read: rate::per_second };
/// The path of a file.
pub const FILE: Grammar<PathBuf> = Grammar { placeholder: "FILE", read: path };
/// The path of a directory.
pub const FOLDER: Grammar<PathBuf> = Grammar { placeholder: "DIR", read: path };
/// An IP address or a host name.
pub const HOST: Grammar<IpAddr> = Grammar { placeholder: "HOST", read: host };
/// A port number.
pub const PORT: Grammar<u16> = Grammar {
    placeholder: "PORT",
    read: |text| slipring_input::number::parse(text).map_err(|_| "must be a port, from 0 to 65535"),
};
/// A fraction, such as 0.5.
pub const SHARE: Grammar<f64> = Grammar {
    placeholder: "SHARE",
    read: |text| text.trim().parse().map_err(|_| "must be a number, such as 0.5"),
};
/// The milliseconds until something ends. A number alone would not tell its unit.
pub const LIFE: Grammar<u64> = Grammar {
    placeholder: "TIME",
    read: |text| {
        Some(duration::whole_milliseconds(duration::parse(text)?)?)
            .filter(|ms| *ms > 0)
            .ok_or("must be above 0")
    },
};
/// A time in milliseconds, for a flag without a unit in its name. A number alone counts seconds.
pub const SPAN: Grammar<u64> = Grammar {
    placeholder: "TIME",
    read: |text| match slipring_input::number::parse::<u64>(text) {
        Ok(seconds) => seconds.checked_mul(1_000).ok_or("is too long"),
        Err(_) => duration::milliseconds(text),
    },
};

/// A whole number.
pub const fn number<N: TryFrom<u64>>() -> Grammar<N> {
    Grammar { placeholder: "NUMBER", read: slipring_input::number::parse }
}

/// Reads seconds in a range.
pub fn seconds_in<const LEAST: u64, const MOST: u64>(text: &str) -> Result<u64, String> {
    let seconds = Some(duration::seconds(text)?).filter(|seconds| (LEAST..=MOST).contains(seconds));
    seconds.ok_or_else(|| format!("must be {LEAST} to {MOST} seconds"))
}

/// Reads a path. Only a shell replaces `~` by the home folder, and not in variables, in files or behind `=`.
fn path(text: &str) -> Result<PathBuf, Problem> {
    let written = Path::new(text);
    match written.strip_prefix("~") {
        _ if text.is_empty() => Err("must not be empty"),
        // A folder with the name `~` may have the data of a node.
        Ok(rest) if !written.exists() => {
            Ok(std::env::home_dir().ok_or("begins with ~, but HOME is not set")?.join(rest))
        }
        _ => Ok(written.to_owned()),
    }
}

/// Reads an IP address, or looks up a name.
fn host(text: &str) -> Result<IpAddr, Problem> {
    if let Ok(ip) = text.parse() {
        return Ok(ip);
    }
    let address = address::parse(text)?;
    if address.port.is_some() {
        return Err("must have no port; the ports are --redis-port, --http-port and --peer-port");
    }
    if address.host.eq_ignore_ascii_case("localhost") {
        return Ok(Ipv4Addr::LOCALHOST.into());
    }
    let found = address.with_port(0).to_socket_addrs().into_iter().flatten().map(|found| found.ip());
    found
        .min_by_key(|ip| (ip.is_loopback(), ip.is_ipv6()))
        .ok_or("is neither an IP address nor a known host name")
}
