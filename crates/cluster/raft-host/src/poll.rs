//! A replica whose log is a copy, or ends at a torn write, asks the other replicas for the ends of their logs.
//!
//! Invariant: polls never overlap, and each answer belongs to a question of the open replica. An older answer could omit an entry
//! that the replica has acknowledged since.

use std::time::Duration;

use slipring_model::Error;
use slipring_raft::PolledLog;
use slipring_tasks::{join_all, warn_limited};

use crate::message::Body;
use crate::queues::Event;
use crate::shard::{Report, Shard};

const INTERVAL: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_secs(2);
/// The operator hears of a replica that is still in doubt after this time.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// Polls until the replica is no longer in doubt.
pub(crate) async fn run(shard: &Shard) {
    let local = &shard.host.local;
    let began = local.now();
    loop {
        match shard.with(|replica, _| Ok(replica.raft.is_in_doubt().then(|| replica.raft.nodes_to_poll()))) {
            Ok(None) => return,
            Ok(Some(nodes)) => {
                let question = Body::Poll;
                let ask = |node| shard.host.ask::<PolledLog>((node, shard.id), &question, PATIENCE);
                let answers = join_all(nodes.into_iter().map(ask)).await;
                shard.post(Event::Polled(answers.into_iter().flatten().collect()));
            }
            // The replica waits for the disk.
            Err(_) => {}
        }
        if local.now().since(began) > WARN_AFTER && shard.leader().is_none() {
            warn_limited!(
                shard = %shard.id,
                "the log of a replica is a copy or ends at a torn write, so it votes only after it has heard the other replicas; start \
                 the nodes that `slipring status` shows as away, or give them up"
            );
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// The end of this node's log.
pub(crate) fn serve(shard: &Shard) -> Result<PolledLog, Error> {
    // Until the cluster has agreed to its start, the data directory may be an old copy.
    shard.host.local.peering.check_may_serve()?;
    if matches!(*shard.report.lock(), Report::Absent) {
        return Ok(PolledLog { node: shard.host.local.me, last: None, led_term: None });
    }
    shard.with(|replica, _| Ok(replica.raft.answer_poll()))
}
