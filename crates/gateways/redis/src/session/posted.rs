//! Consecutive equal commands of a series that wait for other nodes. They share one place in the queue of replies.

use bytes::Bytes;
use slipring_model::limits;
use slipring_node::Ticket;
use slipring_resp::{Command, UsualCommand};
use tokio::time::Instant;

use super::{Session, meter};
use crate::spec::Spec;
use crate::spec::flags::WRITE;

/// Commands with answers that come to the mailbox.
pub(super) struct Posted {
    spec: &'static Spec,
    /// For the answers that are not written yet.
    pub(super) ticket: Ticket,
    /// The bytes of the series, and the start of the first command in them. The slow log needs them.
    commands: (Bytes, usize),
    /// The number of replies that are written.
    written: usize,
    began: Instant,
}

impl Posted {
    pub(super) fn new(spec: &'static Spec, ticket: Ticket, commands: (Bytes, usize), began: Instant) -> Self {
        Self { spec, ticket, commands, written: 0, began }
    }

    /// Writes the replies that have come, but not many more bytes than one reply has. Returns their number.
    pub(super) fn write(&mut self, session: &mut Session) -> usize {
        let before = self.written;
        while let Some(result) = session.waiting.turn.mailbox().try_take(&mut self.ticket) {
            let errors = session.writer.counts.error_count;
            session.write(result, self.spec.has(WRITE));
            if session.writer.counts.error_count > errors {
                session.server.stats.fail(self.spec.id);
            }
            self.written += 1;
            if session.writer.out.len() >= limits::REPLY_BYTES_MAX {
                break;
            }
        }
        let (count, took) = (self.written - before, self.began.elapsed());
        if self.spec.has(WRITE) && !session.server.tracking.is_empty() {
            self.commands(before)
                .take(count)
                .for_each(|command| session.track_write(self.spec, &command, false));
        }
        meter::note_many(session, self.spec, (count, self.commands(before)), (took, took));
        count
    }

    /// The commands, without the first `skipped` ones.
    fn commands(&self, skipped: usize) -> impl Iterator<Item = Command> {
        let (bytes, mut end) = (&self.commands.0, self.commands.1);
        let commands =
            std::iter::from_fn(move || UsualCommand::at(bytes, end).inspect(|command| end = command.end()));
        commands.skip(skipped).map(|command| command.command(bytes))
    }
}
