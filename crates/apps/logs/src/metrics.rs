//! The counters of audit logs, and their refusals.

use prometheus_client::metrics::counter::Counter;
use slipring_model::{Error, ErrorKind};
use slipring_node::Node;

slipring_tasks::incidents! {
    /// A problem with an audit log.
    pub(crate) enum Incident in "logs_incidents", "Refusals and problems of audit logs, by reason";
    Invalid = "invalid", INFO, "a request for an audit log is invalid";
    Forbidden = "forbidden", WARN, "a user may not use an audit log";
    Failed = "failed", WARN, "an append to an audit log has failed";
    Renewed = "renewed", WARN, "the audit logs may have lost entries, and continue under new origins and keys";
    Gap = "gap", WARN, "an audit log of the cluster has missed changes";
    BackgroundTask = "chore", INFO, "background work of the audit logs has failed, and will be repeated";
    Rewritten = "rewritten", ERROR, "a log of another cluster has a new key, and lacks entries that this cluster has witnessed";
    Fork = "fork", ERROR, "a checkpoint contradicts the one that its witness has signed";
}

#[derive(Clone)]
pub(crate) struct Metrics {
    pub(crate) appended: Counter,
    pub(crate) signed: Counter,
    pub(crate) cosigned: Counter,
}

impl Metrics {
    pub(crate) fn register(node: &Node) -> Self {
        node.add_metrics(Incident::register);
        Self {
            appended: node.metric("logs_appended", "Entries that this node has appended to audit logs"),
            signed: node
                .metric("logs_checkpoints_signed", "Checkpoints of audit logs that this node has signed"),
            cosigned: node.metric(
                "logs_checkpoints_witnessed",
                "Checkpoints of other clusters that this node has signed",
            ),
        }
    }
}

/// Notes why a request of a client has failed.
pub(crate) fn note_refusal(error: &Error) {
    let incident = match error.kind {
        ErrorKind::Invalid => Incident::Invalid,
        ErrorKind::Forbidden => Incident::Forbidden,
        _ => Incident::Failed,
    };
    incident.note(&error.message);
}

/// The result of a worker's step. A failure goes to the log and the metrics.
pub(crate) fn noted<T>(step: Result<T, Error>) -> Option<T> {
    step.inspect_err(|error| Incident::BackgroundTask.note(&error.message)).ok()
}
