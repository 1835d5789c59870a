//! Recovering the layout group after a lost majority: the layout's part of it.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::engine::{EntryId, Error, Stopped};
use redb::Database;
use slipring_model::NodeId;
use slipring_ring::{Command, Layout, Proposal, giving_up};

use crate::group::{LayoutGroup, store};
use crate::machine::LayoutMachine;

/// The state of a stopped member.
#[derive(Clone, Debug)]
pub struct Remains {
    /// The layout with every entry of the log applied, whether the group had agreed on it or not.
    pub layout: Layout,
    /// The last entry of the log.
    pub last: Option<EntryId>,
    /// The nodes that vote.
    pub voters: BTreeSet<NodeId>,
}

impl LayoutGroup {
    /// Reads the state of a stopped member; `None` if it has never received a layout.
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn remains(database: &Arc<Database>) -> Result<Option<Remains>, Error> {
        let stopped = Stopped::open(store(database), LayoutMachine::new().0)?;
        let remains = |layout: &Layout| Remains {
            layout: layout.clone(),
            last: stopped.last(),
            voters: stopped.voters(),
        };
        Ok(stopped.machine().layout().map(remains))
    }

    /// Makes a stopped member the only voter of its group and gives the nodes in `lost` up, in one step on disk.
    /// Returns the layout then.
    ///
    /// # Errors
    /// The database cannot be used, holds no layout, or the nodes cannot be given up.
    pub fn recover(database: &Arc<Database>, me: (NodeId, u64), lost: &[NodeId]) -> Result<Layout, Error> {
        let no_layout = || Error("this node has never received a layout".to_owned());
        let stopped = Stopped::open(store(database), LayoutMachine::new().0)?;
        let recovered = stopped.recover(me, lost, |machine, left_out| {
            let layout = machine.layout_mut().ok_or_else(no_layout)?;
            // The lost members may have used these epochs, and an epoch may never mean two layouts.
            layout.skip(left_out);
            if lost.is_empty() {
                return Ok(None);
            }
            let changes = giving_up(layout, lost, me.0);
            let command = Command::Change { changes, expected_epoch: None };
            let refused = |refused| Error(format!("the nodes cannot be given up: {refused}"));
            layout.check(&command).map_err(refused)?;
            Ok(Some(Proposal::Command(command)))
        })?;
        recovered.layout().cloned().ok_or_else(no_layout)
    }
}
