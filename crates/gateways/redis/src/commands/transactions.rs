//! Commands for transactions.

use slipring_formats::resp::Command;
use slipring_node::Internals;

use super::row::{Row, row};
use crate::session::Handler::{Now, Wait};
use crate::session::{Session, Transaction, watch};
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
            "Runs the queued commands in order. They are isolated in a strong bucket, or with one hash tag.",
        ),
    ),
    row("multi", "", CONTROLS | NEVER_QUEUED, Now(multi), ("1.2.0", "Queues the next commands until EXEC.")),
    row(
        "unwatch",
        "",
        DIFFERS | CONTROLS,
        Now(unwatch),
        ("2.2.0", "Forgets the watched keys, or a refused WATCH."),
    ),
    row(
        "watch",
        "key...",
        CONTROLS | (LOOKS & !READONLY) | NEVER_QUEUED,
        Wait(|session, command| Box::pin(watch(session, command))),
        ("2.2.0", "Makes EXEC fail if a key changes. A quorum bucket refuses it, and the next transaction."),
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
            Internals::of(&session.node).count_transaction();
            // In a strong bucket, the reply depends on the outcome.
            if !session.is_transaction_strong() {
                session.writer.array(count);
            }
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

fn unwatch(session: &mut Session, _command: &Command) {
    // Within EXEC, the watched keys are gone already.
    if !session.transaction.is_running() {
        session.transaction = Transaction::default();
    }
    session.writer.ok();
}
