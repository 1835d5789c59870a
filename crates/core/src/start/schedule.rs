//! The schedule of backups. The leader of the layout group takes them, so every node follows it.

use slipring_node::Node;

/// Takes the backups while this node leads, until the future is dropped.
#[cfg(feature = "backups")]
pub(super) fn follow(node: Node) -> impl Future<Output = ()> {
    slipring_backup::follow_schedule(node, |file| {
        let key = crate::settings::read_key(file, "backup").map_err(|error| format!("{error:#}"))?;
        Ok(slipring_backup::Key::new(&key.0))
    })
}

/// Tells all who ask that this node takes no backups, until the future is dropped.
#[cfg(not(feature = "backups"))]
pub(super) fn follow(node: Node) -> impl Future<Output = ()> {
    let refusal = std::sync::Arc::new(refusal::Refusal(node));
    slipring_node::Internals::of(&refusal.0).add_application(&refusal);
    async move {
        let _refusal = refusal;
        std::future::pending().await
    }
}

#[cfg(not(feature = "backups"))]
mod refusal;
