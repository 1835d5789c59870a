//! Refuses unknown commands. For commands of Redis that Slipring does not have, the error names the alternative.

use slipring_formats::resp::Command;

use super::row::{Row, row};
use super::{argument, missing, shown};
use crate::session::Handler;
use crate::session::Session;
use crate::spec::flags::{NEVER_QUEUED, WHILE_SUBSCRIBED};

pub(super) const COMMAND_NAME: &str = "unknown";
pub(super) const SUBCOMMAND_NAME: &str = "unknown subcommand";

/// The row that refuses an unknown command.
pub(super) const COMMAND: Row = row(
    COMMAND_NAME,
    "[argument...]",
    NEVER_QUEUED | WHILE_SUBSCRIBED,
    Handler::Now(refuse),
    ("1.0.0", "Refuses a command."),
);
/// The row that refuses an unknown subcommand.
pub(super) const SUBCOMMAND: Row = row(
    SUBCOMMAND_NAME,
    "[argument...]",
    NEVER_QUEUED | WHILE_SUBSCRIBED,
    Handler::Now(refuse_subcommand),
    ("1.0.0", "Refuses a subcommand."),
);

/// The most bytes of arguments that the error shows.
const SHOWN_BYTES_MAX: usize = 128;

fn refuse(session: &mut Session, command: &Command) {
    session.transaction.abort();
    let name = argument(command, 0);
    if let Some(why) = missing::why(&name) {
        let name = String::from_utf8_lossy(&name).to_ascii_uppercase();
        return session.writer.error(format!("ERR {name} is not supported: {why}"));
    }
    let mut arguments = Vec::new();
    for argument in command.iter().skip(1) {
        let Some(room) = SHOWN_BYTES_MAX.checked_sub(arguments.len()).filter(|room| *room > 0) else { break };
        let text = shown(argument);
        arguments.extend([b"'", text.get(..room).unwrap_or(text), b"' "].concat());
    }
    let parts = [b"ERR unknown command '", shown(&name), b"', with args beginning with: ", &arguments];
    session.writer.error(parts.concat());
}

fn refuse_subcommand(session: &mut Session, command: &Command) {
    session.transaction.abort();
    let (family, sub) = (argument(command, 0).to_ascii_uppercase(), argument(command, 1));
    let parts = [b"ERR unknown subcommand '", shown(&sub), b"'. Try ", shown(&family), b" HELP."];
    session.writer.error(parts.concat());
}

#[cfg(test)]
mod tests {
    use super::super::catalogue;
    use super::*;

    #[test]
    fn refused_command_has_no_row() {
        let built_in = catalogue(&[]).expect("the table is valid");
        let mut names = missing::MISSING.iter().flat_map(|missing| missing.names.split(' '));
        assert!(names.all(|name| !name.is_empty() && built_in.named(name.as_bytes()).is_none()));
    }
}
