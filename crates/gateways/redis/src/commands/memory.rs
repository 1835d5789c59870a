//! MEMORY: the memory usage of a key and of the node.

use slipring_resp::Command;

use super::row::{Row, family, row};
use super::{help_row, info};
use crate::session::Handler::Now;
use crate::session::Session;
use crate::spec::flags::{ALL_SHARDS, ALL_SUCCEEDED, DIFFERS, SPECIAL_RESPONSE, VARYING};

pub(super) const ROWS: &[Row] = &[family("memory", MEMORY, ("4.0.0", "Shows the memory usage."))];

const MEMORY: &[Row] = &[
    row("doctor", "", TELLS, Now(doctor), ("4.0.0", "Reports whether the node lacks memory.")),
    help_row(0, "4.0.0"),
    row(
        "malloc-stats",
        "",
        DIFFERS | TELLS,
        Now(allocator),
        ("4.0.0", "Reports that the allocator has no statistics."),
    ),
    row(
        "purge",
        "",
        ALL_SHARDS | ALL_SUCCEEDED,
        Now(purge),
        ("4.0.0", "Is accepted: the node frees memory by itself."),
    ),
    row("stats", "", TELLS, Now(stats), ("4.0.0", "Returns the memory usage in bytes.")),
];

const TELLS: u64 = ALL_SHARDS | SPECIAL_RESPONSE | VARYING;
fn doctor(session: &mut Session, _command: &Command) {
    let (refused, (_, buckets)) = (session.node.client_memory().refused(), session.node.spaces());
    let text = match (refused, buckets.used > buckets.limit / 10 * 9) {
        (_, true) => "Buckets in memory use more than 90% of their limit; see `slipring status`.\n",
        (1.., _) => {
            "The memory for clients was full, and the node refused requests; see clients_memory in `slipring config`.\n"
        }
        _ => "The node has enough memory.\n",
    };
    session.writer.verbatim(text);
}

fn allocator(session: &mut Session, _command: &Command) {
    session.writer.verbatim("Stats not supported for the current allocator");
}

fn purge(session: &mut Session, _command: &Command) {
    session.writer.ok();
}

fn stats(session: &mut Session, _command: &Command) {
    let (_, buckets) = session.node.spaces();
    let figures = [
        ("total.allocated", info::resident_bytes()),
        ("clients.normal", session.node.client_memory().bytes() as u64),
        ("dataset.bytes", buckets.used),
    ];
    session.writer.map(figures.len());
    for (name, bytes) in figures {
        session.writer.bulk(name.as_bytes());
        session.writer.integer(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}
