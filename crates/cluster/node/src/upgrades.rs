//! The end of an upgrade that an operator has held.

use slipring_accounts::{Right, check};
use slipring_model::{Error, ErrorKind};
use slipring_ring::NEWEST_LEVEL;
use slipring_tasks::Boxed;

use crate::history::Edit;
use crate::internals::Internals;
use crate::node::Node;

/// Lets the cluster use this release's formats. Does nothing if it does already.
///
/// # Errors
/// `Conflict`: a member runs an earlier release. Others are those of [`Node::propose`].
pub fn finish_upgrade(node: &Node) -> Boxed<'_, Result<(), Error>> {
    Boxed::new(async move {
        check(Right::Manage, None, &[], &[])?;
        let layout = node.layout();
        if layout.has_used(NEWEST_LEVEL) {
            return Ok(());
        }
        let older =
            layout.nodes().iter().filter(|(_, entry)| entry.versions.released().newest < NEWEST_LEVEL);
        let older: Vec<String> = older.map(|(id, _)| id.short().to_string()).collect();
        if !older.is_empty() {
            let message = format!(
                "these members last started with an earlier release: {}; nothing was changed: upgrade or remove them first",
                older.join(", ")
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        node.commit_edit(Edit::FinishUpgrade).await?;
        Internals::of(node).await_members().await;
        Ok(())
    })
}
