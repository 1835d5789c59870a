//! A node's transport on the simulated network.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use slipring_model::{ClusterId, NodeId};
use slipring_transport::{AskError, ClusterLink, LinkListener, SendError, Transport};
use slipring_wire::{Hello, Message, Reply, Request};
use tokio::sync::oneshot;

use super::{Answer, Network, Question, State, through_a_frame};

/// The transport of one process.
pub(crate) struct SimTransport {
    network: Arc<Network>,
    host: usize,
}

impl SimTransport {
    pub(super) fn new(network: Arc<Network>, host: usize) -> Self {
        Self { network, host }
    }

    /// Sends a question; `None` when there is no such address, or when this process has ended.
    fn put(&self, address: &str, request: Request) -> Option<oneshot::Receiver<Answer>> {
        let now = self.network.journal.now_ms();
        let mut state = self.network.state.lock();
        let to = state.places.at(address)?;
        let due = now + state.delay(self.host, to);
        let asker = Hello { is_question: true, ..state.port(self.host).life.as_ref()?.hello.clone() };
        let Message::Request { request, .. } = through_a_frame(Message::request(0, request))? else {
            return None;
        };
        let (reply, answer) = oneshot::channel();
        state.questions.push(Question { from: self.host, to, due, asker, request, reply });
        Some(answer)
    }
}

impl Transport for SimTransport {
    fn send(&self, to: NodeId, message: Message) -> Result<(), SendError> {
        let mut state = self.network.state.lock();
        let peer = state.connected_host(self.host, to).ok_or(SendError::NotConnected)?;
        let (pair, side) = state.pair(self.host, peer);
        pair.push(side, message);
        Ok(())
    }

    fn send_urgent(&self, to: NodeId, message: Message) -> Result<(), SendError> {
        let mut state = self.network.state.lock();
        let peer = state.connected_host(self.host, to).ok_or(SendError::NotConnected)?;
        let is_narrow = state.ways.bytes_per_ms.is_some();
        let (pair, side) = state.pair(self.host, peer);
        // Without a limit on the bandwidth, there is no queue to overtake.
        if is_narrow {
            pair.push_urgent(side, message)
        } else {
            pair.push(side, message)
        }
        Ok(())
    }

    fn set_peers(&self, peers: BTreeMap<NodeId, String>) {
        if let Some(life) = &mut self.network.state.lock().port(self.host).life {
            life.peers = peers;
        }
    }

    fn set_cluster(&self, cluster: ClusterId) {
        if let Some(life) = &mut self.network.state.lock().port(self.host).life {
            life.hello.cluster.get_or_insert(cluster);
        }
    }

    fn is_connected(&self, peer: NodeId) -> bool {
        self.network.state.lock().connected_host(self.host, peer).is_some()
    }

    fn ask(
        &self,
        address: String,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<(Hello, Reply), AskError>> {
        let answer = self.put(&address, request);
        let (network, host) = (Arc::clone(&self.network), self.host);
        Box::pin(async move {
            let Some(answer) = answer else { return Err(network.state.lock().unanswered(host, address)) };
            match tokio::time::timeout(deadline, answer).await {
                Ok(Ok(answer)) => {
                    answer.map_err(|why| AskError::Refused { address, reason: why.to_string() })
                }
                Ok(Err(_)) => Err(network.state.lock().unanswered(host, address)),
                Err(_) => Err(AskError::TimedOut { address }),
            }
        })
    }

    fn open_link(&self, address: String) -> BoxFuture<'static, Result<Arc<dyn ClusterLink>, String>> {
        Box::pin(Arc::clone(&self.network).open_link(self.host, address))
    }

    fn accept_links(&self, listener: Weak<dyn LinkListener>) {
        self.network.accept_links(self.host, listener);
    }

    fn shutdown(&self) {
        self.network.detach(self.host, true);
    }
}

impl State {
    /// The error for a question of `from` that has not reached a process, or whose process has ended.
    fn unanswered(&mut self, from: usize, address: String) -> AskError {
        let reason = "no host answers there".to_owned();
        let Some(to) = self.places.at(&address) else { return AskError::Unreachable { address, reason } };
        if self.ways.is_cut(from, to) || self.ways.is_cut(to, from) {
            return AskError::ConnectTimedOut { address };
        }
        let port = self.port(to);
        match port.life {
            Some(_) if port.is_paused => AskError::TimedOut { address },
            Some(_) => AskError::Unreachable { address, reason },
            None if port.is_powered => AskError::PortClosed { address, reason },
            None => AskError::ConnectTimedOut { address },
        }
    }

    /// The host with which `host` has a connection that it knows as `peer`.
    pub(super) fn connected_host(&mut self, host: usize, peer: NodeId) -> Option<usize> {
        let is_it = |(other, pair, side): (usize, &mut super::Pair, usize)| {
            (pair.is_up(side) && pair.peer(side) == peer).then_some(other)
        };
        self.pairs_of(host).find_map(is_it)
    }
}
