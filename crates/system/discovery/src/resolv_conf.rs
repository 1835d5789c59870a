//! The system's settings for DNS, as the C library reads them: a bad entry is skipped, and the rest counts.
//!
//! Source: resolv.conf(5) of the GNU C library.

use std::fs::File;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr};

use hickory_resolver::config::{NameServerConfig, ResolverConfig};
use hickory_resolver::proto::rr::Name;

const FILE: &str = "/etc/resolv.conf";
const HOST_NAME_FILE: &str = "/proc/sys/kernel/hostname";
/// Later bytes of a file are not read.
const BYTES_MAX: u64 = 64 * 1024;
const SERVERS_MAX: usize = 3;
const NDOTS_MAX: usize = 15;

/// The settings of the resolver.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ResolvConf {
    servers: Vec<IpAddr>,
    search: Vec<Name>,
    /// A name with fewer dots is tried in the search domains first.
    pub(crate) ndots: usize,
    pub(crate) has_edns: bool,
}

impl ResolvConf {
    /// Reads the file, and the variables that replace parts of it. A missing file equals an empty one.
    pub(crate) fn of_system() -> Self {
        let variable = |name, keyword| {
            std::env::var(name).map(|words| format!("\n{keyword} {words}")).unwrap_or_default()
        };
        let text = read(FILE) + &variable("LOCALDOMAIN", "search") + &variable("RES_OPTIONS", "options");
        Self::parse(&text, read(HOST_NAME_FILE).trim())
    }

    pub(crate) fn config(&self) -> ResolverConfig {
        let servers = self.servers.iter().copied().map(NameServerConfig::udp_and_tcp);
        ResolverConfig::from_parts(None, self.search.clone(), servers.collect())
    }

    fn parse(text: &str, host_name: &str) -> Self {
        let search = domains(host_name.split_once('.').map(|(_, domain)| domain).into_iter());
        let mut conf = Self { servers: Vec::new(), search, ndots: 1, has_edns: false };
        for line in text.lines() {
            let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
            match words.next() {
                Some("nameserver") => conf.servers.extend(words.next().and_then(server)),
                Some("domain") => conf.search = domains(words.take(1)),
                Some("search") => conf.search = domains(words),
                Some("options") => words.for_each(|option| conf.set(option)),
                _ => {}
            }
        }
        conf.servers.truncate(SERVERS_MAX);
        if conf.servers.is_empty() {
            conf.servers.push(Ipv4Addr::LOCALHOST.into());
        }
        conf
    }

    fn set(&mut self, option: &str) {
        self.has_edns |= option == "edns0";
        if let Some(Ok(ndots)) = option.strip_prefix("ndots:").map(str::parse::<usize>) {
            self.ndots = ndots.min(NDOTS_MAX);
        }
    }
}

fn read(path: &str) -> String {
    let mut bytes = Vec::new();
    // After an error, the bytes so far count.
    let _ = File::open(path).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes));
    String::from_utf8_lossy(&bytes).into_owned()
}

/// An address without the name of its interface.
fn server(word: &str) -> Option<IpAddr> {
    word.split('%').next()?.parse().ok()
}

fn domains<'t>(words: impl Iterator<Item = &'t str>) -> Vec<Name> {
    words.filter_map(|word| Name::from_str_relaxed(word).ok()).filter(|name| name.num_labels() > 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_entries_are_skipped_and_the_rest_counts() {
        let long = format!("search {} b.example", "a".repeat(64));
        for (text, host, expected) in [
            ("", "node", "127.0.0.1  1"),
            ("", "node.a.example", "127.0.0.1 a.example 1"),
            ("nameserver\nnameserver x\nnameserver ::1%lo # near", "node", "::1  1"),
            ("search a..example . b.example\r\nnameserver 127.0.0.2", "node.c", "127.0.0.2 b.example 1"),
            (&long, "node", "127.0.0.1 b.example 1"),
            ("search a b\ndomain c d\n;search e", "node", "127.0.0.1 c 1"),
            ("options odd ndots:x ndots:99", "node", "127.0.0.1  15"),
            (&"nameserver ::1\n".repeat(4), "node", "::1,::1,::1  1"),
        ] {
            let conf = ResolvConf::parse(text, host);
            let servers: Vec<_> = conf.servers.iter().map(ToString::to_string).collect();
            let search: Vec<_> = conf.search.iter().map(ToString::to_string).collect();
            assert_eq!(
                format!("{} {} {}", servers.join(","), search.join(","), conf.ndots),
                expected,
                "{text}"
            );
        }
    }
}
