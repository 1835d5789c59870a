//! Gives the cluster the users and key events that a `redis.conf` declares, before the node serves any client.
//!
//! Invariant: a start with an unchanged file proposes nothing, so it needs no majority.

use std::time::Duration;

use slipring_model::{Error, ErrorKind};
use slipring_node::{Internals, Node, StartError};
use slipring_ring::Command;
use slipring_tasks::{block_in_place, warn_limited};

use crate::settings::RedisConf;

/// The delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Waits until the cluster has all that the file declares. Several nodes may do this at once.
pub(crate) async fn apply(node: &Node, conf: &RedisConf) -> Result<(), StartError> {
    Internals::of(node).accounts().disable(&conf.users.disabled);
    while let Err(error) = attempt(node, conf).await {
        if error.kind == ErrorKind::Invalid || node.stopped().borrow().is_some() {
            return Err(StartError::Settings(format!("cannot apply the Redis configuration: {error}")));
        }
        warn_limited!(%error, "cannot apply the users and key events of the Redis configuration yet");
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(())
}

async fn attempt(node: &Node, conf: &RedisConf) -> Result<(), Error> {
    for name in conf.users.names() {
        let stored = node.layout().users().get(name).cloned();
        let changes = block_in_place(|| conf.users.changes(name, stored.as_deref()))
            .map_err(|error| Error::new(ErrorKind::Invalid, format!("user {name}: {error}")))?;
        if let Some(rules) = changes {
            node.users().set(name, rules).await?;
            tracing::info!(user = name, "the Redis configuration has changed a user");
        }
    }
    // Programs select their own events with CONFIG SET, and the restart of one node must not end those.
    let current = node.layout().key_events();
    let selected = current.union(conf.key_events);
    if selected != current {
        node.propose(Command::SelectKeyEvents { selected }).await?;
    }
    Ok(())
}
