//! The log of a shard that has split. It stays while watches or the archive read it, so that they go on in the halves without a gap.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use slipring_model::{Error, NodeId};
use slipring_ring::GROWTH_LEVEL;
use slipring_tasks::join_all;
use slipring_wire::LogMark;

use super::Shard;
use crate::message::Body;

const QUESTION_PATIENCE: Duration = Duration::from_secs(1);

/// What one node knows about the log of a shard that has split.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ParentLog {
    /// Present once its replica has applied the split.
    last: Option<LogMark>,
    has_reader: bool,
}

impl Shard {
    pub(crate) fn parent_log(&self) -> ParentLog {
        ParentLog {
            last: self.lineage.own.borrow().inheritance.as_ref().map(|inheritance| inheritance.last_mark()),
            has_reader: self.holds.lock().has_reader(self.host.local.now()),
        }
    }

    /// The nodes that have or should have its replicas.
    pub(crate) fn holder_nodes(&self) -> BTreeSet<NodeId> {
        let view = self.host.local.view();
        let holders = self.id.holders(&view.layout).into_iter();
        let replicas = holders.flat_map(|holders| holders.replicas.iter().chain(holders.target()));
        replicas.map(|replica| replica.node).collect()
    }

    /// The mark with which the shard's log ends. `None` if that log is gone, or if a held upgrade forbids the request.
    pub(crate) async fn last_mark(&self) -> Result<Option<LogMark>, Error> {
        let view = self.host.local.view();
        if self.id.is_outlived(&view) || !view.layout.has_used(GROWTH_LEVEL) {
            return Ok(None);
        }
        drop(view);
        if let Some(last) = self.parent_log().last {
            return Ok(Some(last));
        }
        let last = self.ask_holders().await.into_iter().find_map(|log| log.last);
        last.map(Some).ok_or_else(|| Error::unavailable("a shard is splitting; try again"))
    }

    /// Whether a watch or the archive may still need its log.
    pub(crate) async fn has_reader(&self) -> bool {
        let may_ask = self.host.local.view().layout.has_used(GROWTH_LEVEL);
        may_ask && self.ask_holders().await.iter().any(|log| log.has_reader)
    }

    /// The answers of the holders that reply in time.
    async fn ask_holders(&self) -> Vec<ParentLog> {
        let ask = |node: NodeId| async move {
            if node == self.host.local.me {
                return Some(self.parent_log());
            }
            self.host.ask((node, self.id), &Body::ParentLog, QUESTION_PATIENCE).await.ok()
        };
        join_all(self.holder_nodes().into_iter().map(ask)).await.into_iter().flatten().collect()
    }
}
