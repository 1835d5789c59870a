//! Gives the cluster the users and key events that a `redis.conf` declares, before the node serves any client.
//!
//! Invariant: a start with an unchanged file proposes nothing, so it needs no majority.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use slipring_model::{Error, ErrorKind};
use slipring_node::accounts::DEFAULT_USER;
use slipring_node::{Internals, Node, StartError};
use slipring_ring::Command;
use slipring_tasks::{block_in_place, warn_limited};

use crate::settings::RedisConf;

/// The delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The file in the data directory with the names of the users that the last start has declared, one on each line. It tells a
/// user whose line was removed from one that a command has created.
const NAMES_FILE: &str = "declared-users";

/// Waits until the cluster has all that the file declares, and none of the logins that it no longer declares. Several nodes may
/// do this at once.
pub(crate) async fn apply(node: &Node, conf: &RedisConf, data: Option<&Path>) -> Result<(), StartError> {
    if !conf.is_given {
        return Ok(());
    }
    Internals::of(node).accounts().disable(&conf.users.disabled);

    let Some(data) = data else { return change_cluster(node, conf, &BTreeSet::new()).await };
    let path = data.join(NAMES_FILE);
    let unusable = |error: io::Error| StartError::Settings(format!("cannot use {}: {error}", path.display()));
    let names = conf.users.names().into_iter().filter(|name| *name != DEFAULT_USER);
    let declared: BTreeSet<String> = names.map(str::to_owned).collect();
    let earlier = read_names(&path).map_err(unusable)?;
    let removed = &earlier - &declared;
    // A name is stored before its user exists, and until it is disabled, so a crash leaves no forgotten login.
    if !declared.is_subset(&earlier) {
        write_names(&path, &(&earlier | &declared)).map_err(unusable)?;
    }
    change_cluster(node, conf, &removed).await?;
    if !removed.is_empty() {
        write_names(&path, &declared).map_err(unusable)?;
    }
    Ok(())
}

fn read_names(path: &Path) -> io::Result<BTreeSet<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
        text => Ok(text?.lines().map(str::to_owned).collect()),
    }
}

/// Replaces the file atomically and durably.
fn write_names(path: &Path, names: &BTreeSet<String>) -> io::Result<()> {
    let partial = path.with_extension("partial");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
    for name in names {
        writeln!(file, "{name}")?;
    }
    file.sync_all()?;
    fs::rename(&partial, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}

async fn change_cluster(node: &Node, conf: &RedisConf, removed: &BTreeSet<String>) -> Result<(), StartError> {
    while let Err(error) = attempt(node, conf, removed).await {
        if error.kind == ErrorKind::Invalid || node.stopped().borrow().is_some() {
            return Err(StartError::Settings(format!("cannot apply the Redis configuration: {error}")));
        }
        warn_limited!(%error, "cannot apply the users and key events of the Redis configuration yet");
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(())
}

async fn attempt(node: &Node, conf: &RedisConf, removed: &BTreeSet<String>) -> Result<(), Error> {
    for name in conf.users.names() {
        let stored = node.layout().users().get(name).cloned();
        let changes = block_in_place(|| conf.users.changes(name, stored.as_deref()))
            .map_err(|error| Error::new(ErrorKind::Invalid, format!("user {name}: {error}")))?;
        if let Some(rules) = changes {
            node.users().set(name, rules).await?;
            tracing::info!(user = name, "the Redis configuration has changed a user");
        }
    }
    // These come after the declared users, one of which may succeed a removed administrator.
    for name in removed {
        disable_user(node, name).await?;
    }
    // Programs select their own events with CONFIG SET, and the restart of one node must not end those.
    let current = node.layout().key_events();
    let selected = current.union(conf.key_events);
    if selected != current {
        node.propose(Command::SelectKeyEvents { selected }).await?;
    }
    Ok(())
}

/// A deletion would also destroy the user's tokens and access keys, which no line can bring back.
async fn disable_user(node: &Node, name: &str) -> Result<(), Error> {
    if !Internals::of(node).accounts().users().get(name).is_some_and(|user| user.is_on) {
        return Ok(());
    }
    node.users().set(name, vec!["off".to_owned()]).await.map_err(|error| {
        let message = format!(
            "the line of the user {name} was removed, but the user cannot be disabled: {error}. To start before that, restore \
             the line"
        );
        Error::new(error.kind, message)
    })?;
    tracing::info!(user = name, "a user is disabled, because the Redis configuration no longer has its line");
    Ok(())
}
