//! The input buffer of one connection. While replies wait, the node reads ahead up to a share of the clients' memory.
//!
//! Without reading ahead, a client that sends a whole pipeline before it reads and the node would wait for each other.
//!
//! Invariant: at most `bytes_max` are read ahead, and their memory is counted first.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;

use bytes::BytesMut;
use slipring_node::{Internals, STALL_TICK};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::session::{SMALL_BYTES, Session, Socket, login};

/// The free space for one read: for a quiet connection, and for one that filled the space of its last read.
pub(super) const READ_BYTES: (usize, usize) = (4 * 1024, 16 * 1024);

/// One connection may fill this fraction (one half) of the clients' memory with waiting commands.
const SHARE: usize = 2;

/// The most bytes by which the buffer grows at once while replies wait.
const GROWTH_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The most bytes of waiting commands before the client has logged in. As in Redis.
pub(super) const STRANGER_BYTES_MAX: usize = 16 * 1024;

/// After a stall, a connection reads ahead for at most this many ticks.
const DRAIN_ROUNDS_MAX: usize = 20;

/// Received bytes of commands that have not run.
pub(super) struct Input {
    pub(super) buffer: BytesMut,
    /// Whether the client has finished sending, or the node has stopped reading.
    pub(super) has_ended: bool,
    /// Whether the last read has filled the buffer, so that more bytes probably wait.
    pub(super) may_have_more: bool,
    /// Whether the buffer is a part of a large allocation. Its capacity shows only the part behind the parsed commands.
    has_grown: bool,
    bytes_max: usize,
    /// Holds `true` once the node reads no more commands.
    stopping: watch::Receiver<bool>,
}

/// Sends as many bytes as the system accepts at once. Returns `None` if it accepts none now.
pub(super) async fn send_now(
    stream: &mut (impl AsyncWrite + Unpin),
    replies: &[u8],
) -> std::io::Result<Option<usize>> {
    let sent = poll_fn(|context| {
        Poll::Ready(match Pin::new(&mut *stream).poll_write(context, replies) {
            Poll::Ready(sent) => sent.and_then(not_none).map(Some),
            Poll::Pending => Ok(None),
        })
    });
    sent.await
}

/// A stream that accepts zero bytes will never accept any.
fn not_none(sent: usize) -> std::io::Result<usize> {
    if sent == 0 { Err(std::io::ErrorKind::WriteZero.into()) } else { Ok(sent) }
}

/// A transfer over the connection.
pub(super) enum Transfer {
    /// The stream accepted this number of reply bytes.
    Sent(usize),
    /// Commands arrived, or their end.
    Received,
}

impl Input {
    /// Creates the input buffer of one connection. `client_memory` is the number of bytes that all clients of the node
    /// share. The connection reads until `stopping` holds `true`.
    pub(super) fn new(client_memory: usize, stopping: watch::Receiver<bool>) -> Self {
        Self {
            buffer: BytesMut::new(),
            has_ended: false,
            may_have_more: false,
            has_grown: false,
            bytes_max: client_memory / SHARE,
            stopping,
        }
    }

    /// Discards the buffer and stops reading.
    pub(super) fn end(&mut self) {
        self.buffer = BytesMut::new();
        self.has_ended = true;
    }

    /// Makes room for the next read. For an incomplete command, the buffer at most doubles, even if the client
    /// announced a huge length.
    pub(super) fn make_room(&mut self, missing: usize, room: usize) {
        let buffer = &mut self.buffer;
        let wanted = missing.clamp(room, room.max(buffer.len()));
        if buffer.len() + wanted <= SMALL_BYTES {
            buffer.reserve(room);
        } else if buffer.capacity() - buffer.len() < room {
            self.grow(wanted + room);
        }
    }

    fn grow(&mut self, more: usize) {
        let mut larger = BytesMut::with_capacity(self.buffer.len() + more);
        larger.extend_from_slice(&self.buffer);
        self.buffer = larger;
        self.has_grown = true;
    }

    /// Frees the memory of large commands that have run.
    pub(super) fn shrink(&mut self) {
        if self.has_grown || self.buffer.capacity() > SMALL_BYTES {
            self.buffer = BytesMut::from(&self.buffer[..]);
            self.has_grown = self.buffer.len() > SMALL_BYTES;
        }
    }

    /// Reads the bytes that have arrived, if few are in the buffer. Returns their number. Does not wait.
    pub(super) async fn top_up(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> std::io::Result<usize> {
        if self.has_ended || self.buffer.len() >= READ_BYTES.0 {
            return Ok(0);
        }
        self.buffer.reserve(READ_BYTES.1);
        let read = poll_fn(|context| Poll::Ready(pin!(stream.read_buf(&mut self.buffer)).poll(context)));
        let Poll::Ready(read) = read.await else { return Ok(0) };
        read.inspect(|bytes| self.has_ended = *bytes == 0)
    }

    /// As [`Self::top_up`], while the pending commands keep `held_bytes` of earlier reads in memory.
    pub(super) async fn read_ahead(
        &mut self,
        session: &mut Session,
        stream: &mut (impl AsyncRead + Unpin),
        held_bytes: usize,
    ) -> std::io::Result<usize> {
        self.may_have_more = false;
        if *self.stopping.borrow() || !session.try_count_input(held_bytes + 2 * READ_BYTES.1) {
            return Ok(0);
        }
        let bytes = self.top_up(stream).await?;
        self.may_have_more = bytes > 0 && self.buffer.len() == self.buffer.capacity();
        session.writer.counts.input_bytes += bytes as u64;
        Ok(bytes)
    }

    /// Waits at most `time` for the signal to close the connection. Returns whether it has come.
    pub(super) async fn stops_within(&mut self, time: std::time::Duration) -> bool {
        tokio::time::timeout(time, self.stopping.wait_for(|is_stopping| *is_stopping)).await.is_ok()
    }

    /// Whether the node may read more while replies wait. Makes room for it.
    pub(super) fn can_read_ahead(&mut self, session: &mut Session) -> bool {
        self.has_ended |= *self.stopping.borrow();
        if self.has_ended || session.is_closing {
            return false;
        }
        if self.buffer.len() >= STRANGER_BYTES_MAX && login::is_missing(session) {
            return false;
        }
        if self.buffer.capacity() > self.buffer.len() {
            return true;
        }
        let more = self.growth();
        if more == 0 || !session.count_input(self.buffer.len() + more) {
            session.count_input(self.buffer.capacity());
            return false;
        }
        self.grow(more);
        true
    }

    /// The number of additional bytes that may wait.
    fn growth(&self) -> usize {
        let more = self.buffer.len().clamp(READ_BYTES.1, GROWTH_BYTES_MAX);
        more.min(self.bytes_max.saturating_sub(self.buffer.len()))
    }

    /// Sends some of `replies`. If `reads`, it also receives commands while the client reads no replies.
    pub(super) async fn exchange(
        &mut self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        replies: &[u8],
        reads: bool,
    ) -> std::io::Result<Transfer> {
        let read = poll_fn(|context| {
            if let Poll::Ready(sent) = Pin::new(&mut *stream).poll_write(context, replies) {
                return Poll::Ready(not_none(sent?).map(Transfer::Sent));
            }
            if !reads {
                return Poll::Pending;
            }
            let came = pin!(stream.read_buf(&mut self.buffer)).poll(context);
            came.map_ok(|bytes| {
                self.has_ended = bytes == 0;
                Transfer::Received
            })
        });
        read.await
    }

    /// Waits for more bytes if `reads`. Returns `false` if the client has gone, or the node stops.
    pub(super) async fn read_or_stop(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        reads: bool,
    ) -> std::io::Result<bool> {
        if !self.has_ended {
            self.has_ended = tokio::select! {
                biased;
                read = stream.read_buf(&mut self.buffer), if reads => read? == 0,
                _ = self.stopping.wait_for(|is_stopping| *is_stopping) => true,
            };
        }
        Ok(!self.has_ended)
    }

    /// Reads the commands that have waited through a stall of the node, and tells the session whether their client is still there.
    pub(super) async fn review_stall(
        &mut self,
        session: &mut Session,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> std::io::Result<()> {
        let counts = Internals::of(&session.node).stalls().counts();
        let before = self.buffer.len();
        let socket = self.drain(session, stream).await?;
        session.writer.counts.input_bytes += (self.buffer.len() - before) as u64;
        session.staleness.review(&session.node, counts, socket);
        session.begin();
        Ok(())
    }

    async fn drain(
        &mut self,
        session: &mut Session,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> std::io::Result<Socket> {
        for _ in 0..DRAIN_ROUNDS_MAX {
            let before = self.buffer.len();
            let end = Instant::now() + STALL_TICK;
            loop {
                if !self.can_read_ahead(session) {
                    return Ok(Socket::Doubtful);
                }
                let Ok(read) = timeout_at(end, stream.read_buf(&mut self.buffer)).await else { break };
                self.has_ended = read? == 0;
            }
            // If the socket was full, more commands and the client's close may still be on their way.
            if self.buffer.len() - before < READ_BYTES.1 {
                return Ok(Socket::Drained);
            }
        }
        Ok(Socket::Doubtful)
    }

    /// Describes a full buffer, for the log.
    pub(super) fn describe_full(&self, session: &Session) -> String {
        let (bytes, most, memory) =
            (self.buffer.len(), self.bytes_max, Internals::of(&session.node).client_memory().bytes_max());
        format!("the client fills the input buffer with {bytes} of {most} bytes; clients_memory is {memory}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input_of(client_memory: usize) -> Input {
        Input::new(client_memory, watch::channel(false).1)
    }

    #[test]
    fn buffer_grows_with_received_not_announced_bytes() {
        let (mut input, mut growths) = (input_of(0), 0);
        while input.buffer.len() < 1_000_000 {
            let before = input.buffer.capacity();
            let missing = 16_000_000 - input.buffer.len();
            input.make_room(missing, READ_BYTES.1);
            growths += usize::from(input.buffer.capacity() > before);
            assert!(input.buffer.capacity() - input.buffer.len() >= READ_BYTES.1);
            assert!(
                input.buffer.capacity() <= 2 * input.buffer.len() + 2 * READ_BYTES.1,
                "{}",
                input.buffer.capacity()
            );
            input.buffer.resize(input.buffer.len() + 5_000, 0);
        }
        assert!(growths < 20, "{growths}");
    }

    #[test]
    fn buffer_takes_little_more_than_a_large_command() {
        let mut input = input_of(0);
        let whole = 1_000_000;
        while input.buffer.len() < whole {
            let missing = whole - input.buffer.len();
            input.make_room(missing, READ_BYTES.0);
            input.buffer.resize(input.buffer.capacity().min(whole), 0);
        }
        assert!(input.buffer.capacity() <= whole + 2 * READ_BYTES.0, "{}", input.buffer.capacity());
    }

    #[test]
    fn waiting_input_grows_only_to_its_limit() {
        let mut input = input_of(SHARE * 100_000);
        for (bytes, more) in
            [(0, READ_BYTES.1), (50_000, 50_000), (60_000, 40_000), (99_999, 1), (100_000, 0), (100_001, 0)]
        {
            input.buffer.resize(bytes, 0);
            assert_eq!(input.growth(), more, "{bytes}");
        }
        let mut large = input_of(SHARE * 10 * GROWTH_BYTES_MAX);
        large.buffer.resize(2 * GROWTH_BYTES_MAX, 0);
        assert_eq!(large.growth(), GROWTH_BYTES_MAX);
    }
}
