//! A way back for operators that have lost the passwords of all administrators.
//!
//! The operator stores a new administrator in the data directory of a stopped node. The next start of that node changes the
//! user in the whole cluster. A data directory contains the keys of its cluster, so this gives its reader no new power.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use slipring_accounts::{Caller, User, is_redis_command, is_user_name, with_caller};
use slipring_bootstrap::StartError;
use slipring_model::ErrorKind;
use slipring_ring::Command;
use slipring_storage::MetaStore;

use crate::node::Node;

/// The name under which the meta store keeps the next administrator, and the value without one.
const NEXT: &str = "users/next administrator";
const NONE: &[u8] = b"null";
/// The delay between two attempts. The layout group may have no majority yet.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The author of the change in the history, and its address.
const AUTHOR: &str = "recover";
const PLACE: &str = "the data directory of a stopped node";

/// A user that a start creates, or puts in the place of one with the same name.
#[derive(Serialize, Deserialize)]
pub(crate) struct Administrator {
    name: String,
    rules: String,
    /// The rules of the user at the first attempt. Empty if there was no such user.
    before: Option<Vec<String>>,
}

/// Stores a user with all permissions and this password. The next start of the node with this store changes the cluster.
///
/// # Errors
/// `Settings`: the name or the password cannot be used. `Storage`: the store cannot be written.
pub fn restore_administrator(meta: &MetaStore, name: &str, password: &str) -> Result<(), StartError> {
    let invalid = |problem: String| StartError::Settings(problem);
    if !is_user_name(name) {
        return Err(invalid("the name of a user contains no spaces, colons or parentheses".to_owned()));
    }
    let mut user = User::create().map_err(|problem| invalid(problem.to_owned()))?;
    let login = format!(">{password}");
    let rules = ["on", &login, "allkeys", "allchannels", "allcommands"];
    user.apply(rules, &is_redis_command).map_err(|error| invalid(error.to_string()))?;
    let rules = user.text().map_err(|problem| invalid(problem.to_owned()))?;
    let next = serde_json::to_vec(&Administrator { name: name.to_owned(), rules, before: None });
    Ok(meta.put(&[(NEXT, &next.expect("a user is plain data"))])?)
}

impl Administrator {
    /// The user that an operator has stored before this start, or the reason why its record cannot be read.
    pub(crate) fn stored(meta: &MetaStore) -> Result<Option<Self>, String> {
        let Some(json) = meta.get(NEXT).map_err(|error| error.to_string())? else { return Ok(None) };
        // The message of the parser may quote the record, which has the hash of a password.
        serde_json::from_slice(&json).map_err(|error| format!("it is damaged at byte {}", error.column()))
    }

    /// Changes the user in the cluster, unless an administrator has changed it since the first attempt.
    ///
    /// The node keeps the user until the outcome is known, also over restarts.
    pub(crate) async fn apply(mut self, node: Node) {
        let local = &node.running.local;
        // From then on, this node knows all earlier changes of users.
        while !local.peering.starts.is_agreed() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        let current = || node.layout().users().get(&self.name).cloned();
        let before = self.before.take().unwrap_or_else(|| current().into_iter().collect());
        let Self { name, rules, .. } = &self;
        let record = Self { name: name.clone(), rules: rules.clone(), before: Some(before.clone()) };
        let record = serde_json::to_vec(&record).expect("a user is plain data");
        if let Err(error) = local.stores.meta.put(&[(NEXT, &record)]) {
            return tracing::error!(%error, user = name, "cannot restore the administrator");
        }
        loop {
            let (before, rules) = (before.first().cloned(), Some(rules.clone()));
            let change = Command::SetUser { name: name.clone(), rules, before, keeper: None };
            match with_caller(Caller::author(AUTHOR, PLACE), node.commit(change)).await {
                Ok(_) => break,
                Err(error) if error.kind != ErrorKind::Conflict => {
                    tracing::warn!(%error, user = name, "cannot restore the administrator yet");
                }
                Err(error) => {
                    // An earlier attempt with an unknown outcome may have succeeded.
                    tokio::time::sleep(RETRY_DELAY).await;
                    if current().as_ref() != Some(&self.rules) {
                        let next =
                            "run `slipring recover --admin` again, with the name of a user that exists";
                        tracing::error!(%error, user = name, "the administrator is not restored: {next}");
                        return self.forget(&node);
                    }
                    break;
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        tracing::info!(user = name, "the administrator has the new password, and all permissions");
        self.forget(&node);
    }

    fn forget(&self, node: &Node) {
        if let Err(error) = node.running.local.stores.meta.put(&[(NEXT, NONE)]) {
            tracing::warn!(%error, user = self.name, "the next start tries to restore the administrator again");
        }
    }
}

#[cfg(test)]
mod tests {
    use slipring_storage::faults::FaultyFile;

    use super::*;

    #[test]
    fn damaged_record_differs_from_no_record() {
        let meta = MetaStore::with_backend(FaultyFile::new()).expect("a store");
        let name = || Administrator::stored(&meta).map(|stored| stored.map(|user| user.name));
        assert_eq!(name(), Ok(None));
        meta.put(&[(NEXT, br#"{"name":"ro"#)]).expect("a store");
        assert_eq!(name(), Err("it is damaged at byte 11".to_owned()));
        restore_administrator(&meta, "root", "a new password").expect("a valid user");
        assert_eq!(name(), Ok(Some("root".to_owned())));
        meta.put(&[(NEXT, NONE)]).expect("a store");
        assert_eq!(name(), Ok(None));
    }
}
