//! Sets the backup schedule, and asks the application that follows it for its state.
//!
//! That state changes every few seconds, so it stays in the memory of the layout group's leader. Questions and answers are JSON,
//! to which a later release can add fields.

use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind, NodeId};
use slipring_ring::{BackupChange, BackupSchedule, ScheduleOptions};
use slipring_tasks::{Boxed, join_all};

use crate::backups::check_administrator;
use crate::fences::Fencer;
use crate::history::Edit;
use crate::internals::Internals;
use crate::node::Node;

/// The name under which peers reach the application. It has no buckets.
pub const SERVICE: &str = "backup schedule";
/// The longest time for which a node works on its target before it answers.
pub const TARGET_TIME: Duration = Duration::from_secs(10);
/// The time for an answer, besides that work.
const ANSWER_TIME: Duration = Duration::from_secs(2);

/// A question for the application.
#[derive(Serialize, Deserialize)]
pub enum Question {
    /// For the leader. Answered by an [`ArchiveState`].
    State,
    /// For the leader. Answered by a [`Window`].
    Window,
    /// Any node tries the target and the key. Answered by an optional [`Problem`].
    Probe {
        /// The schedule.
        #[serde(flatten)]
        schedule: BackupSchedule,
        /// The [`TargetFile::Token`] that the asker has written. Release 0.1.4 neither sends nor checks it.
        token: Option<u64>,
    },
    /// Only for the own node. Answered by an optional [`Problem`].
    Write(BackupSchedule, TargetFile),
    /// Only for the own node. Answered by an optional [`Problem`].
    Delete(BackupSchedule, TargetFile),
    /// Only for the own node, which claims the target unless a running copy of the cluster has it. Answered by an optional
    /// [`Problem`].
    Claim(BackupSchedule),
}

/// An empty file in the target of a schedule.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum TargetFile {
    /// Has a random name. A node that does not find it has another folder under the same path.
    Token(u64),
    /// Records that an operator has chosen unencrypted backups of this cluster there. The layout of 0.1.4 has no place for that.
    Unencrypted,
}

/// The health of the backups, besides the failures that the layout records.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ArchiveState {
    /// The Unix millisecond up to which the target has the logs of all strong buckets.
    pub until_ms: Option<u64>,
    /// All that needs an operator.
    pub problems: Vec<Problem>,
}

/// Something that needs an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// One of failing, slow, late, gap, old, own_port, unencrypted, second_writer and unknown. A later release may add kinds.
    pub kind: String,
    /// What has happened, and the next step.
    pub message: String,
}

/// The moments that the target of the schedule can restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    /// The Unix millisecond at which the target was read. Null until a reading has succeeded.
    pub read_ms: Option<u64>,
    /// The start of each complete backup, in Unix milliseconds. Quorum buckets and blobs have only these moments.
    pub backups_ms: Vec<u64>,
    /// The strong buckets, by name.
    pub buckets: Vec<BucketWindow>,
    /// The damaged manifests, and the reason why the last reading has failed.
    pub problems: Vec<String>,
}

/// The moments of one strong bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketWindow {
    /// Its name.
    pub bucket: String,
    /// The first moment, in Unix milliseconds.
    pub from_ms: u64,
    /// The last moment.
    pub until_ms: u64,
    /// The times between them that cannot be restored.
    pub gaps: Vec<WindowGap>,
}

/// A time that cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowGap {
    /// The last moment before it, in Unix milliseconds.
    pub from_ms: u64,
    /// The first moment after it.
    pub until_ms: u64,
}

impl Problem {
    /// A problem of a kind.
    #[must_use]
    pub fn new(kind: &str, message: String) -> Self {
        Self { kind: kind.to_owned(), message }
    }
}

/// Sets the schedule, if every member that answers can follow it.
///
/// # Errors
/// `Conflict`: a member cannot use the target or the key, a running copy of the cluster has the target, or this node encrypts its
/// disk, and the schedule has neither a key nor `is_unencrypted`. Others are those of [`Node::propose`].
pub fn set(
    node: &Node,
    schedule: BackupSchedule,
    options: ScheduleOptions,
    is_unencrypted: bool,
) -> Boxed<'_, Result<(), Error>> {
    Boxed::new(async move {
        check_administrator()?;
        if schedule.key_file.is_none() && !is_unencrypted && Internals::of(node).has_disk_key() {
            let message = "the schedule was not set, because this node encrypts its disk, and anybody could read the backups; \
                           name a key with --key-file, or add --unencrypted";
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        let mut problems = probe_members(node, &schedule).await?;
        if problems.iter().all(|problem| problem.kind != "failing") {
            problems.extend(ask_own(node, &Question::Claim(schedule.clone())).await?);
        }
        if is_unencrypted && problems.iter().all(|problem| problem.kind != "failing") {
            problems
                .extend(ask_own(node, &Question::Write(schedule.clone(), TargetFile::Unencrypted)).await?);
        }
        let failures = problems.iter().filter(|problem| problem.kind == "failing");
        let failures: Vec<&str> = failures.map(|problem| problem.message.as_str()).collect();
        if !failures.is_empty() {
            let message = format!("the schedule was not set: {}", failures.join("; "));
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        if options.is_default() {
            return Internals::of(node)
                .change_backups(BackupChange::Schedule(Some(schedule)))
                .await
                .map(drop);
        }
        node.commit_edit(Edit::Schedule(schedule, options)).await.map(drop)
    })
}

/// The health of the backups. The silence of the leader is a problem too, unless there is no schedule.
pub fn state(node: &Node) -> Boxed<'_, ArchiveState> {
    Boxed::new(async move {
        if node.layout().backups().schedule.is_none() {
            return ask(node, node.id(), &Question::State, ANSWER_TIME).await.unwrap_or_default();
        }
        ask_leader(node, &Question::State, ANSWER_TIME).await.unwrap_or_else(|reason| {
            let message = format!("the state of the backup schedule is unknown, because {reason}");
            ArchiveState { until_ms: None, problems: vec![Problem::new("unknown", message)] }
        })
    })
}

/// The moments that can be restored. Without a schedule, the window is empty.
pub fn window(node: &Node) -> Boxed<'_, Window> {
    Boxed::new(async move {
        if node.layout().backups().schedule.is_none() {
            return Window::default();
        }
        ask_leader(node, &Question::Window, TARGET_TIME + ANSWER_TIME).await.unwrap_or_else(|reason| {
            let problem = format!("the restorable window is unknown, because {reason}");
            Window { problems: vec![problem], ..Window::default() }
        })
    })
}

/// Lets every member try the target and the key of the schedule, because any of them may lead next. All must see the same files.
///
/// # Errors
/// `Forbidden`: the caller is no administrator.
pub fn probe(node: &Node) -> Boxed<'_, Result<Vec<Problem>, Error>> {
    Boxed::new(async move {
        check_administrator()?;
        let Some(schedule) = node.layout().backups().schedule.clone() else { return Ok(Vec::new()) };
        probe_members(node, &schedule).await
    })
}

/// The random number of this node's present start. The layout has it once the cluster has agreed to that start.
#[must_use]
pub fn own_boot(node: &Node) -> u64 {
    node.running.local.peering.own.boot
}

/// Adopts the layout of a majority of the voters.
///
/// # Errors
/// `Unavailable`: too few of them answer, or the layout lacks this node's present start.
pub fn confirm_start(node: &Node) -> Boxed<'_, Result<(), Error>> {
    Boxed::new(async move {
        Fencer::of(node)?.confirm_layout().await?;
        match node.layout().nodes().get(&node.id()) {
            Some(entry) if entry.boot == own_boot(node) => Ok(()),
            _ => Err(Error::unavailable("the cluster has not agreed to the start of this node yet")),
        }
    })
}

async fn probe_members(node: &Node, schedule: &BackupSchedule) -> Result<Vec<Problem>, Error> {
    let token = u64::from_le_bytes(node.random());
    let unwritten = ask_own(node, &Question::Write(schedule.clone(), TargetFile::Token(token))).await?;
    let token = unwritten.is_none().then_some(token);
    let question = &Question::Probe { schedule: schedule.clone(), token };
    let layout = node.layout();
    // A second attempt of this node would only repeat its problem, perhaps after another long wait.
    let members = layout.nodes().keys().filter(|member| token.is_some() || **member != node.id());
    let probes = members.map(|&member| async move {
        let answer = ask::<Option<Problem>>(node, member, question, TARGET_TIME + ANSWER_TIME).await;
        answer.unwrap_or_else(|reason| {
            Some(Problem::new(
                "unknown",
                format!("the backup target was not tried everywhere, because {reason}"),
            ))
        })
    });
    let mut problems = Vec::from_iter(unwritten);
    for problem in join_all(probes).await.into_iter().flatten() {
        if !problems.contains(&problem) {
            problems.push(problem);
        }
    }
    if let Some(token) = token {
        // The probe of this node has tried the same right, and has reported any problem.
        drop(ask_own(node, &Question::Delete(schedule.clone(), TargetFile::Token(token))).await);
    }
    Ok(problems)
}

async fn ask_own(node: &Node, question: &Question) -> Result<Option<Problem>, Error> {
    let answer = ask(node, node.id(), question, TARGET_TIME + ANSWER_TIME).await;
    answer.map_err(|reason| Error::unavailable(format!("the backup target was not tried, because {reason}")))
}

async fn ask_leader<A: DeserializeOwned>(
    node: &Node,
    question: &Question,
    patience: Duration,
) -> Result<A, String> {
    let leader = node.layout_group().leader;
    let leader = leader.ok_or("the layout group has no leader to take backups; see `slipring status`")?;
    ask(node, leader, question, patience).await
}

/// The error is a clause that names the member.
async fn ask<A: DeserializeOwned>(
    node: &Node,
    member: NodeId,
    question: &Question,
    patience: Duration,
) -> Result<A, String> {
    let question = Bytes::from(serde_json::to_vec(question).expect("plain data"));
    let answer =
        Internals::of(node).ask_application((member, SERVICE), (question, Bytes::new()), patience).await;
    let read = |answer: Bytes| {
        serde_json::from_slice(&answer).map_err(|error| Error::new(ErrorKind::Invalid, error.to_string()))
    };
    answer
        .and_then(read)
        .map_err(|error| format!("node {} gave no answer ({})", member.short(), error.message))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The question as release 0.1.4 knows it.
    #[derive(Serialize, Deserialize)]
    enum Earlier {
        Probe(BackupSchedule),
    }

    #[test]
    fn both_releases_read_the_probe_of_the_other() {
        let schedule =
            BackupSchedule { target: "/a".to_owned(), every_ms: 1, keep: 2, key_file: None, since_ms: 3 };
        let sent = serde_json::json!(Question::Probe { schedule: schedule.clone(), token: Some(u64::MAX) });
        let Earlier::Probe(read) = serde_json::from_value(sent).unwrap();
        let sent = serde_json::json!(Earlier::Probe(read));
        let question = serde_json::from_value(sent).unwrap();
        assert!(matches!(question, Question::Probe { schedule: read, token: None } if read == schedule));
    }
}
