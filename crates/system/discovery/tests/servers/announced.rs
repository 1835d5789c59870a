//! A node as its sources see it: an address that is announced until it is dropped.

use slipring_discovery::{Discovery, Sources};

use crate::expect::sources;

/// Sources with an announced address.
pub(crate) fn announced(source: &str, address: &str) -> Sources {
    let sources = sources(source);
    sources.announce(address);
    sources
}
