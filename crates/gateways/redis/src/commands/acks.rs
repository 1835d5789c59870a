//! SLIPRING.ACKS: the acknowledgements of the requests on one connection.
//!
//! A request fails if its key has fewer copies.

use slipring_formats::resp::{Command, decimal};
use slipring_model::limits::REPLICAS_MAX;
use slipring_node::CallOptions;

use super::row::{Row, row};
use super::{SYNTAX, argument, word};
use crate::session::Handler::Now;
use crate::session::Session;
use crate::spec::flags::{FAST, NO_MULTI, PLAIN};

pub(super) const ROWS: &[Row] = &[row(
    "slipring.acks",
    "[read-acks write-acks | DEFAULT]",
    PLAIN | FAST | NO_MULTI,
    Now(acks),
    ("1.0.0", "Sets how many replicas must answer each read and acknowledge each write of this connection."),
)];

fn acks(session: &mut Session, command: &Command) {
    session.choices.options = match command.len() {
        1 => return show(session),
        2 if word(command, 1) == "default" => CallOptions::default(),
        3 => match (number(command, 1), number(command, 2)) {
            (Some(read), Some(write)) => {
                let fewest = &mut session.choices.fewest_write_acks;
                *fewest = Some(fewest.map_or(write, |fewest| fewest.min(write)));
                CallOptions { read_acks: Some(read), write_acks: Some(write), ..CallOptions::default() }
            }
            _ => {
                let error = format!("ERR each number of acknowledgements must be 1 to {REPLICAS_MAX}");
                return session.writer.error(error);
            }
        },
        _ => return session.writer.error(SYNTAX),
    };
    session.writer.ok();
}

fn number(command: &Command, at: usize) -> Option<u8> {
    let number = decimal(&argument(command, at)).and_then(|number| u8::try_from(number).ok());
    number.filter(|number| (1..=REPLICAS_MAX).contains(number))
}

/// Replies with both numbers. Null means the number of the bucket.
fn show(session: &mut Session) {
    let CallOptions { read_acks, write_acks, .. } = session.choices.options;
    session.writer.array(2);
    for acks in [read_acks, write_acks] {
        match acks {
            Some(acks) => session.writer.integer(acks.into()),
            None => session.writer.null(),
        }
    }
}
