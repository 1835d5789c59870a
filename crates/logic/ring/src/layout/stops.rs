//! The reservation of a stop, so that two operators or hooks never stop two nodes at the same time.
//!
//! A reservation names one start of a node. So it ends when that node starts again or stops being a member, and needs no clock.

use serde::{Deserialize, Serialize};
use slipring_model::NodeId;

use super::{Applied, Layout, NodeState, Refused};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReservedStop {
    node: NodeId,
    incarnation: u64,
}

/// A change of the reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopChange {
    /// Grants the next stop to a node.
    Reserve {
        /// The node.
        node: NodeId,
        /// The epoch in which the cluster was found whole. Another node may have stopped and started since.
        expected_epoch: u64,
    },
    /// Ends the reservation of a node that will not stop after all.
    Release(NodeId),
}

impl Layout {
    /// The node that may stop next, and has not started again since.
    #[must_use]
    pub fn reserved_stop(&self) -> Option<NodeId> {
        let ReservedStop { node, incarnation } = self.reserved_stop?;
        let entry = self.nodes.get(&node)?;
        (entry.incarnation == incarnation && entry.role.state != NodeState::Lost).then_some(node)
    }

    pub(super) fn change_stop(&mut self, change: StopChange) -> Result<Applied, Refused> {
        match (change, self.reserved_stop()) {
            (StopChange::Reserve { node, .. }, Some(holder)) if holder == node => {}
            (StopChange::Reserve { .. }, Some(holder)) => {
                return Err(Refused::Impossible(format!(
                    "node {} has reserved the next stop",
                    holder.short()
                )));
            }
            (StopChange::Reserve { node, expected_epoch }, None) => {
                self.check_epoch(Some(expected_epoch))?;
                let incarnation = self.nodes.get(&node).ok_or(Refused::UnknownNode { node })?.incarnation;
                self.reserved_stop = Some(ReservedStop { node, incarnation });
                self.epoch += 1;
            }
            (StopChange::Release(node), Some(holder)) if holder == node => {
                self.reserved_stop = None;
                self.epoch += 1;
            }
            (StopChange::Release(_), _) => {}
        }
        Ok(Applied::Changed { epoch: self.epoch })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{change, entry, node, of_four};
    use super::super::{Command, NodeChange, NodeEntry};
    use super::*;

    fn reserve(layout: &mut Layout, number: u8) -> bool {
        layout.change_stop(StopChange::Reserve { node: node(number), expected_epoch: layout.epoch() }).is_ok()
    }

    #[test]
    fn one_stop_is_granted_until_its_node_is_back_gone_or_released() {
        let NodeEntry { storage, addresses, versions, .. } = entry(1, "a");
        let start = Command::UpdateNode {
            node: node(1),
            storage,
            incarnation: 2,
            boot: 2,
            addresses,
            versions,
            signature: None,
        };
        let endings: [&dyn Fn(&mut Layout) -> Result<Applied, Refused>; 3] = [
            &|layout| layout.apply(90, &start),
            &|layout| layout.apply(90, &change(1, NodeChange::State(NodeState::Lost))),
            &|layout| layout.change_stop(StopChange::Release(node(1))),
        ];
        for end in endings {
            let mut layout = of_four();
            let judged = layout.epoch();
            assert!(reserve(&mut layout, 1) && reserve(&mut layout, 1), "its node may ask again");
            layout.change_stop(StopChange::Release(node(2))).expect("it has nothing to release");
            assert!(!reserve(&mut layout, 2));
            end(&mut layout).expect("it ends");
            let outdated = layout.change_stop(StopChange::Reserve { node: node(2), expected_epoch: judged });
            assert!(matches!(outdated, Err(Refused::Moved { .. })), "node 1 may not have caught up yet");
            assert!(reserve(&mut layout, 2));
        }
    }
}
