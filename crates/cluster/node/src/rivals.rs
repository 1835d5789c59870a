//! Lets an operator end the alert about another cluster.

use slipring_accounts::{Right, check};
use slipring_model::{ClusterId, Error, ErrorKind};
use slipring_tasks::Boxed;

use crate::history::Edit;
use crate::node::Node;

/// Records that another cluster is unrelated to this one, so that no member reports it any more.
///
/// # Errors
/// `Invalid`: it is this cluster. Others are those of [`Node::propose`].
pub fn dismiss_rival(node: &Node, rival: ClusterId) -> Boxed<'_, Result<(), Error>> {
    Boxed::new(async move {
        check(Right::Manage, None, &[], &[])?;
        if rival == node.cluster() {
            let message = "that is the id of this cluster; `slipring status` shows the id of the other one in its alert";
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        node.commit_edit(Edit::Dismiss(rival)).await.map(drop)
    })
}
