//! Outgoing connections: to peers, for single questions, and to other clusters.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use slipring_model::{Backoff, NodeId, limits};
use slipring_wire::{Frame, Hello, Message, Reply, Request};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::failed::Failed;
use super::handshake::{Proven, Purpose, secure_dialled};
use super::stream::Origin;
use super::{Shared, links, stream};
use crate::cluster_link::ClusterLink;
use crate::incident::PeerIncident;
use crate::streams::PeerStream;
use crate::transport::AskError;

/// The longest answer to a question other than a request to join. Introductions are short.
const ANSWER_BYTES_MAX: usize = 64 * 1024;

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
    let opening = async {
        let mut secured = secure_dialled(shared, connect(shared, address).await?).await?;
        let proven = secured.greet(shared, Purpose::Peer(peer)).await?;
        Ok::<_, Failed>((proven, secured))
    };
    let (proven, secured) =
        timeout(shared.settings.connect, opening).await.map_err(|_| "no answer in time".to_owned())??;
    stream::run(shared, proven, Origin::Dialled, secured.incoming, secured.outgoing).await;
    Ok(())
}

/// Asks one question of the node at an address, which has `patience` to answer.
pub(super) async fn ask(
    shared: &Shared,
    address: String,
    request: Request,
    patience: Duration,
) -> Result<(Hello, Reply), AskError> {
    let began = Instant::now();
    let connected = timeout(patience, connect(shared, &address)).await;
    let stream = connected.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())).map_err(|error| {
        let address = address.clone();
        match error.kind() {
            ErrorKind::ConnectionRefused => AskError::PortClosed { address, reason: error.to_string() },
            ErrorKind::TimedOut => AskError::ConnectTimedOut { address },
            _ => AskError::Unreachable { address, reason: error.to_string() },
        }
    })?;
    match timeout(patience.saturating_sub(began.elapsed()), ask_on(shared, stream, request)).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(Failed::Refused(reason))) => Err(AskError::Refused { address, reason }),
        Ok(Err(failed)) => Err(AskError::Unreachable { address, reason: failed.reason() }),
        Err(_) => Err(AskError::TimedOut { address }),
    }
}

async fn ask_on(shared: &Shared, stream: PeerStream, request: Request) -> Result<(Hello, Reply), Failed> {
    let bytes_max = match request {
        // The answer contains the layout.
        Request::Join(_) => limits::FRAME_BYTES_MAX,
        _ => ANSWER_BYTES_MAX,
    };
    let mut secured = secure_dialled(shared, stream).await?;
    let purpose =
        if matches!(request, Request::Introduce(_)) { Purpose::Introduction } else { Purpose::Question };
    let Proven { hello, version, .. } = secured.greet(shared, purpose).await?;
    secured.incoming.allow(bytes_max);
    let frame = Frame::new(shared.cluster(), 0, vec![Message::request(1, request)]);
    secured.outgoing.send(frame.encode_as(version)).await?;
    let frame =
        Frame::decode_as(version, secured.incoming.next().await?).map_err(|error| error.to_string())?;
    match frame.messages.into_iter().next() {
        Some(Message::Reply { id: 1, reply }) => Ok((hello, reply)),
        _ => Err("its answer was unexpected".to_owned().into()),
    }
}

/// Opens a link to a node of another cluster.
pub(super) async fn open_link(shared: &Shared, address: &str) -> Result<Arc<dyn ClusterLink>, Failed> {
    links::open(shared, secure_dialled(shared, connect(shared, address).await?).await?).await
}

async fn connect(shared: &Shared, address: &str) -> io::Result<PeerStream> {
    let connecting = shared.streams.upgrade().map(|streams| streams.connect(address.to_owned()));
    connecting.ok_or_else(|| io::Error::other("this node stops"))?.await
}
