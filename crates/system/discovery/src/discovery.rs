//! The interface between sources of addresses and the node that dials them.

use std::sync::Arc;

use futures::future::BoxFuture;

/// A source of addresses to try.
pub trait Discovery: Send + Sync + 'static {
    /// Whether there is no source at all. A node without sources founds its own cluster.
    fn is_empty(&self) -> bool;

    /// Peer addresses (`host:port`) that may belong to members, in no particular order.
    ///
    /// An empty list means that none is known yet. The caller's own address can be among them. It answers
    /// within a few seconds with the addresses known by then, and may be called at any rate.
    fn candidates(&self) -> BoxFuture<'_, Vec<String>>;

    /// Descriptions of the sources, for people; empty if there are none.
    fn places(&self) -> Vec<String> {
        Vec::new()
    }

    /// Announces this peer address (`host:port`) from now on, until [`withdraw`](Self::withdraw).
    ///
    /// Returns at once. Does nothing if no source accepts announcements or the address is already announced.
    fn announce(&self, address: &str) {
        let _ = address;
    }

    /// Withdraws all announcements, for about a second at most. Remaining entries expire by themselves.
    fn withdraw(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

impl<D: Discovery + ?Sized> Discovery for Arc<D> {
    fn is_empty(&self) -> bool {
        (**self).is_empty()
    }

    fn candidates(&self) -> BoxFuture<'_, Vec<String>> {
        (**self).candidates()
    }

    fn places(&self) -> Vec<String> {
        (**self).places()
    }

    fn announce(&self, address: &str) {
        (**self).announce(address);
    }

    fn withdraw(&self) -> BoxFuture<'_, ()> {
        (**self).withdraw()
    }
}
