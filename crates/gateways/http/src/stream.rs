//! The byte stream of a connection. It reports received bytes, and fails if the client reads no reply for too long.
//!
//! A slow client seems to read nothing while it works through its own buffers. So the bytes that it has taken extend its time limit.

use std::io::{Error, ErrorKind, IoSlice, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep_until};

use super::connections::{ActiveRequest, Connection};

/// The time limit for a client that reads none of the bytes that wait for it.
const STALL_TIME: Duration = Duration::from_secs(30);
/// The time that each byte earns, which suffices for a client that reads 8 kB per second.
const TIME_PER_BYTE: Duration = Duration::from_micros(125);
/// The most time that a client can earn.
const EARNED_TIME_MAX: Duration = Duration::from_secs(900);

/// A stream and its connection.
pub(super) struct TrackedStream<S> {
    stream: S,
    connection: Arc<Connection>,
    stall: Option<Stall>,
    /// The time at which the slowest client has read all bytes so far.
    read_by: Instant,
}

/// Exists while the client reads nothing.
struct Stall {
    timer: Pin<Box<Sleep>>,
    /// The end of a response may wait in a buffer after its request, and the connection is not idle then.
    _sending: ActiveRequest,
}

/// Lets a write succeed only as the client takes bytes. By default, Linux queues megabytes, and is silent until a third of them is gone.
pub(super) fn limit_unsent_bytes(stream: &TcpStream) {
    #[cfg(target_os = "linux")]
    {
        const UNSENT_BYTES_MAX: u32 = 128 * 1024;
        if let Err(error) = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX) {
            tracing::debug!(%error, "TCP_NOTSENT_LOWAT cannot be set: a stalled client is noticed late");
        }
    }
    #[cfg(not(target_os = "linux"))]
    let _ = stream;
}

impl<S> TrackedStream<S> {
    pub(super) fn new(stream: S, connection: Arc<Connection>) -> Self {
        Self { stream, connection, stall: None, read_by: Instant::now() }
    }

    fn earn_time(&mut self, written: &Poll<Result<usize>>) {
        if let Poll::Ready(Ok(bytes)) = written {
            let now = Instant::now();
            let earned = TIME_PER_BYTE * u32::try_from(*bytes).unwrap_or(u32::MAX);
            self.read_by = (self.read_by.max(now) + earned).min(now + EARNED_TIME_MAX);
        }
    }

    fn limited<T>(&mut self, context: &mut Context<'_>, written: Poll<Result<T>>) -> Poll<Result<T>> {
        if written.is_ready() {
            self.stall = None;
            return written;
        }
        let stall = self.stall.get_or_insert_with(|| Stall {
            timer: Box::pin(sleep_until(self.read_by.max(Instant::now() + STALL_TIME))),
            _sending: self.connection.begin_sending(),
        });
        stall
            .timer
            .as_mut()
            .poll(context)
            .map(|()| Err(Error::new(ErrorKind::TimedOut, "the client reads nothing")))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.connection.set_drained(read.is_pending());
        let bytes = buffer.filled().get(before..).unwrap_or_default();
        if !bytes.is_empty() {
            self.connection.received(bytes);
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.earn_time(&written);
        self.limited(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.earn_time(&written);
        self.limited(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.limited(context, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        let shut = Pin::new(&mut self.stream).poll_shutdown(context);
        self.limited(context, shut)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::super::connections::Connections;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn client_that_reads_nothing_times_out() {
        let open = Connections::new(1).register();
        let (ours, mut theirs) = tokio::io::duplex(8);
        let mut stream = TrackedStream::new(ours, Arc::clone(&open.connection));
        let writing =
            tokio::spawn(async move { stream.write_all(&[0; 25]).await.map_err(|error| error.kind()) });
        let mut bytes = [0; 8];
        for _ in 0..2 {
            tokio::time::sleep(STALL_TIME - Duration::from_secs(1)).await;
            theirs.read_exact(&mut bytes).await.expect("slow, but not too slow");
        }
        let began = Instant::now();
        assert_eq!(writing.await.expect("no panic"), Err(ErrorKind::TimedOut));
        assert_eq!(began.elapsed(), STALL_TIME);
    }

    #[tokio::test(start_paused = true)]
    async fn buffered_bytes_extend_the_time_limit() {
        for (buffered, limit) in [(4_000_000, Duration::from_secs(500)), (9_000_000, EARNED_TIME_MAX)] {
            let open = Connections::new(1).register();
            let (ours, _theirs) = tokio::io::duplex(buffered);
            let mut stream = TrackedStream::new(ours, Arc::clone(&open.connection));
            let response = vec![0; buffered + 1];
            let began = Instant::now();
            tokio::select! {
                written = stream.write_all(&response) => assert!(written.is_err()),
                _ = open.connection.must_close() => panic!("a connection with unsent bytes is not idle"),
            }
            assert_eq!(began.elapsed(), limit);
        }
    }
}
