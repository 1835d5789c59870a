//! libp2p: nodes that find each other through a Kademlia table, which they form themselves.
//!
//! An announced node joins the table and is registered there as a provider of its ring's name (`member`). A
//! node that searches asks the table for the providers and connects to each of them (`lookup`). Each provider
//! sends its peer address in its introduction. So an address is accepted only from the owner of its key, and
//! only if that peer answers now. The table itself only supplies peers to ask.
//!
//! Source: Kademlia (Maymounkov and Mazières, IPTPS 2002); provider records as in libp2p's specification.

mod behaviour;
mod identity;
mod lookup;
mod member;
mod place;

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::BoxFuture;
use libp2p::Multiaddr;
use libp2p::kad::RecordKey;
use parking_lot::Mutex;

use crate::book;
use crate::location::{InvalidLocation, Location};
use crate::source::{Failure, Found, Kept, Source, Withdrawn};

/// The interval between lookups.
const POLL: Duration = Duration::from_secs(3);
/// The most bootstrap peers of one source.
const BOOTSTRAP_MAX: usize = 16;
/// The form of a source, for error messages.
const FORM: &str = "write libp2p://name?bootstrap=/ip4/10.0.0.1/tcp/7950&listen=/ip4/10.0.0.2/tcp/7950";

/// The name of a ring in a table.
pub(crate) struct Dht {
    ring: Ring,
    /// The peers through which this node enters the table.
    bootstrap: Vec<Multiaddr>,
    /// The address at which this node serves the table once it is announced. Without one it only searches.
    listen: Option<Multiaddr>,
    /// The address that the system has chosen for a `listen` with port 0.
    chosen: Mutex<Option<Multiaddr>>,
    /// The address at which others reach it, if it differs from `listen`.
    advertise: Option<Multiaddr>,
    /// The file with its key. Without one it has a new key at each start.
    key_file: Option<PathBuf>,
}

/// The name that nodes of one cluster search for.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Ring(String);

impl Dht {
    /// `libp2p://name?bootstrap=multiaddr[,multiaddr]&listen=multiaddr&advertise=multiaddr`. The key is
    /// stored in `folder`.
    pub(crate) fn new(location: &Location, folder: Option<&Path>) -> Result<Self, InvalidLocation> {
        location.expect_options(&["advertise", "bootstrap", "listen"])?;
        let name = location.host()?;
        if !location.path.is_empty() || !book::is_name(name) {
            return Err(location.invalid(format!("{FORM}; a name is {}", book::NAME)));
        }
        let read = |text: &str| place::read(text).map_err(|reason| location.invalid(reason));
        let listen = location.option("listen").map(place::read_listener).transpose();
        let several = location.option("bootstrap").unwrap_or_default();
        let bootstrap = several.split(',').filter(|text| !text.is_empty()).map(read);
        let dht = Self {
            ring: Ring(name.to_owned()),
            bootstrap: bootstrap.collect::<Result<_, _>>()?,
            listen: listen.map_err(|reason| location.invalid(reason))?,
            chosen: Mutex::default(),
            advertise: location.option("advertise").map(read).transpose()?,
            key_file: folder.map(|folder| folder.join(format!("libp2p-{name}.key"))),
        };
        match (&dht.listen, dht.bootstrap.len()) {
            (None, 0) => Err(location.invalid(FORM)),
            (_, count) if count > BOOTSTRAP_MAX => {
                Err(location.invalid(format!("bootstrap= takes {BOOTSTRAP_MAX} at most")))
            }
            _ => Ok(dht),
        }
    }

    /// The address of this node's own server of the table, if it is known.
    fn own_server(&self) -> Option<Multiaddr> {
        let listen = self.listen.as_ref()?;
        match place::socket(listen)?.port() {
            0 => self.chosen.lock().clone(),
            _ => Some(place::from_here(listen)),
        }
    }
}

impl Ring {
    /// The key of the ring's provider records in the table.
    fn key(&self) -> RecordKey {
        RecordKey::new(&format!("/slipring/{}", self.0))
    }

    /// The introduction that a node of the ring sends on each connection.
    fn introduction(&self, address: &str) -> String {
        format!("slipring {} {address}", self.0)
    }

    /// The address in the introduction of a node of this ring; `None` for other peers.
    fn address(&self, introduction: &str) -> Option<String> {
        let mut words = introduction.split(' ');
        let is_ours = words.next() == Some("slipring") && words.next() == Some(self.0.as_str());
        words.next().filter(|_| is_ours && words.next().is_none()).map(str::to_owned)
    }
}

impl Source for Dht {
    fn follow<'a>(&'a self, found: &'a Found) -> BoxFuture<'a, Failure> {
        Box::pin(async {
            loop {
                match lookup::find_nodes(self).await {
                    Ok(addresses) => found.publish(addresses),
                    Err(failure) => return failure,
                }
                tokio::time::sleep(POLL).await;
            }
        })
    }

    fn can_announce(&self) -> bool {
        self.listen.is_some()
    }

    fn announce<'a>(
        &'a self,
        address: &'a str,
        mut withdrawn: Withdrawn,
        kept: &'a Kept<'a>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move { member::take_part(self, address, &mut withdrawn, kept).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Dht, InvalidLocation> {
        Dht::new(&Location::parse(text).expect("a location"), None)
    }

    #[test]
    fn a_source_names_a_ring_and_peers_or_where_to_listen() {
        let dht = read(
            "libp2p://ring-1?listen=/ip4/0.0.0.0/tcp/7950&bootstrap=/dns4/a.example/tcp/1,/ip6/::1/tcp/2",
        )
        .expect("a source");
        assert_eq!((dht.ring.0.as_str(), dht.bootstrap.len()), ("ring-1", 2));
        assert!(dht.can_announce());
        assert!(!read("libp2p://ring-1?bootstrap=/ip4/10.0.0.1/tcp/1").expect("a source").can_announce());
    }

    #[test]
    fn invalid_sources_are_refused() {
        let many = vec!["/ip4/10.0.0.1/tcp/1"; BOOTSTRAP_MAX + 1].join(",");
        let many = format!("libp2p://ring?bootstrap={many}");
        for text in [
            "libp2p://ring",
            "libp2p://Ring?listen=/ip4/127.0.0.1/tcp/1",
            "libp2p://ring/x?listen=/ip4/127.0.0.1/tcp/1",
            "libp2p://?listen=/ip4/127.0.0.1/tcp/1",
            "libp2p://ring?listen=127.0.0.1:1",
            "libp2p://ring?listen=/dns4/a.example/tcp/1",
            "libp2p://ring?listen=/ip4/127.0.0.1/udp/1/quic-v1",
            "libp2p://ring?bootstrap=/ip4/127.0.0.1",
            "libp2p://ring?bootstrap=/ip4/127.0.0.1/tcp/0",
            "libp2p://ring?bootstrap=/ip4/127.0.0.1/tcp/1/p2p/invalid",
            "libp2p://ring?bootstrap=/ip4/127.0.0.1/tcp/1&listens=/ip4/127.0.0.1/tcp/2",
            &many,
        ] {
            assert!(read(text).is_err(), "{text}");
        }
    }

    #[test]
    fn introductions_are_valid_only_within_their_ring() {
        let ring = Ring("ring-1".to_owned());
        assert_eq!(ring.address(&ring.introduction("10.0.0.1:7946")).as_deref(), Some("10.0.0.1:7946"));
        assert_eq!(Ring("ring-2".to_owned()).address(&ring.introduction("10.0.0.1:7946")), None);
        for other in
            ["", "slipring", "slipring ring-1", "rust-libp2p/0.48 ring-1 a:1", "slipring ring-1 a:1 b:2"]
        {
            assert_eq!(ring.address(other), None, "{other}");
        }
    }
}
