//! Outgoing connections: to peers, for single questions, and to other clusters.

use std::sync::Arc;

use slipring_model::{Backoff, NodeId, limits};
use slipring_wire::{Frame, Hello, Message, Reply, Request};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::failed::Failed;
use super::handshake::{Proven, secure_dialled};
use super::socket::{Incoming, Outgoing};
use super::{Shared, links, stream};
use crate::cluster_link::ClusterLink;
use crate::incident::PeerIncident;
use crate::streams::PeerStream;

/// The longest answer to a question other than a request to join. Introductions are short.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

/// A stream to a node that has proven its id.
struct Opened {
    proven: Proven,
    outgoing: Outgoing,
    incoming: Incoming,
}

/// The purpose of a stream.
enum Purpose {
    /// A connection with a peer.
    Peer(NodeId),
    /// One question, with the maximum size of its answer in bytes.
    Question { bytes_max: usize },
}

/// Dials a peer whenever it is not connected, until shutdown.
pub(super) async fn keep_dialling(shared: Arc<Shared>, peer: NodeId, hastened: Arc<Notify>) {
    let (first, longest) = shared.settings.redial;
    let mut backoff = Backoff::new(first, longest);
    let (mut refused, mut times) = (String::new(), 0_u32);
    let mut failures = 0_u32;
    loop {
        if !shared.is_connected(peer)
            && let Some(address) = shared.address(peer)
        {
            match dial(&shared, peer, &address).await {
                Ok(()) => {
                    backoff.reset();
                    times = 0;
                    failures = 0;
                }
                Err(Failed::Refused(reason)) => {
                    times = if reason == refused { times.saturating_add(1) } else { 1 };
                    PeerIncident::Refused.count();
                    // A node that has just started may get its certificate a moment later.
                    if times == 2 {
                        tracing::warn!(peer = %peer.short(), address, reason, "a peer refuses the connection, or is refused");
                    }
                    refused = reason;
                    backoff.increase();
                }
                Err(Failed::Duplicate) => backoff.increase_up_to(longest / 4),
                Err(Failed::Unreachable(reason)) => {
                    failures = failures.wrapping_add(1);
                    // A peer may be down for days, so its lines become rarer. One failure is usual if both nodes dial.
                    match failures {
                        1 => {}
                        _ if failures.is_power_of_two() => PeerIncident::Unreachable
                            .note(format_args!("node {} at {address}: {reason}", peer.short())),
                        _ => PeerIncident::Unreachable.count(),
                    }
                    // Another node may found a cluster at the peer's old address. It must hear from this node
                    // before it does.
                    backoff.increase_up_to(longest / 4);
                }
            }
        }
        if shared.is_connected(peer) {
            shared.wait_until_disconnected(peer).await;
            backoff.reset();
        }
        tokio::select! {
            () = sleep(backoff.delay().mul_f64(0.75 + 0.5 * fastrand::f64())) => {}
            () = hastened.notified() => backoff.reset(),
        }
    }
}

/// Opens a connection to a peer and runs it until it ends.
async fn dial(shared: &Shared, peer: NodeId, address: &str) -> Result<(), Failed> {
    let opening = open(shared, address, Purpose::Peer(peer));
    let Opened { proven, outgoing, incoming } =
        timeout(shared.settings.connect, opening).await.map_err(|_| "no answer in time".to_owned())??;
    stream::run(shared, proven, true, incoming, outgoing).await;
    Ok(())
}

/// Asks one question of the node at an address.
pub(super) async fn ask(shared: &Shared, address: &str, request: Request) -> Result<(Hello, Reply), Failed> {
    let bytes_max = match request {
        // The answer contains the layout.
        Request::Join(_) => limits::FRAME_BYTES_MAX,
        _ => ANSWER_BYTES_MAX,
    };
    let mut opened = open(shared, address, Purpose::Question { bytes_max }).await?;
    let version = opened.proven.version;
    let frame = Frame::new(shared.cluster(), 0, vec![Message::request(1, request)]);
    opened.outgoing.send(frame.encode_as(version)).await?;
    let frame =
        Frame::decode_as(version, opened.incoming.next().await?).map_err(|error| error.to_string())?;
    match frame.messages.into_iter().next() {
        Some(Message::Reply { id: 1, reply }) => Ok((opened.proven.hello, reply)),
        _ => Err("its answer was unexpected".to_owned().into()),
    }
}

/// Opens a link to a node of another cluster.
pub(super) async fn open_link(shared: &Shared, address: &str) -> Result<Arc<dyn ClusterLink>, Failed> {
    links::open(shared, secure_dialled(shared, connect(shared, address).await?).await?).await
}

async fn open(shared: &Shared, address: &str, purpose: Purpose) -> Result<Opened, Failed> {
    let (expected, bytes_max) = match purpose {
        Purpose::Peer(node) => (Some(node), limits::FRAME_BYTES_MAX),
        Purpose::Question { bytes_max } => (None, bytes_max),
    };
    let mut secured = secure_dialled(shared, connect(shared, address).await?).await?;
    let proven = secured.greet(shared, expected).await?;
    secured.incoming.allow(bytes_max);
    Ok(Opened { proven, outgoing: secured.outgoing, incoming: secured.incoming })
}

async fn connect(shared: &Shared, address: &str) -> Result<PeerStream, Failed> {
    let connecting = shared.streams.upgrade().map(|streams| streams.connect(address.to_owned()));
    let connecting = connecting.ok_or_else(|| "this node stops".to_owned())?;
    connecting.await.map_err(|error| error.to_string().into())
}
