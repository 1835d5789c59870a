//! The members that keep files of applications, such as shards of blobs. The layout does not place these files.
//!
//! Invariant: a leaving member stays until it reports that it keeps no file.

use slipring_model::NodeId;

use super::{Applied, Layout, Refused};

impl Layout {
    /// Whether a member has reported that it keeps files of an application.
    #[must_use]
    pub fn keeps_files(&self, node: NodeId) -> bool {
        self.keepers.contains(&node)
    }

    pub(super) fn keep(&mut self, node: NodeId, keeps: bool) -> Result<Applied, Refused> {
        if !self.nodes.contains_key(&node) {
            return Err(Refused::UnknownNode { node });
        }
        if if keeps { self.keepers.insert(node) } else { self.keepers.remove(&node) } {
            self.settle();
            self.epoch += 1;
        }
        Ok(Applied::Changed { epoch: self.epoch })
    }
}
