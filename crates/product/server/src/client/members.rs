//! The nodes on which a long command can continue: the one that the user has named, and the other members of its cluster.

use std::time::Duration;

use anyhow::bail;
use slipring_client::credentials;
use slipring_input::address::{self, HTTP_PORT};
use slipring_model::ClusterId;
use slipring_ring::Layout;

use crate::client::Client;
use crate::client::status::is_local;
use crate::http::{HttpPort, is_secure};

/// The time limit for the layout. A node answers from its memory.
const LAYOUT_TIME: Duration = Duration::from_secs(5);

/// The nodes in the order of their turns. The named node is the first.
pub(super) struct Members<'c> {
    named: &'c HttpPort,
    others: Vec<HttpPort>,
    cluster: Option<ClusterId>,
    turn: usize,
}

impl<'c> Members<'c> {
    pub(super) fn new(client: &'c Client) -> Self {
        Self { named: &client.port, others: Vec::new(), cluster: None, turn: 0 }
    }

    /// Whether it is the turn of the named node.
    pub(super) fn is_at_named(&self) -> bool {
        self.turn == 0
    }

    /// Gives the turn to the next node.
    pub(super) fn advance(&mut self) {
        self.turn = (self.turn + 1) % (self.others.len() + 1);
    }

    /// The node that has the turn. Learns the members from it, if the user may see them.
    pub(super) fn connect(&mut self) -> anyhow::Result<&HttpPort> {
        let response = self.port().ask("GET", "/v1/layout", &[])?;
        match serde_json::from_slice::<Layout>(response.body()) {
            Ok(layout) if *self.cluster.get_or_insert(layout.cluster()) == layout.cluster() => {
                self.learn(&layout)
            }
            Err(_) if self.is_at_named() => {}
            // Another cluster has other data, and its revisions have another meaning.
            _ => bail!("cannot check that the node at {} belongs to the same cluster", self.port().url()),
        }
        Ok(self.port())
    }

    pub(super) fn port(&self) -> &HttpPort {
        self.turn.checked_sub(1).and_then(|index| self.others.get(index)).unwrap_or(self.named)
    }

    /// Adds new addresses at the end, so that the turns keep their order.
    fn learn(&mut self, layout: &Layout) {
        for entry in layout.nodes().values() {
            let url = member_url(self.named.url(), &entry.addresses.http, credentials::has_login());
            if let Some(url) = url.filter(|url| self.others.iter().all(|known| known.url() != url)) {
                self.others.push(HttpPort::new(Some(&url), LAYOUT_TIME));
            }
        }
    }
}

/// The URL for the address of a member, if it exposes the login no more than the named URL does.
pub(crate) fn member_url(named: &str, address: &str, has_login: bool) -> Option<String> {
    if is_secure(named) {
        return (!address.is_empty()).then(|| format!("https://{address}"));
    }
    let is_named_local = address::url(named).is_ok_and(|url| is_local(&url.address.with_port(HTTP_PORT)));
    let exposes_login = has_login && is_named_local && !is_local(address);
    (!address.is_empty() && !exposes_login).then(|| format!("http://{address}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_leaves_the_machine_only_as_the_user_has_chosen() {
        let (near, far) = ("127.0.0.1:2", "member.example:2");
        for (named, address, has_login, url) in [
            ("https://localhost", far, true, Some("https://member.example:2")),
            ("http://first.example", far, true, Some("http://member.example:2")),
            ("http://127.0.0.1:1", near, true, Some("http://127.0.0.1:2")),
            ("http://127.0.0.1:1", far, false, Some("http://member.example:2")),
            ("http://127.0.0.1:1", far, true, None),
            ("localhost", far, true, None),
            ("localhost", "", false, None),
        ] {
            assert_eq!(member_url(named, address, has_login).as_deref(), url, "{named} {address}");
        }
    }
}
