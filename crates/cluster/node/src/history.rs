//! Changes of the layout that clients ask for: each goes to the audit log, and with its author to the history.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use slipring_accounts::{AUDIT, DEFAULT_USER, current_caller};
use slipring_model::bucket::{ReadMode, SizeLimit};
use slipring_model::{BucketId, ClusterId, Error};
use slipring_repair::Global;
use slipring_requests::{LocalNode, Routing};
use slipring_ring::{
    Amendment, Applied, Author, BackupChange, Change, Changes, Command, ConversionChange, Databases,
    FenceChange, LabelChange, Labels, Layout, NEWEST_LEVEL, NodeChange, Proposal, RewindChange, RewindStage,
    SettingValues, StopChange, Switch, TrustChange, UpgradeEnd,
};
use slipring_tasks::{Boxed, warn_limited};
use tokio::sync::oneshot;

/// The protocol version from which the history has flushes.
const FLUSHES_LEVEL: u8 = 15;
/// The history omits a flush that repeats the last one within this many milliseconds. Test suites flush all the time.
const FLUSH_REPETITION_MS: u64 = 1_000;
/// A flush waits this long for its record, because it must also work while the layout group has no majority.
const FLUSH_PATIENCE: Duration = Duration::from_millis(500);

/// A change of the layout, before it has its author.
#[expect(clippy::large_enum_variant, reason = "it becomes a proposal, which has the size of a command")]
pub(crate) enum Edit {
    Command {
        command: Command,
        /// The chosen database number of the bucket that the command creates.
        number: Option<u32>,
    },
    Schedule(slipring_ring::BackupSchedule, slipring_ring::ScheduleOptions),
    Labels(LabelChange),
    Conversion(ConversionChange),
    Fence(FenceChange),
    Rewind(RewindChange),
    FinishUpgrade,
    Stop(StopChange),
    Dismiss(ClusterId),
    Settings(SettingValues),
    Reads {
        bucket: BucketId,
        reads: ReadMode,
        expected_epoch: Option<u64>,
    },
    SizeLimit {
        bucket: BucketId,
        limit: SizeLimit,
        expected_epoch: Option<u64>,
    },
    ShardBytes {
        bucket: BucketId,
        shard_bytes: Option<u64>,
        expected_epoch: Option<u64>,
    },
}

impl Edit {
    pub(crate) fn command(&self) -> Option<&Command> {
        if let Self::Command { command, .. } = self { Some(command) } else { None }
    }

    /// Whether the history of buckets needs its time. The other edits have their own, or change no label and no size limit.
    fn needs_time(&self) -> bool {
        match self {
            Self::Command { command, .. } => matches!(
                command,
                Command::CreateBucket { .. }
                    | Command::DeleteBucket { .. }
                    | Command::Backup(BackupChange::Begin { .. })
            ),
            Self::Labels(_) | Self::SizeLimit { .. } => true,
            Self::Schedule(..)
            | Self::Conversion(_)
            | Self::Fence(_)
            | Self::Rewind(_)
            | Self::FinishUpgrade
            | Self::Stop(_)
            | Self::Reads { .. }
            | Self::ShardBytes { .. }
            | Self::Settings(_)
            | Self::Dismiss(_) => false,
        }
    }

    async fn proposal(self, global: &Global, author: Option<Author>, at_ms: u64) -> Proposal {
        let is_timed = self.needs_time();
        let proposal = self.untimed_proposal(global, author).await;
        if is_timed {
            Proposal::Amendment(Amendment::Timed { at_ms, proposal: Box::new(proposal) })
        } else {
            proposal
        }
    }

    async fn untimed_proposal(self, global: &Global, author: Option<Author>) -> Proposal {
        let (mut command, number) = match self {
            Self::Schedule(schedule, options) => {
                return Proposal::Amendment(Amendment::Schedule { schedule, options, author });
            }
            Self::Labels(change) => return Proposal::Amendment(Amendment::Relabel { change, author }),
            Self::Conversion(change) => return Proposal::Amendment(Amendment::Convert { change, author }),
            Self::Fence(change) => return Proposal::Amendment(Amendment::Fence { change, author }),
            Self::Rewind(change) => return Proposal::Amendment(Amendment::Rewind { change, author }),
            Self::FinishUpgrade => {
                let (level, end) = (NEWEST_LEVEL, UpgradeEnd::DespiteHold);
                return Proposal::Amendment(Amendment::FinishUpgrade { level, end, author });
            }
            Self::Stop(change) => return Proposal::Amendment(Amendment::Stop { change, author }),
            Self::Dismiss(rival) => return Proposal::Amendment(Amendment::Dismiss { rival, author }),
            Self::Settings(values) => {
                return Proposal::Amendment(Amendment::StoreSettings { values, replaces: true, author });
            }
            Self::Reads { bucket, reads, expected_epoch } => {
                return Proposal::Amendment(Amendment::SetReads { bucket, reads, expected_epoch, author });
            }
            Self::SizeLimit { bucket, limit, expected_epoch } => {
                return Proposal::Amendment(Amendment::SetSizeLimit {
                    bucket,
                    limit,
                    expected_epoch,
                    author,
                });
            }
            Self::ShardBytes { bucket, shard_bytes, expected_epoch } => {
                let change = slipring_ring::ShardChange::Set { shard_bytes, expected_epoch };
                return Proposal::Amendment(Amendment::Shards { bucket, change, author });
            }
            Self::Command { command, number } => (command, number),
        };
        if let Some(author) = author {
            command = Command::By { author, command: Box::new(command) };
        }
        let proposal = global.proposal_for(command.clone()).await;
        let Some(number) = number else { return proposal };
        if let Proposal::Amendment(Amendment::CreateAtCellLevel { level, .. }) = proposal {
            return Proposal::Amendment(Amendment::CreateAtCellLevel {
                command,
                number: Some(number),
                level,
            });
        }
        let uses_intents = matches!(proposal, Proposal::Amendment(Amendment::CreateWithIntents(_)));
        Proposal::Amendment(Amendment::CreateNumbered { command, number, uses_intents })
    }

    fn describe(&self, layout: &Layout) -> String {
        match self {
            Self::Schedule(schedule, _) => format!("schedule backups to {}", schedule.target),
            Self::Command { command, number: None } => describe(command, layout.databases()),
            Self::Command { command, number: Some(number) } => {
                format!("{} as database {number}", describe(command, layout.databases()))
            }
            Self::Labels(LabelChange::Swap([(first, _), (second, _)])) => {
                format!("swap databases {first} and {second}")
            }
            Self::Conversion(ConversionChange::Begin { source, policy, .. }) => {
                let name =
                    layout.buckets().get(source).map(|entry| entry.name.to_string()).unwrap_or_default();
                format!("convert bucket {name} to {}", serde_json::json!(policy))
            }
            Self::Fence(FenceChange::Commit { switch: Switch::Labels(change), .. }) => {
                Self::Labels(change.clone()).describe(layout)
            }
            Self::Fence(FenceChange::Commit {
                switch: Switch::Rewind { stage: RewindStage::Undone, .. },
                ..
            }) => "undo the rewind".to_owned(),
            Self::Fence(_) => "switch to the rewound buckets".to_owned(),
            Self::Rewind(RewindChange::Begin(plan)) => {
                let buckets =
                    if plan.chosen.is_empty() { "all buckets".to_owned() } else { plan.chosen.join(", ") };
                let moment = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(plan.to_ms));
                format!("rewind {buckets} to {moment}")
            }
            Self::Rewind(RewindChange::Note(..)) => "note the progress of the rewind".to_owned(),
            Self::Rewind(RewindChange::End { stage: RewindStage::Filling, .. }) => {
                "cancel the rewind".to_owned()
            }
            Self::Rewind(RewindChange::End { .. }) => "finish the rewind".to_owned(),
            Self::FinishUpgrade => "finish the upgrade".to_owned(),
            Self::Stop(StopChange::Reserve { node, .. }) => {
                format!("reserve the stop of node {}", node.short())
            }
            Self::Stop(StopChange::Release(node)) => format!("release the stop of node {}", node.short()),
            Self::Dismiss(rival) => format!("dismiss the cluster {}", rival.short()),
            Self::Settings(values) => values
                .iter()
                .map(|(name, value)| format!("setting {name}: {value}"))
                .collect::<Vec<_>>()
                .join(", "),
            Self::Reads { bucket, reads, .. } => {
                let mode = if *reads == ReadMode::Lease { "lease" } else { "quorum" };
                format!("reads of bucket {}: {mode}", layout.databases().number_of(*bucket))
            }
            Self::ShardBytes { bucket, shard_bytes, .. } => {
                let rule = shard_bytes
                    .map_or_else(|| "fixed".to_owned(), |bytes| format!("split above {bytes} bytes"));
                // The target of a conversion has no number yet.
                let shown = layout.conversions().of_target(*bucket).map_or(*bucket, |running| running.source);
                format!("shards of bucket {}: {rule}", layout.databases().number_of(shown))
            }
            Self::SizeLimit { bucket, limit, .. } => {
                format!(
                    "size limit of bucket {}: {}",
                    layout.databases().number_of(*bucket),
                    serde_json::json!(limit)
                )
            }
            Self::Conversion(_) => "cancel the conversion of a bucket".to_owned(),
            Self::Labels(LabelChange::Open(number)) => format!("create the bucket of database {number}"),
            Self::Labels(LabelChange::Reserve(count)) => format!("reserve {count} databases"),
            Self::Labels(LabelChange::Set(all)) => {
                let mut parts = Vec::new();
                for Labels { bucket, name, number } in all {
                    let Some(old) = layout.buckets().get(bucket).map(|entry| &entry.name) else { continue };
                    parts.extend(name.as_ref().map(|name| format!("rename bucket {old} to {name}")));
                    parts.extend(number.map(|number| format!("number of bucket {old}: {number}")));
                }
                parts.join(", ")
            }
        }
    }
}

/// Proposes a change to the layout group, with its author if a client asks for it.
pub(crate) fn propose<'a>(
    routing: &'a Routing,
    global: &'a Global,
    edit: Edit,
    at_ms: u64,
) -> Boxed<'a, Result<Applied, Error>> {
    Boxed::new(async move {
        let Some(caller) = current_caller() else {
            return Ok(routing.submit(edit.proposal(global, None, at_ms).await).await?);
        };
        let (user, address) = (caller.name().to_owned(), caller.address().to_owned());
        let change = edit.describe(&routing.load().layout);
        // A rewind to the millisecond before the record must precede the change, and a fence has chosen its time already.
        let at_ms = if let Edit::Fence(FenceChange::Commit { at_ms, .. }) = &edit { *at_ms } else { at_ms };
        let author = Author { user: user.clone(), address: address.clone(), at_ms, change: change.clone() };
        let proposed = routing.submit(edit.proposal(global, Some(author), at_ms).await).await;
        match &proposed {
            Ok(_) => tracing::info!(target: AUDIT, user, address, change, result = "done"),
            Err(error) => tracing::warn!(target: AUDIT, user, address, change, result = %error),
        }
        Ok(proposed?)
    })
}

/// Writes a flush to the audit log, and proposes it for the history. `last` is the flush that this node has proposed before.
pub(crate) async fn note_flush(local: &LocalNode, last: &Mutex<Option<Author>>, author: Author) {
    let Author { user, address, change, at_ms } = &author;
    tracing::info!(target: AUDIT, user, address, change, at_ms, result = "asked");
    if !local.view().layout.has_used(FLUSHES_LEVEL) {
        return;
    }
    {
        let mut last = last.lock();
        let is_repeated = |last: &Author| {
            last.user == *user && last.change == *change && at_ms.abs_diff(last.at_ms) < FLUSH_REPETITION_MS
        };
        if last.as_ref().is_some_and(is_repeated) {
            return;
        }
        *last = Some(author.clone());
    }
    let routing = Arc::clone(&local.routing);
    let (proposing, ended) = oneshot::channel::<()>();
    local.peering.tasks.spawn("record of a flush", async move {
        match routing.submit(Proposal::Amendment(Amendment::NoteFlush(author))).await {
            Ok(Applied::Changed { epoch }) => {
                routing.at_least(epoch, FLUSH_PATIENCE).await;
            }
            Ok(_) => {}
            Err(error) => warn_limited!(%error, "the history lacks a flush; audit.log has it"),
        }
        drop(proposing);
    });
    // The task goes on after the timeout.
    let _ = tokio::time::timeout(FLUSH_PATIENCE, ended).await;
}

/// A command in words, without passwords. [`Author::replaces_data`] depends on the first ones.
fn describe(command: &Command, databases: &Databases) -> String {
    match command {
        Command::CreateBucket { name, .. } => format!("create bucket {name}"),
        Command::DeleteBucket { name } => format!("delete bucket {name}"),
        Command::Change { changes, .. } => describe_changes(&changes.clone().into(), databases),
        Command::Reshape { changes, .. } => describe_changes(changes, databases),
        Command::ResizeCache { bucket, max_bytes: None, .. } => {
            format!("memory of bucket {}: no limit", databases.number_of(*bucket))
        }
        Command::ResizeCache { bucket, max_bytes: Some(bytes), .. } => {
            format!("memory of bucket {}: {bytes}", databases.number_of(*bucket))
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

fn describe_changes(changes: &Changes, databases: &Databases) -> String {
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
    let buckets = changes.spreads.iter().map(|spread| {
        format!("copies of bucket {}: {}", databases.number_of(spread.bucket), spread.replicas)
    });
    nodes.chain(buckets).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_has_no_password() {
        let (rules, before) = (Some("on #secret".to_owned()), Some("off".to_owned()));
        let command = Command::SetUser { name: "ada".to_owned(), rules, before, keeper: None };
        assert_eq!(describe(&command, &Databases::default()), "change user ada");
    }

    #[test]
    fn deletion_of_a_bucket_replaces_data() {
        let command = Command::DeleteBucket { name: "jobs".parse().expect("a name") };
        let change = describe(&command, &Databases::default());
        assert!(Author { user: String::new(), address: String::new(), at_ms: 0, change }.replaces_data());
    }
}
