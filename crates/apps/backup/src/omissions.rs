//! Tells what a backup or a restore leaves out, for every kind of state.

use std::time::Duration;

use serde::Serialize;
use slipring_model::StateKind;
use slipring_ring::BackupSchedule;

use crate::manifest::{Content, Gap, SavedBucket};

/// The state that a command has not copied, in phrases.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Omissions {
    /// Data that should be there. The command has failed if there is any.
    pub missing: Vec<String>,
    /// State that is left out by design, or by the user's choice.
    pub skipped: Vec<String>,
}

/// The way in which a backup treats a kind of state.
enum Treatment {
    Restored,
    /// Each bucket of this kind is named.
    SkippedBucket,
    /// It belongs to one cluster, and needs no successor.
    Transient,
    /// It belongs to one cluster. The text tells how to set it up in the next one, if the backup shows a need.
    Manual(Option<String>),
}

impl Omissions {
    pub(crate) fn of_backup(content: &Content) -> Self {
        let mut omissions = Self::default();
        for bucket in &content.buckets {
            omissions.add_bucket(bucket);
        }
        let is_bound = |kind: &&StateKind| {
            matches!(treatment(**kind, content), Treatment::Transient | Treatment::Manual(_))
        };
        omissions.add_kinds(StateKind::ALL.iter().filter(is_bound).map(|kind| kind.name()).collect());
        omissions
    }

    pub(crate) fn add_bucket(&mut self, SavedBucket { name, parts, gap, .. }: &SavedBucket) {
        match gap {
            None if parts.is_empty() => {
                self.skipped.push(format!("the keys of the bucket {name}, which is a cache"))
            }
            None => {}
            Some(Gap::Skipped) => {
                self.skipped.push(format!("the bucket {name}, which was not chosen for the backup"))
            }
            Some(Gap::Failed(cause)) => {
                self.missing.push(format!("the bucket {name}, which the backup could not read: {cause}"))
            }
            Some(Gap::ReadLater) => self.missing.push(format!(
                "the bucket {name}, which no backup had read before that moment; restore it without --at, or choose a later moment"
            )),
            Some(Gap::LostBlobs { names, count }) => {
                let lost = |blob| {
                    format!("the blob \"{blob}\" in the bucket {name}, which the backup could not read")
                };
                self.missing.extend(names.iter().map(lost));
                if *count > names.len() {
                    self.missing.push(format!("{} more blobs in the bucket {name}", count - names.len()));
                }
            }
        }
    }

    /// Adds the state that a restore does not bring to another cluster.
    pub(crate) fn add_cluster(&mut self, content: &Content) {
        let mut others = Vec::new();
        for kind in StateKind::ALL {
            match treatment(*kind, content) {
                Treatment::Restored | Treatment::SkippedBucket => {}
                Treatment::Transient | Treatment::Manual(None) => others.push(kind.name()),
                Treatment::Manual(Some(advice)) => {
                    self.skipped.push(format!("the {}; {advice}", kind.name()))
                }
            }
        }
        if has(content, StateKind::AuditLogs) {
            self.skipped.push("the signing keys of audit logs, and the logging of buckets; repeat each `slipring log enable`".to_owned());
        }
        self.add_kinds(others);
    }

    fn add_kinds(&mut self, names: Vec<&str>) {
        self.skipped.push(format!("the state that stays with its cluster: {}", names.join(", ")));
    }
}

fn treatment(kind: StateKind, content: &Content) -> Treatment {
    let manual = |is_needed: bool, advice: &str| Treatment::Manual(is_needed.then(|| advice.to_owned()));
    match kind {
        StateKind::Keys
        | StateKind::Functions
        | StateKind::Queues
        | StateKind::Locks
        | StateKind::RateLimits
        | StateKind::UniqueNames
        | StateKind::AuditLogs
        | StateKind::Blobs
        | StateKind::BlobSettings
        | StateKind::ServiceRecords
        | StateKind::BucketPolicies
        | StateKind::Users => Treatment::Restored,
        StateKind::KeyEvents if content.key_events.is_some() => Treatment::Restored,
        StateKind::KeyEvents => {
            manual(true, "an earlier release took the backup, so set notify-keyspace-events again")
        }
        StateKind::CachedKeys => Treatment::SkippedBucket,
        StateKind::OpenUploads
        | StateKind::Members
        | StateKind::History
        | StateKind::ConflictJournal
        | StateKind::ScriptCache => Treatment::Transient,
        // A cluster for a trial must not write to the target of the real one.
        StateKind::BackupSchedule => Treatment::Manual(schedule_advice(content)),
        StateKind::JoinTokens => manual(true, "new nodes need a token of this cluster"),
        StateKind::S3Secrets => {
            manual(has(content, StateKind::Blobs) && !content.users.is_empty(), "create new access keys")
        }
        StateKind::Federation => {
            let has_global = content.buckets.iter().any(|bucket| bucket.policy.is_global());
            manual(
                has_global || has(content, StateKind::UniqueNames),
                "if the cluster was a member, let it join again",
            )
        }
    }
}

fn has(content: &Content, kind: StateKind) -> bool {
    content.buckets.iter().any(|bucket| StateKind::of_service(&bucket.policy.service) == kind)
}

fn schedule_advice(content: &Content) -> Option<String> {
    let BackupSchedule { target, every_ms, keep, key_file, .. } = content.schedule.as_ref()?;
    let every = Duration::from_millis(*every_ms).as_secs();
    let mut flags = format!("--every {every}s --keep {keep}");
    flags.extend(key_file.as_ref().map(|file| format!(" --key-file {file}")));
    flags.extend(
        content.schedule_options.keep_within_ms.map(|ms| format!(" --keep-within {}s", ms.div_ceil(1_000))),
    );
    flags.extend(content.schedule_options.no_throttle.then_some(" --no-throttle"));
    Some(format!("set it with `slipring backup schedule {target} {flags}`"))
}
