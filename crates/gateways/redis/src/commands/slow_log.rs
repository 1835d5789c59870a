//! SLOWLOG: the latest slow commands of this node.

use bytes::Bytes;
use slipring_formats::resp::decimal;
use slipring_node::Internals;

use super::responder::Responder;
use super::row::{Row, family, row};
use super::{argument, help_row, too_many};
use crate::executor::keyless::{Context, write_each};
use crate::server::slow_log::SlowLog;
use crate::session::Handler::Anywhere;
use crate::spec::flags::{ADMIN, ALL_NODES, ALL_SUCCEEDED, ANY_TIME, SUM, VARYING};
use crate::write::Writer;

pub(super) const ROWS: &[Row] = &[family("slowlog", SLOWLOG, ("2.2.12", "Shows slow commands."))];

const SLOWLOG: &[Row] = &[
    row(
        "get",
        "[count]",
        READS,
        Anywhere(get),
        ("2.2.12", "Returns the latest slow commands: 10, or all if the count is -1."),
    ),
    help_row(0, "6.2.0"),
    row("len", "", READS | SUM, Anywhere(len), ("2.2.12", "Returns the number of entries in the slow log.")),
    row(
        "reset",
        "",
        ADMIN | ANY_TIME | ALL_NODES | ALL_SUCCEEDED,
        Anywhere(reset),
        ("2.2.12", "Clears the slow log."),
    ),
];

const READS: u64 = ADMIN | ANY_TIME | ALL_NODES | VARYING;

fn get(context: &mut dyn Context, command: &[Bytes]) {
    let count = match (command.len(), decimal(&argument(command, 2))) {
        (2, _) => 10,
        (3, Some(-1)) => usize::MAX,
        (3, Some(count @ 0..)) => usize::try_from(count).unwrap_or(usize::MAX),
        (3, _) => return context.writer().error("ERR count should be greater than or equal to -1"),
        _ => return too_many(context, command),
    };
    let Some(entries) = with_log(context, |log| log.latest(count)) else { return };
    write_each(context, Writer::array, entries.into_iter(), |entry, writer| {
        writer.array(6);
        writer.integer(entry.number as i64);
        writer.integer(entry.at as i64);
        writer.integer(i64::try_from(entry.took.as_micros()).unwrap_or(i64::MAX));
        writer.bulks(&entry.arguments);
        writer.bulk(entry.address.as_bytes());
        writer.bulk(&entry.client_name);
    });
}

fn len(context: &mut dyn Context, _command: &[Bytes]) {
    if let Some(len) = with_log(context, SlowLog::len) {
        context.writer().integer(len as i64);
    }
}

fn reset(context: &mut dyn Context, _command: &[Bytes]) {
    if with_log(context, SlowLog::clear).is_some() {
        context.writer().ok();
    }
}

/// Uses the slow log of the node that runs the command. That of a node without a Redis port is empty.
fn with_log<R>(context: &mut dyn Context, visit: impl FnOnce(&SlowLog) -> R) -> Option<R> {
    if let Some(server) = context.server() {
        return Some(visit(&server.slow_log));
    }
    Some(match Internals::of(&context.node()?).application::<Responder>() {
        Some(responder) => visit(&responder.server.slow_log),
        None => visit(&SlowLog::default()),
    })
}
