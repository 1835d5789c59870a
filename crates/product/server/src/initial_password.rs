//! The first password of a cluster, which a node sets before it serves any client.

use std::path::Path;
use std::time::Duration;

use slipring_client::credentials::read_secret;
use slipring_node::Node;
use slipring_node::accounts::{Caller, DEFAULT_USER, with_caller};

/// The delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The history shows this in place of a client's address.
const PLACE: &str = "--initial-password-file";

/// The password in a file. `None` if the path is empty.
pub(crate) fn read(file: &Path) -> anyhow::Result<Option<String>> {
    (!file.as_os_str().is_empty()).then(|| read_secret(file)).transpose()
}

/// Gives the user `default` this password, if it has all permissions and needs no login. Several nodes may do this at once.
pub(crate) async fn set(node: &Node, password: &str) {
    let (stopped, users) = (node.stopped(), node.users());
    while let Some(caller) = node.accounts().anonymous(PLACE).filter(Caller::is_free) {
        if stopped.borrow().is_some() {
            return;
        }
        // Before the agreement, the node may not know that the user already has another password.
        if node.is_agreed()
            && let Err(error) =
                with_caller(caller, users.set(DEFAULT_USER, vec![format!(">{password}")])).await
        {
            tracing::warn!(%error, "cannot set the initial password yet");
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
