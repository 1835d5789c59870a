//! SLOWLOG: the latest slow commands of this node.

use slipring_resp::{Command, decimal};

use super::row::{Row, family, row};
use super::{argument, help_row, too_many};
use crate::session::Handler::Now;
use crate::session::Session;
use crate::spec::flags::{ADMIN, ALL_NODES, ALL_SUCCEEDED, ANY_TIME, SUM, VARYING};

pub(super) const ROWS: &[Row] = &[family("slowlog", SLOWLOG, ("2.2.12", "Shows slow commands."))];

const SLOWLOG: &[Row] = &[
    row(
        "get",
        "[count]",
        READS,
        Now(get),
        ("2.2.12", "Returns the latest slow commands: 10, or all if the count is -1."),
    ),
    help_row(0, "6.2.0"),
    row("len", "", READS | SUM, Now(len), ("2.2.12", "Returns the number of entries in the slow log.")),
    row(
        "reset",
        "",
        ADMIN | ANY_TIME | ALL_NODES | ALL_SUCCEEDED,
        Now(reset),
        ("2.2.12", "Clears the slow log."),
    ),
];

const READS: u64 = ADMIN | ANY_TIME | ALL_NODES | VARYING;

fn get(session: &mut Session, command: &Command) {
    let count = match (command.len(), decimal(&argument(command, 2))) {
        (2, _) => 10,
        (3, Some(-1)) => usize::MAX,
        (3, Some(count @ 0..)) => usize::try_from(count).unwrap_or(usize::MAX),
        (3, _) => return session.writer.error("ERR count should be greater than or equal to -1"),
        _ => return too_many(session, command),
    };
    let entries = session.server.slow_log.latest(count);
    let writer = &mut session.writer;
    writer.array(entries.len());
    for entry in entries {
        writer.array(6);
        writer.integer(entry.number as i64);
        writer.integer(entry.at as i64);
        writer.integer(i64::try_from(entry.took.as_micros()).unwrap_or(i64::MAX));
        writer.bulks(&entry.arguments);
        writer.bulk(entry.address.as_bytes());
        writer.bulk(&entry.client_name);
    }
}

fn len(session: &mut Session, _command: &Command) {
    session.writer.integer(session.server.slow_log.len() as i64);
}

fn reset(session: &mut Session, _command: &Command) {
    session.server.slow_log.clear();
    session.writer.ok();
}
