//! Planned stops: the reservation of the next one, and a node that leaves its cluster before it stops.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use slipring_accounts::{Right, check};
use slipring_model::{Error, ErrorKind, NodeId, planted};
use slipring_peering::Presence;
use slipring_ring::reconciler::Wait;
use slipring_ring::{Change, Changes, Holders, Layout, NodeChange, NodeState, Replica, StopChange};
use slipring_tasks::{Boxed, block_in_place};
use tokio::time::{Instant, sleep};

use crate::history::Edit;
use crate::node::Node;
use crate::running::Departure;
use crate::status::{Status, StopAdvice};

/// The interval between two looks at the layout while a node leaves.
const LEAVING_INTERVAL: Duration = Duration::from_millis(100);
/// A node gives up leaving after an obstacle has stopped all its moves for this long. Its operator wants it to stop.
const BLOCKED_MAX: Duration = Duration::from_secs(30);
/// The longest wait of a stop for new members. Supervisors commonly kill a process after 30 seconds.
const SUCCESSORS_PATIENCE: Duration = Duration::from_secs(20);
/// That wait ends once a member has had no link to this node for this long.
const CONNECTION_PATIENCE: Duration = Duration::from_secs(5);

/// The reservation of the next stop, for gateways.
pub struct StopReservation<'n>(pub &'n Node);

impl<'n> StopReservation<'n> {
    /// Whether a node may be stopped now, and the consequences. Reserves nothing.
    ///
    /// `is_strict` says whether an outage forbids the stop. By default it does, except on a single node.
    pub fn advice(self, is_strict: Option<bool>) -> Boxed<'n, (bool, StopAdvice)> {
        Boxed::new(async move {
            let status = self.0.status().await;
            (allows_stop(&status, is_strict), status.stop_advice)
        })
    }

    /// Reserves the next stop for this node, if [`Self::advice`] allows a stop. Returns whether it is reserved.
    ///
    /// # Errors
    /// Those of [`Node::propose`]. A reservation of another node is no error, but a reason in the advice.
    pub fn reserve(self, is_strict: Option<bool>) -> Boxed<'n, Result<(bool, StopAdvice), Error>> {
        Boxed::new(async move {
            check(Right::Manage, None, &[], &[])?;
            let node = self.0;
            let status = node.status().await;
            if !allows_stop(&status, is_strict) {
                return Ok((false, status.stop_advice));
            }
            let mut advice = status.stop_advice;
            let change = StopChange::Reserve { node: node.id(), expected_epoch: status.epoch };
            match node.commit_edit(Edit::Stop(change)).await {
                Ok(_) => Ok((true, advice)),
                Err(error) if error.kind == ErrorKind::Conflict => {
                    advice.wholeness.is_whole = false;
                    advice.wholeness.reasons.push(error.message.into_owned());
                    Ok((false, advice))
                }
                Err(error) => Err(error),
            }
        })
    }

    /// Ends the reservation of this node, if it has one.
    ///
    /// # Errors
    /// Those of [`Node::propose`].
    pub fn release(self) -> Boxed<'n, Result<(), Error>> {
        Boxed::new(async move {
            check(Right::Manage, None, &[], &[])?;
            self.0.commit_edit(Edit::Stop(StopChange::Release(self.0.id()))).await.map(drop)
        })
    }
}

fn allows_stop(status: &Status, is_strict: Option<bool>) -> bool {
    status.stop_advice.allows_stop(is_strict.unwrap_or_else(|| status.is_strict_by_default()))
}

impl Node {
    /// Hands this node's data and its vote over, and leaves the cluster for good. The node serves its clients until its data has
    /// moved, and then closes its client ports. Call [`Node::shutdown`] afterwards, also after an error.
    ///
    /// Unlike `slipring remove`, it also leaves a cluster that then has fewer nodes than a bucket has copies.
    ///
    /// # Errors
    /// - `Conflict`: all other nodes leave too, or hold no data. This node has taken over their data, and stays a member.
    /// - `Unavailable`: an obstacle has lasted for 30 seconds. The node stays a member, and keeps the data that has not moved. If its
    ///   moves have begun, the cluster removes it when they end.
    pub fn leave(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            check(Right::Manage, None, &[], &[])?;
            *self.running.departure.lock() = Departure::Serving;
            let left = self.hand_over().await;
            *self.running.departure.lock() = Departure::Unplanned;
            left
        })
    }

    /// Lets the next start of a node that has left its cluster join it again, as a new member.
    ///
    /// # Errors
    /// `Unavailable`: the data directory cannot be written.
    pub fn prepare_return(&self) -> Result<(), Error> {
        self.running
            .bootstrap
            .prepare_return(&self.layout())
            .map_err(|error| Error::unavailable(error.to_string()))
    }

    /// Waits until the other members could serve without this node, if they only need a moment for that: they have just joined, and
    /// their copies or their votes are on the way.
    pub fn await_successors(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let deadline = Instant::now() + SUCCESSORS_PATIENCE;
            let mut connected_at = Instant::now();
            while let Some(layout) = self.newest_layout()
                && self.is_needed_for_now(&layout)
                && Instant::now() < deadline
            {
                let members = || layout.nodes().keys().copied();
                // A newcomer's start returns before its links are up. Planted bug: it counts as a member that is away.
                if members().all(|node| self.is_connected(node)) {
                    connected_at = Instant::now();
                } else if connected_at.elapsed() >= CONNECTION_PATIENCE
                    || members().any(|node| self.presence(node) == Presence::Absent)
                    || planted("StopBeforeNewcomersConnect")
                {
                    return;
                }
                sleep(LEAVING_INTERVAL).await;
            }
        })
    }

    /// The layout as the layout group has applied it. Requests use it only a moment later, so theirs may lack a newcomer.
    fn newest_layout(&self) -> Option<Arc<Layout>> {
        self.running.local.routing.group().layout().borrow().clone()
    }

    /// Whether this node is part of every majority of some replicas or of the voters, and will not be once the cluster has settled.
    fn is_needed_for_now(&self, layout: &Layout) -> bool {
        let me = self.id();
        let has_others =
            |nodes: &[NodeId]| nodes.iter().filter(|node| **node != me).count() > nodes.len() / 2;
        let nodes = |replicas: &[Replica]| replicas.iter().map(|replica| replica.node).collect::<Vec<_>>();
        let frees_copy = |(_, holders): (_, &Holders)| {
            !has_others(&nodes(&holders.replicas)) && has_others(&nodes(holders.target()))
        };
        let group = self.running.local.routing.group();
        let needs_vote = !has_others(&group.status().voters) || group.is_changing_voters();
        // Moves that wait for a starting node have no targets yet.
        let is_early = needs_vote || layout.deferral().partitions > 0;
        is_early && has_others(&Vec::from_iter(layout.voters())) || layout.moves().any(frees_copy)
    }

    async fn hand_over(&self) -> Result<(), Error> {
        let mut moves_before = 0;
        let mut progressed_at = Instant::now();
        while !self.has_left() {
            if let Some(reason) = self.running.local.peering.tasks.end_reason().filter(|_| !self.has_left()) {
                return Err(Error::unavailable(reason));
            }
            let layout = self.layout();
            let obstacle = match self.begin_leaving(&layout).await {
                Ok(()) => self.obstacle_to_moves().await,
                Err(_)
                    if layout.nodes().values().all(|entry| entry.role.state != NodeState::Leaving)
                        && self.is_last(&layout) =>
                {
                    let message = "no other node could take the data, so this node stays a member, and keeps the data in its directory";
                    return Err(Error::new(ErrorKind::Conflict, message));
                }
                // The nodes that leave need this one until their moves have ended.
                Err(_) if self.is_last(&layout) => self.obstacle_to_moves().await,
                Err(error) => Some(error.message.into_owned()),
            };
            let moves = layout.moves().count();
            let has_moved = std::mem::replace(&mut moves_before, moves) != moves;
            match obstacle.filter(|_| !has_moved) {
                None => progressed_at = Instant::now(),
                Some(obstacle) if progressed_at.elapsed() >= BLOCKED_MAX => {
                    return Err(self.blocked(&layout, &obstacle));
                }
                Some(_) => {}
            }
            sleep(LEAVING_INTERVAL).await;
        }
        Ok(())
    }

    fn is_leaving(&self, layout: &Layout) -> bool {
        layout.nodes().get(&self.id()).is_none_or(|entry| entry.role.state == NodeState::Leaving)
    }

    fn blocked(&self, layout: &Layout, obstacle: &str) -> Error {
        let mut message =
            format!("this node cannot leave, and stays a member with the data in its directory: {obstacle}");
        if self.is_leaving(layout) {
            let me = self.id().short();
            message += &format!(
                ". The cluster removes this node when its moves have ended; to keep it, run `slipring restore {me}`"
            );
        }
        Error::unavailable(message)
    }

    /// Closes the client ports, and waits for their requests while the other members still answer this node.
    async fn finish_clients(&self) {
        self.running.stopping.send_replace(true);
        let deadline = Instant::now() + self.running.local.timeouts.request;
        loop {
            // A port may still start the commands that it has read.
            sleep(LEAVING_INTERVAL).await;
            if self.running.in_flight() == 0 || Instant::now() >= deadline {
                *self.running.departure.lock() = Departure::Ready;
                return;
            }
        }
    }

    async fn begin_leaving(&self, layout: &Layout) -> Result<(), Error> {
        if self.is_leaving(layout) {
            return Ok(());
        }
        if !self.heirs(layout).any(|node| self.is_connected(node)) {
            return Err(Error::unavailable("no node that could take the data answers"));
        }
        let changes =
            Changes::from(vec![Change { node: self.id(), change: NodeChange::State(NodeState::Leaving) }]);
        if !self.running.keeps_majority(layout, &changes) {
            return Err(Error::unavailable("the layout group needs the vote of this node"));
        }
        // A node without copies of its own has no moves, so the change removes it at once.
        if block_in_place(|| layout.with(&changes)).is_ok_and(|next| !next.nodes().contains_key(&self.id())) {
            self.finish_clients().await;
        }
        self.commit(changes.command(Some(layout.epoch()))).await.map(drop)
    }

    fn heirs<'l>(&self, layout: &'l Layout) -> impl Iterator<Item = NodeId> + use<'l> {
        let me = self.id();
        layout
            .nodes()
            .iter()
            .filter(move |(node, entry)| **node != me && entry.role.share() > 0)
            .map(|(node, _)| *node)
    }

    fn is_last(&self, layout: &Layout) -> bool {
        self.heirs(layout).next().is_none()
    }

    async fn obstacle_to_moves(&self) -> Option<String> {
        let view = self.running.local.view();
        let waits = self.running.decide(&view).await.waits;
        if waits.contains(&Wait::Clients(self.id())) {
            self.finish_clients().await;
        }
        let blocks = |wait: &&Wait| match wait {
            Wait::Clients(_) => false,
            Wait::Return { .. } => view.layout.is_placed(),
            _ => true,
        };
        waits.iter().find(blocks).map(Wait::to_string)
    }
}
