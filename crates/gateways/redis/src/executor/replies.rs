//! The replies to the first commands of a batch. They share one buffer, which has the bytes for the client's socket.

use bytes::Bytes;
use slipring_formats::resp::Sink;
use slipring_model::{Error, ErrorKind};
use smallvec::SmallVec;

use super::message::{Details, Lookups};
use crate::reply::error_text;
use crate::write::Counts;

/// The room that a reply begins with. Most need no more.
const USUAL_REPLY_BYTES: usize = 32;
/// The most bytes of a buffer that waits for later replies.
const BYTES_KEPT: usize = 1024;

#[derive(Default)]
pub(crate) struct Replies {
    /// The executor appends the next reply here, and then calls [`Replies::end_reply`].
    pub(super) buffer: Vec<u8>,
    replies: SmallVec<Reply, 1>,
    detail_bytes: usize,
}

struct Reply {
    end: usize,
    lookups: Lookups,
    details: Option<Box<Details>>,
}

/// One reply in its buffer.
pub(crate) struct ReplyView<'r> {
    pub(crate) bytes: &'r [u8],
    pub(crate) lookups: Lookups,
    pub(crate) details: Option<&'r Details>,
}

/// One reply that has left its batch.
#[derive(Default)]
pub(crate) struct Response {
    pub(crate) reply: Bytes,
    pub(crate) lookups: Lookups,
    pub(crate) details: Details,
}

impl Replies {
    /// Makes room for the usual replies to some commands.
    #[inline]
    pub(super) fn reserve(&mut self, count: usize) {
        self.buffer.reserve(USUAL_REPLY_BYTES * (count + 1));
        self.replies.reserve(count);
    }

    /// Removes all replies, and keeps the memory of a few short ones.
    #[inline]
    pub(crate) fn clear(&mut self) {
        if self.buffer.capacity() > BYTES_KEPT {
            *self = Self::default();
        }
        self.buffer.clear();
        self.replies.clear();
        self.detail_bytes = 0;
    }

    /// Notes how long the last command has run.
    pub(super) fn note_time(&mut self, ran_us: u64) {
        if let Some(last) = self.replies.last_mut() {
            last.details.get_or_insert_default().ran_us = ran_us;
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.replies.len()
    }

    /// The bytes of the replies, and of their messages and traces.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.buffer.len() + self.detail_bytes
    }

    #[inline]
    pub(super) fn end_reply(&mut self, lookups: Lookups, details: Option<Box<Details>>) {
        self.detail_bytes += details.as_deref().map_or(0, Details::bytes);
        self.replies.push(Reply { end: self.buffer.len(), lookups, details });
    }

    pub(super) fn push_error(&mut self, error: &Error) {
        Sink { out: &mut self.buffer, is_resp3: false }.error(error_text(error).as_bytes());
        self.end_reply(Lookups::default(), None);
    }

    /// Keeps only the first replies. It also drops one that has not ended.
    pub(super) fn truncate(&mut self, count: usize) {
        self.buffer.truncate(self.start_of(count));
        for reply in self.replies.drain(count..) {
            self.detail_bytes -= reply.details.as_deref().map_or(0, Details::bytes);
        }
    }

    #[inline]
    pub(crate) fn get(&self, index: usize) -> Option<ReplyView<'_>> {
        let Reply { end, lookups, details } = self.replies.get(index)?;
        let bytes = self.buffer.get(self.start_of(index)..*end)?;
        Some(ReplyView { bytes, lookups: *lookups, details: details.as_deref() })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = ReplyView<'_>> + Clone {
        (0..self.len()).filter_map(|index| self.get(index))
    }

    pub(super) fn details_mut(&mut self) -> impl Iterator<Item = &mut Option<Box<Details>>> {
        self.replies.iter_mut().map(|reply| &mut reply.details)
    }

    /// Counts the details again, after changes through [`Replies::details_mut`].
    pub(super) fn recount(&mut self) {
        self.detail_bytes = self.iter().filter_map(|reply| reply.details).map(Details::bytes).sum();
    }

    /// Takes a reply. The last one takes the buffer along, because only it can be very large.
    pub(crate) fn take(&mut self, index: usize) -> Option<Response> {
        let start = self.start_of(index);
        let is_last = index + 1 == self.len();
        let Reply { end, lookups, details } = self.replies.get_mut(index)?;
        let reply = if is_last {
            Bytes::from(std::mem::take(&mut self.buffer)).slice(start..)
        } else {
            Bytes::copy_from_slice(self.buffer.get(start..*end)?)
        };
        Some(Response {
            reply,
            lookups: *lookups,
            details: details.take().map_or_else(Details::default, |boxed| *boxed),
        })
    }

    #[inline]
    fn start_of(&self, index: usize) -> usize {
        index.checked_sub(1).and_then(|before| self.replies.get(before)).map_or(0, |reply| reply.end)
    }
}

impl Counts {
    /// Counts a reply of the executor in the statistics.
    #[inline]
    pub(crate) fn add_reply(&mut self, reply: &[u8], lookups: Lookups) {
        self.hits += lookups.hits;
        self.misses += lookups.misses;
        self.note_expiry(lookups.expires_at);
        if let Some(text) = reply.strip_prefix(b"-") {
            self.add_error(text.trim_ascii_end());
        }
    }
}

impl Response {
    /// The response to a batch of one request.
    pub(crate) fn only(replies: Result<Replies, Error>) -> Result<Self, Error> {
        replies?.take(0).ok_or_else(Self::missing)
    }

    /// Whether the command has found nothing, and waits.
    pub(crate) fn is_blocked(&self) -> bool {
        self.details.blocked.is_some()
    }

    /// The error for a batch with a wrong number of replies.
    pub(crate) fn missing() -> Error {
        Error::new(ErrorKind::OutcomeUnknown, "a peer ran the command, but sent an invalid response")
    }
}
