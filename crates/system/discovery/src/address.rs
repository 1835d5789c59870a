//! The format of an address, and the filter for lists of addresses from untrusted sources.

use std::collections::BTreeSet;

use slipring_input::address;
use thiserror::Error;

use crate::incident::SourceIncident;

/// The most addresses accepted from one source. If it returns more, a random selection is used each time.
pub(crate) const PER_SOURCE_MAX: usize = 128;

/// The text is not `host:port`.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("\"{0}\" is not an address: write host:port, for instance 127.0.0.1:7946 or [::1]:7946")]
pub struct InvalidAddress(pub(crate) String);

/// Whether a text has the form `host:port`, with IPv6 addresses in brackets and without port 0.
pub(crate) fn is_address(text: &str) -> bool {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_graphic());
    is_plain && address::parse(text).is_ok_and(|address| address.port.is_some())
}

/// A multiaddress of libp2p as `host:port`. The id of its peer is dropped, because tokens authenticate nodes.
fn of_multiaddress(text: &str) -> Option<String> {
    let parts: Vec<&str> = text.split('/').collect();
    let (["", kind, host, "tcp", port] | ["", kind, host, "tcp", port, "p2p", _]) = parts.as_slice() else {
        return None;
    };
    let address = match *kind {
        "ip4" | "dns" | "dns4" | "dns6" => format!("{host}:{port}"),
        "ip6" => format!("[{host}]:{port}"),
        _ => return None,
    };
    is_address(&address).then_some(address)
}

/// An operator's address as `host:port`, with the default port for peers if it has none. An invalid one stays as it is.
pub(crate) fn completed(text: &str) -> String {
    if let Some(address) = of_multiaddress(text) {
        return address;
    }
    address::parse(text).map_or_else(|_| text.to_owned(), |address| address.with_port(address::PEER_PORT))
}

/// The valid addresses in a source's answer, without duplicates and at most [`PER_SOURCE_MAX`]. Invalid ones
/// cause one warning.
pub(crate) fn believable(source: &str, said: impl IntoIterator<Item = String>) -> Vec<String> {
    let (mut seen, mut wrong) = (BTreeSet::new(), None);
    let mut addresses = Vec::new();
    for text in said {
        if !is_address(&text) {
            wrong.get_or_insert(text);
        } else if seen.insert(text.clone()) {
            addresses.push(text);
        }
    }
    if let Some(text) = wrong {
        SourceIncident::Invalid.note(format_args!("{source}: {text}"));
    }
    if addresses.len() > PER_SOURCE_MAX {
        SourceIncident::TooMany
            .note(format_args!("{source}: {} of at most {PER_SOURCE_MAX}", addresses.len()));
        // A random selection, so that real addresses among many false ones are eventually used.
        fastrand::shuffle(&mut addresses);
        addresses.truncate(PER_SOURCE_MAX);
    }
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    fn many(count: usize) -> Vec<String> {
        (1..=count).map(|port| format!("10.0.0.1:{port}")).collect()
    }

    #[test]
    fn multiaddress_is_a_host_and_a_port() {
        assert_eq!(completed("/ip4/10.0.0.1/tcp/7/p2p/QmPeer"), "10.0.0.1:7");
        assert_eq!(completed("/ip6/::1/tcp/7"), "[::1]:7");
        assert_eq!(completed("/dns4/a.example/tcp/7"), "a.example:7");
        for invalid in
            ["/ip4/10.0.0.1/udp/7", "/ip4/10.0.0.1/tcp/0", "/ip4/10.0.0.1", "/ip4//tcp/7", "/x/a/tcp/7"]
        {
            assert!(completed(invalid) == invalid && !is_address(invalid), "{invalid}");
        }
    }

    #[test]
    fn invalid_and_duplicate_addresses_are_left_out() {
        let said = [
            "a:1", "", "a", "b:0", "c:1 ", "a:1", "é:1", "[::1]:2", "[x]:2", "e:+3", "\u{7}:1", "d/e:1",
            "b:2",
        ];
        assert_eq!(believable("test", said.map(str::to_owned)), ["a:1", "[::1]:2", "b:2"]);
        assert!(believable("test", [format!("{}:1", "a".repeat(1_000_000))]).is_empty());
    }

    #[test]
    fn long_lists_give_a_different_random_selection_each_time() {
        assert_eq!(believable("test", many(PER_SOURCE_MAX)), many(PER_SOURCE_MAX));
        let mut seen = BTreeSet::new();
        for _ in 0..200 {
            let drawn = believable("test", many(1000));
            assert_eq!(drawn.len(), PER_SOURCE_MAX);
            seen.extend(drawn);
        }
        assert_eq!(seen.len(), 1000);
    }
}
