//! The handshake of a connection. First TLS proves the id of each side. Then each side greets.
//!
//! The dialler greets first, because the acceptor describes itself only to nodes that it allows. The dialler shows the
//! secret of its token only to a node with a certificate of the right cluster.
//!
//! Invariant: a greeting has no effect unless its id is the proven one.

use std::sync::Arc;
use std::time::Duration;

use slipring_model::{NodeId, planted};
use slipring_security::{Distrust, Examined, Secret};
use slipring_wire::{Greeting, Hello};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, split};
use tokio::time::sleep;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::failed::Failed;
use super::socket::{Incoming, Outgoing};
use super::{Choice, Shared};
use crate::streams::PeerStream;

/// The name that TLS needs. It has no effect, because certificates prove ids.
const NAME: &str = "node.slipring.internal";
/// The room for bytes from the network. TLS reads them in small pieces.
const BUFFER_BYTES: usize = 32 * 1024;

/// How often an unknown token is checked, and the rest between two checks.
const TOKEN_CHECKS: u32 = 10;
const TOKEN_DELAY: Duration = Duration::from_millis(100);
/// The same for the cluster of a node that joins.
const CLUSTER_CHECKS: u32 = 100;
const CLUSTER_DELAY: Duration = Duration::from_millis(10);

/// A connection with the other side, after it has proven its id.
pub(super) struct Secured {
    peer: Examined,
    pub(super) incoming: Incoming,
    pub(super) outgoing: Outgoing,
}

/// The other side, after both have greeted.
pub(super) struct Proven {
    pub(super) hello: Hello,
    /// The agreed version.
    pub(super) version: u8,
    pub(super) choice: Option<Choice>,
}

/// Begins TLS on a connection that this node has opened.
pub(super) async fn secure_dialled(shared: &Shared, stream: PeerStream) -> Result<Secured, Failed> {
    let name = ServerName::try_from(NAME).expect("the name is valid");
    let connector = TlsConnector::from(Arc::clone(&shared.tls.client));
    let secured = connector.connect(name, BufReader::with_capacity(BUFFER_BYTES, stream.bytes)).await;
    let stream = secured.map_err(|error| {
        format!("it does not answer like a node of this release; is this the peer port (7946 by default)? Does it use the same transport? ({error})")
    })?;
    let chain = stream.get_ref().1.peer_certificates().map(<[_]>::to_vec);
    Secured::new(shared, TlsStream::from(stream), chain)
}

/// Begins TLS on a connection that this node has accepted.
pub(super) async fn secure_accepted(
    shared: &Shared,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<Secured, Failed> {
    let acceptor = TlsAcceptor::from(Arc::clone(&shared.tls.server));
    let secured = acceptor.accept(BufReader::with_capacity(BUFFER_BYTES, stream)).await;
    let stream = secured.map_err(|error| format!("it does not use TLS like a node: {error}"))?;
    let chain = stream.get_ref().1.peer_certificates().map(<[_]>::to_vec);
    Secured::new(shared, TlsStream::from(stream), chain)
}

/// The reason for which a node dials.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A connection with this peer.
    Peer(NodeId),
    Introduction,
    /// Any other single question.
    Question,
}

impl Secured {
    fn new(
        shared: &Shared,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        chain: Option<Vec<CertificateDer<'static>>>,
    ) -> Result<Self, Failed> {
        let peer = shared.credentials.examine(&chain.unwrap_or_default());
        let peer = peer.map_err(|distrust| Failed::Refused(distrust.to_string()))?;
        let (reader, writer) = split(stream);
        let outgoing = Outgoing::new(writer, shared.settings.silence);
        Ok(Self { peer, incoming: Incoming::new(reader), outgoing })
    }

    /// The proven id of the other side.
    pub(super) fn node(&self) -> NodeId {
        self.peer.node
    }

    /// Greets as the dialler.
    pub(super) async fn greet(&mut self, shared: &Shared, purpose: Purpose) -> Result<Proven, Failed> {
        let expected = if let Purpose::Peer(node) = purpose { Some(node) } else { None };
        // An introduction asks which cluster a node belongs to, so a different one must not end it.
        let as_seen = |hello: Hello| Hello {
            cluster: hello.cluster.filter(|_| purpose != Purpose::Introduction),
            ..hello
        };
        let (is_question, node) = (expected.is_none(), self.peer.node);
        // Planted bug: a joining node sends the secret of its token before it checks the authority of the other node.
        if planted("ShowSecretFirst") && self.peer.distrust.is_some() {
            let secret = shared.credentials.token().map(|token| token.secret.0);
            self.outgoing
                .send(Greeting { hello: shared.hello(is_question), secret, to: expected }.encode())
                .await?;
        }
        if is_question {
            shared.credentials.check_guest(&self.peer, None).map_err(|distrust| refused(node, &distrust))?;
        }
        let choice = if expected == Some(node) { shared.choose(node).await } else { None };
        if choice.is_some() && shared.is_connected(node) {
            return Err(Failed::Duplicate);
        }
        let token = shared.credentials.token().filter(|_| is_question && self.peer.distrust.is_none());
        let secret = token.map(|token| token.secret.0);
        let greeting = Greeting { hello: as_seen(shared.hello(is_question)), secret, to: expected };
        self.outgoing.send(greeting.encode()).await?;
        let answer = self.incoming.next().await?;
        let Greeting { hello, .. } = self.decode(&answer)?;
        let version = shared.check(&as_seen(hello.clone()), is_question)?;
        expected.map_or(Ok(()), |expected| check_expected(expected, node))?;
        match &self.peer.distrust {
            Some(distrust) if !is_question => Err(refused(node, distrust)),
            _ => Ok(Proven { hello, version, choice }),
        }
    }

    /// Answers the greeting of the dialler, if a connection is allowed.
    pub(super) async fn answer(&mut self, shared: &Shared, greeting: &[u8]) -> Result<Proven, Failed> {
        let Greeting { hello, secret, to } = self.decode(greeting)?;
        if !hello.is_question {
            shared.check_only_start(&hello)?;
            shared.inbox.dialled(&hello, self.peer.distrust.is_none());
        }
        if hello.cluster.is_some() && to == Some(shared.hello.node) && self.peer.distrust.is_none() {
            await_cluster(shared).await;
        }
        let version = shared.check(&hello, hello.is_question)?;
        // An existing connection between the pair stays.
        to.map_or(Ok(()), |expected| check_expected(expected, shared.hello.node))?;
        let allowed = match &self.peer.distrust {
            Some(distrust) if !hello.is_question => Err(distrust.clone()),
            _ => admit(shared, &self.peer, secret.map(Secret)).await,
        };
        allowed.map_err(|distrust| refused(hello.node, &distrust))?;
        let choice = if hello.is_question { None } else { shared.choose(hello.node).await };
        if choice.is_some() && shared.keeps_present(&hello, false) {
            return Err(Failed::Duplicate);
        }
        self.outgoing.send(Greeting { hello: shared.hello(false), secret: None, to: None }.encode()).await?;
        Ok(Proven { hello, version, choice })
    }

    fn decode(&self, greeting: &[u8]) -> Result<Greeting, Failed> {
        let greeting = Greeting::decode(greeting).map_err(|error| Failed::Refused(error.to_string()))?;
        if greeting.hello.node != self.peer.node {
            let node = greeting.hello.node.short();
            return Err(Failed::Refused(format!(
                "the sender claims to be node {node} but does not have its key"
            )));
        }
        Ok(greeting)
    }
}

/// Members dial a new node before it has stored its admission. They would close a connection whose frames name no cluster.
async fn await_cluster(shared: &Shared) {
    for _ in 0..CLUSTER_CHECKS {
        if shared.cluster.get().is_some() {
            return;
        }
        sleep(CLUSTER_DELAY).await;
    }
}

/// Checks a node that has a question. Its token may be newer than the rules of this node, so an unknown one gets some time.
async fn admit(shared: &Shared, guest: &Examined, secret: Option<Secret>) -> Result<(), Distrust> {
    for _ in 0..TOKEN_CHECKS {
        match shared.credentials.check_guest(guest, secret.as_ref()) {
            Err(Distrust::Token) => sleep(TOKEN_DELAY).await,
            allowed => return allowed,
        }
    }
    Err(Distrust::Token)
}

/// Checks that the node at an address is the one that was dialled there.
fn check_expected(expected: NodeId, node: NodeId) -> Result<(), Failed> {
    match expected == node {
        true => Ok(()),
        false => {
            Err(Failed::Unreachable(format!("node {} answers there, not {}", node.short(), expected.short())))
        }
    }
}

fn refused(node: NodeId, distrust: &Distrust) -> Failed {
    Failed::Refused(format!("node {}: {distrust}", node.short()))
}
