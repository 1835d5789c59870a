//! Questions to the Redis ports of other nodes, about the state that each node keeps for itself.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{FuturesUnordered, Stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slipring_model::NodeId;
use slipring_node::{Internals, Node};
use slipring_ring::{Layout, NodeState};

/// The name under which the node routes the questions.
pub(crate) const APPLICATION: &str = "Redis port";
const TIMEOUT: Duration = Duration::from_secs(1);

/// Each comment names the type of the answer. Add new questions at the end.
#[derive(Serialize, Deserialize)]
pub(crate) enum Question {
    /// A [`Report`](super::sentinel::Report).
    Health,
    /// `()`, once the node has the script with this body.
    LoadScript(Bytes),
    /// `()`.
    FlushScripts,
    /// `Vec<bool>`, in the order of these digests.
    HasScripts(Vec<Bytes>),
    /// `Option<Bytes>`, the body of the script with this digest.
    GetScript(Bytes),
    /// `String`, the lines for this `CLIENT LIST` command.
    ListClients(Vec<Bytes>),
    /// `i64`, the number of connections that this `CLIENT KILL` command has closed.
    KillClients(Vec<Bytes>),
    /// `i64`, the number of clients that no longer block.
    UnblockClient { id: u64, is_error: bool },
    /// [`ActiveClients`](super::clients::ActiveClients), with at most this many connections.
    ActiveClients(usize),
    /// A `Vec` with at most this many of the latest [entries](super::slow_log::Entry).
    SlowLog(usize),
    /// `bool`, whether it has killed a script.
    KillScripts(super::running::Kill),
    /// `Option<NodeId>`, the master that the node has selected for Sentinel clients.
    Master,
    /// `bool`, whether the command has got the lock.
    LockMove(super::move_locks::Ticket),
    /// `()`.
    UnlockMove(super::move_locks::Ticket),
}

/// Why a peer has given no answer. In both cases, it may have acted on the question.
pub(crate) enum NoAnswer {
    /// It does not serve, or its connection has closed.
    Failed,
    Late,
}

/// The members with a Redis port.
pub(crate) fn members(layout: &Layout) -> impl Iterator<Item = NodeId> {
    let all = layout.nodes().iter();
    all.filter(|(_, entry)| entry.role.state != NodeState::Lost && !entry.addresses.redis.is_empty())
        .map(|(id, _)| *id)
}

/// The peers that can be asked now.
pub(crate) fn reachable(node: &Node) -> Vec<NodeId> {
    let layout = node.layout();
    members(&layout).filter(|member| *member != node.id() && node.is_connected(*member)).collect()
}

/// Asks some peers at once. The answers come in the order of their arrival.
pub(crate) fn ask<A: DeserializeOwned>(
    node: &Node,
    peers: Vec<NodeId>,
    question: &Question,
) -> impl Stream<Item = (NodeId, Result<A, NoAnswer>)> + Unpin + use<A> {
    let answers = FuturesUnordered::new();
    let mut encoded = None;
    for peer in peers {
        let node = node.clone();
        let question = encoded.get_or_insert_with(|| encode(question)).clone();
        answers.push(async move {
            // The node reports its own timeout as any other failure, so this shorter one tells them apart.
            let asked = Internals::of(&node).ask_application(
                (peer, APPLICATION),
                (question, Bytes::new()),
                2 * TIMEOUT,
            );
            let answer = match tokio::time::timeout(TIMEOUT, asked).await {
                Ok(Ok(bytes)) => postcard::from_bytes(&bytes).map_err(|_| NoAnswer::Failed),
                Ok(Err(_)) => Err(NoAnswer::Failed),
                Err(_) => Err(NoAnswer::Late),
            };
            (peer, answer)
        });
    }
    answers
}

pub(crate) fn encode(message: &impl Serialize) -> Bytes {
    postcard::to_vec(message).expect("questions and answers are plain data").into()
}
