//! Changes of the layout that clients ask for: each goes to the audit log, and with its author to the history.

use slipring_accounts::{AUDIT, DEFAULT_USER, current_caller};
use slipring_model::Error;
use slipring_repair::Global;
use slipring_requests::Routing;
use slipring_ring::{Applied, Author, BackupChange, Change, Changes, Command, NodeChange, TrustChange};
use slipring_tasks::Boxed;

/// Proposes a command to the layout group, with its author if a client asks for it.
pub(crate) fn propose<'a>(
    routing: &'a Routing,
    global: &'a Global,
    command: Command,
    at_ms: u64,
) -> Boxed<'a, Result<Applied, Error>> {
    Boxed::new(async move {
        let Some(caller) = current_caller() else {
            return Ok(routing.submit(global.proposal_for(command).await).await?);
        };
        let (user, address) = (caller.name().to_owned(), caller.address().to_owned());
        let change = describe(&command);
        let author = Author { user: user.clone(), address: address.clone(), at_ms, change: change.clone() };
        let signed = Command::By { author, command: Box::new(command.clone()) };
        // An author must not raise the level that an ordinary change needs: members from format 0 may not have started yet.
        let adds_nothing =
            signed.level() == command.level() || routing.load().layout.has_used(signed.level());
        let proposal = global.proposal_for(if adds_nothing { signed } else { command }).await;
        let proposed = routing.submit(proposal).await;
        match &proposed {
            Ok(_) => tracing::info!(target: AUDIT, user, address, change, result = "done"),
            Err(error) => tracing::warn!(target: AUDIT, user, address, change, result = %error),
        }
        Ok(proposed?)
    })
}

/// A command in words, without passwords.
fn describe(command: &Command) -> String {
    match command {
        Command::CreateBucket { name, .. } => format!("create bucket {name}"),
        Command::DeleteBucket { name } => format!("delete bucket {name}"),
        Command::Change { changes, .. } => describe_changes(&changes.clone().into()),
        Command::Reshape { changes, .. } => describe_changes(changes),
        Command::ResizeCache { bucket, max_bytes: None, .. } => {
            format!("memory of bucket {}: no limit", bucket.0)
        }
        Command::ResizeCache { bucket, max_bytes: Some(bytes), .. } => {
            format!("memory of bucket {}: {bytes}", bucket.0)
        }
        Command::Revert => "revert the current moves".to_owned(),
        Command::Split { bits, .. } => format!("split the ring into {} partitions", 1_u32 << bits),
        Command::SetUser { name, rules: None, .. } => format!("delete user {name}"),
        Command::SetUser { name, before: None, .. } if name != DEFAULT_USER => format!("create user {name}"),
        Command::SetUser { name, .. } => format!("change user {name}"),
        Command::SelectKeyEvents { selected } => format!("events of keys: \"{selected}\""),
        Command::AddNode { node, .. } | Command::Admit { node, .. } | Command::UpdateNode { node, .. } => {
            format!("register node {}", node.short())
        }
        Command::Trust(change) => match change {
            TrustChange::AddToken { id, .. } => format!("create join token {id}"),
            TrustChange::RevokeToken(id) => format!("revoke join token {id}"),
            _ => "replace the authority of the nodes' certificates".to_owned(),
        },
        Command::Arrived { .. } => "end moves".to_owned(),
        Command::Purge(_) => "purge tombstones".to_owned(),
        Command::Global(_) => "follow a global bucket".to_owned(),
        Command::Backup(BackupChange::Schedule(Some(schedule))) => {
            format!("schedule backups to {}", schedule.target)
        }
        Command::Backup(BackupChange::Schedule(None)) => "end the schedule of backups".to_owned(),
        Command::Backup(BackupChange::Begin { name, restoring, .. }) => {
            format!("restore bucket {name} from backup {}", restoring.backup)
        }
        Command::Backup(BackupChange::End(_)) => "end a restore".to_owned(),
        Command::Backup(_) => "note the progress of backups".to_owned(),
        Command::Keep { node, .. } => format!("note the files of node {}", node.short()),
        Command::By { author, .. } => author.change.clone(),
    }
}

fn describe_changes(changes: &Changes) -> String {
    let node = |Change { node, change }: &Change| {
        let node = node.short();
        match change {
            NodeChange::Weight(weight) => format!("weight of node {node}: {weight}"),
            NodeChange::Zone(zone) => format!("zone of node {node}: {zone}"),
            NodeChange::State(state) => format!("state of node {node}: {}", state.word()),
            NodeChange::Replaces(dead) => format!("node {node} replaces {}", dead.short()),
        }
    };
    let nodes = changes.nodes.iter().map(node);
    let buckets = changes
        .spreads
        .iter()
        .map(|spread| format!("copies of bucket {}: {}", spread.bucket.0, spread.replicas));
    nodes.chain(buckets).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_has_no_password() {
        let (rules, before) = (Some("on #secret".to_owned()), Some("off".to_owned()));
        let command = Command::SetUser { name: "ada".to_owned(), rules, before, keeper: None };
        assert_eq!(describe(&command), "change user ada");
    }
}
