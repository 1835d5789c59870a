//! The first password of a cluster, which a node sets before it serves any client.

use std::path::Path;
use std::time::Duration;

use slipring_local::secrets::read_secret;
use slipring_node::accounts::{Caller, DEFAULT_USER, with_caller};
use slipring_node::{Internals, Node};

use crate::hooks::Hooks;

/// The delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The password in a file. `None` if the path is empty.
pub(crate) fn read(file: &Path, hooks: &dyn Hooks) -> anyhow::Result<Option<String>> {
    (!file.as_os_str().is_empty()).then(|| read_secret(file, &|text| hooks.note(text))).transpose()
}

/// Gives the user `default` this password, if it has all permissions and needs no login. Several nodes may do this at once.
///
/// The history shows `place` instead of a client's address.
pub(crate) async fn set(node: &Node, password: &str, place: &str) {
    let (stopped, users) = (node.stopped(), node.users());
    while let Some(caller) = Internals::of(node).accounts().anonymous(place).filter(Caller::is_free) {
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
