//! The work that a key has left for its leader: an alarm, and an outbox.
//!
//! It is stored in postcard, so a change of a field needs a new format of the envelope. Backoffs are stored too, so that they outlast
//! a failover.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slipring_model::{Error, ErrorKind, limits};

use super::Envelope;

/// The most messages and publications that wait in one key, and their most bytes. Each write of the key copies them.
const EFFECTS_MAX: usize = 1024;
const OUTBOX_BYTES_MAX: usize = 1024 * 1024;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Agenda {
    pub(super) alarm: Option<Alarm>,
    pub(super) messages: Vec<Enqueued>,
    /// The time of the next attempt to deliver the messages.
    pub(super) delivery_ms: u64,
    /// The attempts in a row that have left messages behind.
    pub(super) failed_deliveries: u32,
    pub(super) publications: Vec<Publication>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Alarm {
    /// The time that the service has chosen.
    pub(super) at_ms: u64,
    /// The same time, or the end of a backoff.
    pub(super) due_ms: u64,
    /// The backoffs in a row.
    pub(super) delays: u32,
}

/// A message that waits for its queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Enqueued {
    /// The id by which the queue recognizes a repetition.
    pub id: String,
    /// The name of the queue.
    pub queue: Bytes,
    /// The body.
    pub body: Bytes,
}

/// A message that waits to be published.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Publication {
    /// The name of the channel.
    pub channel: Bytes,
    /// The message.
    pub message: Bytes,
}

impl Agenda {
    pub(super) fn has_effects(&self) -> bool {
        !self.messages.is_empty() || !self.publications.is_empty()
    }

    /// The time of the next work.
    pub(super) fn due_ms(&self) -> Option<u64> {
        let alarm = self.alarm.map(|alarm| alarm.due_ms);
        let delivery = (!self.messages.is_empty()).then_some(self.delivery_ms);
        let publication = (!self.publications.is_empty()).then_some(0);
        [alarm, delivery, publication].into_iter().flatten().min()
    }

    /// Rejects an effect that could never be delivered, because it would block those behind it.
    pub(super) fn check_outbox(&self, had_effects: bool) -> Result<(), Error> {
        let messages = self.messages.iter().map(|message| (&message.queue, &message.body));
        let publications = self.publications.iter().map(|one| (&one.channel, &one.message));
        let mut bytes = 0;
        for (name, body) in messages.chain(publications) {
            if !(1..=limits::KEY_BYTES_MAX).contains(&name.len()) {
                return Err(invalid(format!(
                    "the name of a queue or a channel must have 1 to {} bytes; nothing was changed",
                    limits::KEY_BYTES_MAX
                )));
            }
            if body.len() > Envelope::MESSAGE_BYTES_MAX {
                return Err(invalid(format!(
                    "a message has more than {} bytes; nothing was changed: keep the data in the state, and send the key",
                    Envelope::MESSAGE_BYTES_MAX
                )));
            }
            bytes += name.len() + body.len();
        }
        if self.messages.len() + self.publications.len() <= EFFECTS_MAX && bytes <= OUTBOX_BYTES_MAX {
            return Ok(());
        }
        let problem = format!(
            "the outbox of a key holds at most {EFFECTS_MAX} messages with {OUTBOX_BYTES_MAX} bytes; nothing was changed"
        );
        if !had_effects {
            return Err(invalid(format!("{problem}: send fewer in one request")));
        }
        let message = format!("{problem}: try again, and check whether one of its queues is full");
        Err(Error::new(ErrorKind::Overloaded, message))
    }
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::Invalid, message)
}
