//! Questions to many members at once.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use slipring_model::{NodeId, planted};
use slipring_peering::Peering;
use slipring_tasks::join_all;
use slipring_wire::Question;

/// The other members that can be reached, and those that cannot and are not given up.
pub(crate) fn reachable_and_away(peering: &Peering) -> (Vec<NodeId>, Vec<NodeId>) {
    let layout = peering.layout();
    let members = layout.iter().flat_map(|layout| layout.nodes());
    // Planted bug: members that have restarted receive no messages for their subscribers.
    let members = members
        .filter(|(_, entry)| entry.incarnation == 1 || !planted("SkipRestarted"))
        .map(|(node, _)| *node);
    let (reachable, mut away): (Vec<_>, Vec<_>) =
        members.filter(|node| *node != peering.own.id).partition(|node| peering.is_reachable(*node));
    away.retain(|node| !peering.is_given_up(*node));
    (reachable, away)
}

/// Asks some peers, and returns the answer of each. The question is on its way to all of them when this returns.
pub(crate) fn ask<Q>(
    peering: &Arc<Peering>,
    peers: Vec<NodeId>,
    question: &Q,
    patience: Duration,
) -> impl Future<Output = Vec<(NodeId, Option<Q::Answer>)>> + Send + Sync + use<Q>
where
    Q: Question + Clone + Sync + 'static,
    Q::Answer: Sync,
{
    let asking = peers.into_iter().map(|peer| {
        let (peering, question) = (Arc::clone(peering), question.clone());
        let mut answer = Box::pin(async move {
            // Planted bug: a node sends a message for subscribers again if a peer does not answer soon.
            if planted("RepeatMessage")
                && let Ok(answer) = peering.ask(peer, question.clone(), patience / 20).await
            {
                return Some(answer);
            }
            peering.ask(peer, question, patience).await.ok()
        });
        // The first poll sends the question.
        // Planted bug: a message for subscribers leaves when its publisher waits for the number of receivers.
        let first = if planted("PublishLater") { None } else { answer.as_mut().now_or_never() };
        async move { (peer, if let Some(answer) = first { answer } else { answer.await }) }
    });
    join_all(asking.collect::<Vec<_>>())
}
