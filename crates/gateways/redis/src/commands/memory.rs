//! MEMORY: the memory usage of a key and of the node.

use bytes::Bytes;
use slipring_node::Internals;

use super::row::{Row, family, row};
use super::{help_row, info};
use crate::executor::keyless::Context;
use crate::session::Handler::Anywhere;
use crate::spec::flags::{ALL_SHARDS, ALL_SUCCEEDED, DIFFERS, SPECIAL_RESPONSE, VARYING};

pub(super) const ROWS: &[Row] = &[family("memory", MEMORY, ("4.0.0", "Shows the memory usage."))];

const MEMORY: &[Row] = &[
    row("doctor", "", TELLS, Anywhere(doctor), ("4.0.0", "Reports whether the node lacks memory.")),
    help_row(0, "4.0.0"),
    row(
        "malloc-stats",
        "",
        DIFFERS | TELLS,
        Anywhere(allocator),
        ("4.0.0", "Reports that the allocator has no statistics."),
    ),
    row(
        "purge",
        "",
        ALL_SHARDS | ALL_SUCCEEDED,
        Anywhere(purge),
        ("4.0.0", "Is accepted: the node frees memory by itself."),
    ),
    row("stats", "", TELLS, Anywhere(stats), ("4.0.0", "Returns the memory usage in bytes.")),
];

const TELLS: u64 = ALL_SHARDS | SPECIAL_RESPONSE | VARYING;
fn doctor(context: &mut dyn Context, _command: &[Bytes]) {
    let Some(node) = context.node() else { return };
    let (_, buckets) = node.spaces();
    let text = match (Internals::of(&node).client_memory().refused(), buckets.used > buckets.limit / 10 * 9) {
        (_, true) => "Buckets in memory use more than 90% of their limit; see `slipring status`.\n",
        (1.., _) => {
            "The memory for clients was full, and the node refused requests; see clients_memory in `slipring config`.\n"
        }
        _ => "The node has enough memory.\n",
    };
    context.writer().verbatim(text);
}

fn allocator(context: &mut dyn Context, _command: &[Bytes]) {
    context.writer().verbatim("Stats not supported for the current allocator");
}

fn purge(context: &mut dyn Context, _command: &[Bytes]) {
    context.writer().ok();
}

fn stats(context: &mut dyn Context, _command: &[Bytes]) {
    let Some(node) = context.node() else { return };
    let (_, buckets) = node.spaces();
    let figures = [
        ("total.allocated", info::resident_bytes()),
        ("clients.normal", Internals::of(&node).client_memory().bytes() as u64),
        ("dataset.bytes", buckets.used),
    ];
    context.writer().map(figures.len());
    for (name, bytes) in figures {
        context.writer().bulk(name.as_bytes());
        context.writer().integer(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}
