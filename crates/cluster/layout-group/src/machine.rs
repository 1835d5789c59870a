//! The layout as the state machine of its group.

use std::sync::Arc;

use crate::engine::Machine;
use serde::{Deserialize, Serialize};
use slipring_model::{ClusterId, Versions};
use slipring_ring::{Amendment, Applied, Command, LabelChange, Layout, Proposal, Refused};
use tokio::sync::watch;

/// The result of a layout command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Applied(Applied),
    Refused(Refused),
}

/// The layout, and the watch that shows it to this node.
pub(crate) struct LayoutMachine {
    layout: Option<Layout>,
    layouts: watch::Sender<Option<Arc<Layout>>>,
    /// The cluster of this node, if it is known. It differs from that of the layout until a clone has agreed on its id.
    pub(crate) cluster: Option<ClusterId>,
}

impl LayoutMachine {
    /// A machine without a layout, and the watch that receives every later one.
    pub(crate) fn new() -> (Self, watch::Receiver<Option<Arc<Layout>>>) {
        let (layouts, receiver) = watch::channel(None);
        (Self { layout: None, layouts, cluster: None }, receiver)
    }

    pub(crate) fn layout(&self) -> Option<&Layout> {
        self.layout.as_ref()
    }

    pub(crate) fn layout_mut(&mut self) -> Option<&mut Layout> {
        self.layout.as_mut()
    }
}

impl Machine for LayoutMachine {
    type Command = Proposal;
    type Outcome = Outcome;
    type Snapshot = Layout;

    /// A node serves on its last layout as soon as it starts, and some commands take long to apply again.
    const IS_STORED_PER_BATCH: bool = true;

    fn apply(&mut self, index: u64, proposal: Proposal) -> Outcome {
        let none = || Err(Refused::Impossible("the cluster has no layout yet".to_owned()));
        let applied =
            self.layout.as_mut().map_or_else(none, |layout| layout.apply_proposal(index, &proposal));
        applied.map_or_else(Outcome::Refused, Outcome::Applied)
    }

    fn snapshot(&self) -> Layout {
        self.layout.clone().expect("a snapshot is taken only after the first state was installed")
    }

    fn install(&mut self, layout: Layout) {
        self.layout = Some(layout);
    }

    fn publish(&mut self) {
        let layout = self.layout.as_ref();
        self.layouts.send_if_modified(|current| {
            let is_newer = current.as_ref().map(|layout| layout.epoch()) != layout.map(Layout::epoch);
            if is_newer {
                *current = layout.map(|layout| match self.cluster {
                    Some(own) if own != layout.cluster() => Arc::new(layout.cloned_as(own)),
                    _ => Arc::new(layout.clone()),
                });
            }
            is_newer
        });
    }

    /// A second deletion would find nothing to delete, and a second swap would undo the first.
    fn is_repeatable(proposal: &Proposal) -> bool {
        match proposal {
            Proposal::Command(command) => !matches!(command.bare(), Command::DeleteBucket { .. }),
            Proposal::Amendment(Amendment::Relabel { change: LabelChange::Swap(_), .. }) => false,
            Proposal::Amendment(Amendment::Timed { proposal, .. }) => Self::is_repeatable(proposal),
            Proposal::Amendment(_) => true,
        }
    }

    /// Members of earlier releases cannot read every command, and could not go on if one were in the log.
    fn is_guarded(proposal: &Proposal) -> bool {
        proposal.level() > Versions::UNANNOUNCED.newest
    }

    fn check(&self, proposal: &Proposal) -> Result<(), Outcome> {
        let Some(mut layout) = self.layout.clone() else { return Ok(()) };
        layout.apply_proposal(u64::MAX, proposal).map(drop).map_err(Outcome::Refused)
    }
}
