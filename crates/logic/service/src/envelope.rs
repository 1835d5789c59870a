//! The value of a key whose service has alarms: its state, its alarm and its outbox. One write commits all three.
//!
//! The bytes are a mark, the time of the next work (8 bytes, big-endian), the agenda and the numbers of the `pieces` in
//! postcard, and the state unless pieces have it. To the rest of the node they are ordinary values, so replicas, splits and backups need no knowledge of them.
//!
//! Source: the transactional outbox, and the alarms of Durable Objects.

mod agenda;
mod pieces;
pub mod waking;

use std::borrow::Cow;

use bytes::Bytes;
use slipring_model::{Error, ErrorKind, limits};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::{Cells, Context, IntoBytes};
use agenda::{Agenda, Alarm};
pub use agenda::{Enqueued, Publication};
use pieces::Piece;

/// Begins an envelope. The version of its format follows.
const MARK: [u8; 4] = *b"\xffenv";
const FORMAT: u8 = 1;
/// Leaves room in a value for a full outbox.
const STATE_BYTES_MAX: usize = limits::VALUE_BYTES_MAX / 2;

/// The state of a key, with its alarm and its outbox, for a service with [`HAS_ALARMS`](crate::Service::HAS_ALARMS).
///
/// [`open`](Self::open) it in `execute`, change it, and [`store`](Self::store) it. It takes the place of [`Cells::value`] and
/// [`Cells::put`]. A value that was written without an envelope is read as the state.
#[derive(Clone, Debug)]
pub struct Envelope<'c> {
    key: Bytes,
    state: Option<Cow<'c, [u8]>>,
    /// The pieces of the stored state. `None` if the service keeps each state whole.
    pieces: Option<Vec<Piece<'c>>>,
    agenda: Agenda,
    expires_at: Option<u64>,
    context: Context,
    revision: u64,
    is_changed: bool,
    is_deleted: bool,
    /// Whether the outbox had effects of earlier requests.
    had_effects: bool,
    has_new_effects: bool,
}

impl<'c> Envelope<'c> {
    /// The largest message for a queue or a channel, in bytes.
    pub const MESSAGE_BYTES_MAX: usize = 128 * 1024;

    /// Reads the envelope of the request's key. It is empty if the key has no value.
    ///
    /// # Errors
    /// `Internal`: the service lacks `HAS_ALARMS`, or this release cannot read the envelope.
    pub fn open(context: &Context, cells: &Cells<'c>) -> Result<Self, Error> {
        let key = cells.key().ok_or_else(|| {
            let message =
                "nothing was changed, because the service opened an envelope; set `Service::HAS_ALARMS`";
            Error::new(ErrorKind::Internal, message)
        })?;
        let value = cells.value();
        let expires_at = value.as_ref().and_then(|value| value.expires_at);
        let bytes = value.map(|value| value.bytes).unwrap_or_default();
        let unreadable = || {
            let message = "this node cannot read the envelope of the key; nothing was changed: upgrade the node, or restore the \
                           key from a backup";
            Error::new(ErrorKind::Internal, message)
        };
        let (agenda, numbers, state_start) = split(&bytes).ok_or_else(unreadable)?;
        let pieces = pieces::load(cells, &numbers).ok_or_else(unreadable)?;
        let state = match bytes {
            _ if !pieces.is_empty() => {
                Cow::Owned(Vec::from_iter(pieces.iter().map(|piece| &*piece.bytes)).concat())
            }
            Cow::Borrowed(bytes) => Cow::Borrowed(bytes.get(state_start..).unwrap_or_default()),
            Cow::Owned(mut bytes) => Cow::Owned(bytes.split_off(state_start)),
        };
        Ok(Self {
            key,
            state: Some(state).filter(|state| !state.is_empty()),
            pieces: cells.has_state_in_pieces().then_some(pieces),
            had_effects: agenda.has_effects(),
            agenda,
            expires_at,
            context: *context,
            revision: cells.next_revision(),
            is_changed: false,
            is_deleted: false,
            has_new_effects: false,
        })
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// The state. `None` if it is empty.
    #[must_use]
    pub fn state(&self) -> Option<&[u8]> {
        self.state.as_deref()
    }

    /// Replaces the state. It may have 32 MiB.
    pub fn set_state(&mut self, state: Vec<u8>) {
        self.state = (!state.is_empty()).then_some(Cow::Owned(state));
        self.is_changed = true;
    }

    /// Deletes the state, the alarm and the cells of the key. The outbox is still delivered.
    pub fn delete(&mut self) {
        self.state = None;
        self.agenda.alarm = None;
        self.expires_at = None;
        self.pieces.iter_mut().for_each(Vec::clear);
        self.is_deleted = true;
        self.is_changed = true;
    }

    /// The time of the alarm, in Unix milliseconds.
    #[must_use]
    pub fn alarm_ms(&self) -> Option<u64> {
        self.agenda.alarm.map(|alarm| alarm.at_ms)
    }

    /// Sets the alarm to a Unix millisecond, in place of an earlier alarm. A time in the past is due at once.
    pub fn wake_at(&mut self, at_ms: u64) {
        if self.alarm_ms() != Some(at_ms) {
            self.agenda.alarm = Some(Alarm { at_ms, due_ms: at_ms, delays: 0 });
            self.is_changed = true;
        }
    }

    /// Removes the alarm.
    pub fn cancel_alarm(&mut self) {
        self.is_changed |= self.agenda.alarm.take().is_some();
    }

    /// Adds a message for a queue of the bucket `queues`. It arrives after the commit, once, and after the key's earlier messages
    /// for that queue.
    pub fn enqueue(&mut self, queue: impl IntoBytes, body: impl IntoBytes) {
        // The revision rises with each write of the key, also after a restore. Requests of one transaction may share it, but no
        // message leaves the outbox between them. The hash tells keys and buckets apart.
        let place = self.agenda.messages.len();
        let origin = xxh3_128_with_seed(&self.key, self.context.random ^ self.context.now_ms);
        let id = format!("{:016x}-{place:04x}-{origin:032x}", self.revision);
        self.agenda.messages.push(Enqueued { id, queue: queue.into_bytes(), body: body.into_bytes() });
        // The new message may be for another queue than those that wait.
        self.agenda.delivery_ms = 0;
        self.has_new_effects = true;
        self.is_changed = true;
    }

    /// Adds a message for the subscribers of a channel. It is published after the commit, at most once.
    pub fn publish(&mut self, channel: impl IntoBytes, message: impl IntoBytes) {
        let publication = Publication { channel: channel.into_bytes(), message: message.into_bytes() };
        self.agenda.publications.push(publication);
        self.has_new_effects = true;
        self.is_changed = true;
    }

    /// Whether [`Self::store`] has anything to write.
    #[must_use]
    pub fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Writes the changes. The key keeps its TTL, which also ends its alarm and its outbox.
    ///
    /// # Errors
    /// The envelope has changed no cell then. Pass the error to [`Cells::reject`].
    /// - `Invalid`: the state, a message or a name is too large, or the request has more messages than an outbox holds.
    /// - `Overloaded`: earlier messages fill the outbox.
    pub fn store(self, cells: &mut Cells<'_>) -> Result<(), Error> {
        self.check()?;
        self.write(cells);
        Ok(())
    }

    fn check(&self) -> Result<(), Error> {
        if self.state().is_some_and(|state| state.len() > STATE_BYTES_MAX) {
            let message = format!(
                "the state has more than {STATE_BYTES_MAX} bytes; nothing was changed: use several keys"
            );
            return Err(Error::new(ErrorKind::Invalid, message));
        }
        if self.has_new_effects { self.agenda.check_outbox(self.had_effects) } else { Ok(()) }
    }

    fn write(self, cells: &mut Cells<'_>) {
        if !self.is_changed {
            return;
        }
        if self.is_deleted {
            cells.remove();
        }
        let due_ms = self.agenda.due_ms();
        let state = self.state.as_deref().unwrap_or_default();
        let numbers =
            self.pieces.as_ref().map_or_else(Vec::new, |stored| pieces::store(cells, stored, state));
        if due_ms.is_some() || !state.is_empty() {
            let state = if numbers.is_empty() { state } else { &[] };
            let mut value = Vec::with_capacity(state.len() + 64);
            value.extend(MARK);
            value.push(FORMAT);
            value.extend(due_ms.unwrap_or(u64::MAX).to_be_bytes());
            postcard::to_extend(&(&self.agenda, numbers), &mut value).expect("an agenda is plain data");
            value.extend_from_slice(state);
            cells.put(value, self.expires_at);
        } else if !self.is_deleted {
            cells.remove_value(self.expires_at);
        }
    }
}

/// The agenda in a value, the numbers of its pieces, and the place of the state. `None` if the envelope is damaged or has a later format.
fn split(value: &[u8]) -> Option<(Agenda, Vec<u32>, usize)> {
    let Some(marked) = value.strip_prefix(&MARK) else { return Some((Agenda::default(), Vec::new(), 0)) };
    let (_due, rest) = marked.strip_prefix(&[FORMAT])?.split_first_chunk::<8>()?;
    let ((agenda, numbers), state) = postcard::take_from_bytes(rest).ok()?;
    Some((agenda, numbers, value.len() - state.len()))
}

/// The Unix millisecond at which the envelope in a value next needs its leader. 0 means at once.
#[must_use]
pub fn due_ms(value: &[u8]) -> Option<u64> {
    let due = value.strip_prefix(&MARK)?.strip_prefix(&[FORMAT])?.first_chunk()?;
    Some(u64::from_be_bytes(*due)).filter(|due_ms| *due_ms < u64::MAX)
}
