//! Links between clusters. Their packets wait while a way is cut or a host is paused, and may overtake each other.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use slipring_model::NodeId;
use slipring_transport::{ClusterLink, LinkListener, LinkSession};
use tokio::sync::oneshot;

use super::{Delivery, Network, State};

/// The milliseconds of waiting after which a packet is lost.
const LOST_AFTER_MS: u64 = 10_000;

/// The links that a process accepts. They end with it.
#[derive(Default)]
pub(super) struct Accepted {
    listener: Option<Weak<dyn LinkListener>>,
    sessions: BTreeMap<u64, Arc<dyn LinkSession>>,
}

pub(super) struct Packet {
    from: usize,
    to: usize,
    due: u64,
    content: Content,
}

enum Content {
    Opening { link: u64, node: NodeId, reply: oneshot::Sender<NodeId> },
    Question { link: u64, bytes: Bytes, reply: oneshot::Sender<Bytes>, network: Weak<Network> },
    Answer { bytes: Bytes, reply: oneshot::Sender<Bytes> },
}

struct SimLink {
    network: Arc<Network>,
    from: usize,
    to: usize,
    number: u64,
    node: NodeId,
}

impl ClusterLink for SimLink {
    fn node(&self) -> NodeId {
        self.node
    }

    fn ask(&self, bytes: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let ((reply, answer), network) = (oneshot::channel(), Arc::downgrade(&self.network));
        self.network.journal.mark(self.from, self.to, &bytes);
        self.network.send_packet(
            self.from,
            self.to,
            Content::Question { link: self.number, bytes, reply, network },
        );
        answer.map(|answer| answer.map_err(|_| "the link has ended".to_owned())).boxed()
    }
}

impl Network {
    pub(super) fn accept_links(&self, host: usize, listener: Weak<dyn LinkListener>) {
        if let Some(life) = &mut self.state.lock().port(host).life {
            life.links.listener = Some(listener);
        }
    }

    pub(super) async fn open_link(
        self: Arc<Self>,
        from: usize,
        address: String,
    ) -> Result<Arc<dyn ClusterLink>, String> {
        let nothing = || "no host answers there".to_owned();
        let (to, node, number) = {
            let mut state = self.state.lock();
            state.links_opened += 1;
            let node = state.port(from).life.as_ref().ok_or_else(nothing)?.hello.node;
            (state.places.at(&address).ok_or_else(nothing)?, node, state.links_opened)
        };
        let (reply, answer) = oneshot::channel();
        self.send_packet(from, to, Content::Opening { link: number, node, reply });
        let node = answer.await.map_err(|_| nothing())?;
        self.journal.count("links opened", 1);
        Ok(Arc::new(SimLink { network: self, from, to, number, node }))
    }

    fn send_packet(&self, from: usize, to: usize, content: Content) {
        let mut state = self.state.lock();
        let due = self.journal.now_ms() + state.delay(from, to);
        state.packets.push(Packet { from, to, due, content });
    }
}

impl State {
    /// Delivers the packets that are due. A lost one ends the wait of its sender.
    pub(super) fn deliver_packets(&mut self, now: u64) {
        for packet in std::mem::take(&mut self.packets) {
            let port = self.ports.get(packet.to);
            // A machine without power does not even refuse.
            let is_silent = self.ways.is_cut(packet.from, packet.to)
                || port.is_none_or(|port| port.is_paused || !port.is_powered);
            if packet.due <= now && !is_silent {
                self.deliver_packet(packet);
            } else if now < packet.due + LOST_AFTER_MS {
                self.packets.push(packet);
            }
        }
    }

    fn deliver_packet(&mut self, Packet { from, to, content, .. }: Packet) {
        let port = self.port(to);
        let Some(life) = &mut port.life else { return };
        // An asker that is gone needs no answer.
        match content {
            Content::Opening { link, node, reply } => {
                let Some(listener) = life.links.listener.as_ref().and_then(Weak::upgrade) else { return };
                life.links.sessions.insert(link, listener.accept(node));
                let _ = reply.send(life.hello.node);
            }
            Content::Question { link, bytes, reply, network } => {
                let Some(session) = life.links.sessions.get(&link).cloned() else { return };
                port.deliveries.push(Delivery::Task(Box::pin(async move {
                    let bytes = session.answer(bytes).await;
                    if let Some(network) = network.upgrade() {
                        network.send_packet(to, from, Content::Answer { bytes, reply });
                    }
                })));
            }
            Content::Answer { bytes, reply } => drop(reply.send(bytes)),
        }
    }
}
