//! Commands for transactions.

use slipring_resp::Command;

use super::row::{Row, row};
use crate::session::Handler::Now;
use crate::session::{Session, Transaction};
use crate::spec::flags::{ALLOW_BUSY, DIFFERS, FAST, LOOKS, NEVER_QUEUED, PLAIN, READONLY, SKIP_SLOWLOG};

pub(super) const ROWS: &[Row] = &[
    row("discard", "", CONTROLS | NEVER_QUEUED, Now(discard), ("2.0.0", "Drops the queued commands.")),
    row(
        "exec",
        "",
        DIFFERS | PLAIN | SKIP_SLOWLOG | NEVER_QUEUED,
        Now(exec),
        (
            "1.2.0",
            "Runs the queued commands in order. If their keys have one hash tag, no other client comes between.",
        ),
    ),
    row("multi", "", CONTROLS | NEVER_QUEUED, Now(multi), ("1.2.0", "Queues the next commands until EXEC.")),
    row(
        "unwatch",
        "",
        DIFFERS | CONTROLS,
        Now(unwatch),
        ("2.2.0", "Allows transactions again after a refused WATCH."),
    ),
    row(
        "watch",
        "key...",
        CONTROLS | (LOOKS & !READONLY) | NEVER_QUEUED,
        Now(watch),
        ("2.2.0", "Is refused in a quorum bucket, together with the next transaction."),
    ),
];

const CONTROLS: u64 = PLAIN | FAST | ALLOW_BUSY;

fn multi(session: &mut Session, _command: &Command) {
    match session.transaction.begin() {
        Ok(()) => session.writer.ok(),
        Err(error) => session.writer.error(error),
    }
}

fn exec(session: &mut Session, _command: &Command) {
    match session.transaction.execute() {
        Ok(count) => {
            session.node.count_transaction();
            session.writer.array(count);
        }
        Err(error) => session.writer.error(error),
    }
}

fn discard(session: &mut Session, _command: &Command) {
    match std::mem::take(&mut session.transaction) {
        open if open.is_open() => session.writer.ok(),
        _ => session.writer.error("ERR DISCARD without MULTI"),
    }
}

fn watch(session: &mut Session, _command: &Command) {
    let refusal = session.transaction.refuse_watch();
    session.writer.error(refusal);
}

fn unwatch(session: &mut Session, _command: &Command) {
    session.transaction = Transaction::default();
    session.writer.ok();
}
