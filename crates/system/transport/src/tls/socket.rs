//! Frames on a socket. Each begins with its kind, one byte, and its length, four bytes in big-endian order.
//! A long frame may arrive in pieces, with whole frames between them.

use std::io::ErrorKind;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use slipring_model::limits;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::failed::Failed;

/// The size of kind and length.
const HEAD_BYTES: usize = 5;
/// The frame belongs to the connection.
const FRAME: u8 = 0;
/// The frame has the reason of a refusal, and is the last one.
const REFUSAL: u8 = 1;
/// The frame has the reason why no connection is possible now, and is the last one.
const FAILURE: u8 = 2;
/// A piece of a frame, and more follow.
const PIECE: u8 = 3;
/// The piece that completes a frame.
const LAST_PIECE: u8 = 4;
/// The room for one read from the socket.
const READ_BYTES: usize = 32 * 1024;
/// After a frame of this size, the buffer gives its memory back.
const LARGE_BYTES: usize = 1024 * 1024;

/// The receiving half of a connection.
pub(super) struct Incoming {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    buffer: BytesMut,
    /// The pieces of an incomplete frame.
    pieces: Vec<u8>,
    bytes_max: usize,
}

impl Incoming {
    /// Accepts short frames only, as handshakes have.
    pub(super) fn new(reader: impl AsyncRead + Send + Unpin + 'static) -> Self {
        let bytes_max = limits::UNPROVEN_BYTES_MAX as usize;
        Self { reader: Box::new(reader), buffer: BytesMut::new(), pieces: Vec::new(), bytes_max }
    }

    /// Accepts frames of up to `bytes_max` bytes from now on.
    pub(super) fn allow(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// The next frame, if it has arrived.
    pub(super) fn take(&mut self) -> Result<Option<Bytes>, Failed> {
        while let Some((head, rest)) = self.buffer.split_first_chunk::<HEAD_BYTES>() {
            let [kind, length @ ..] = *head;
            let length = u32::from_be_bytes(length) as usize;
            let received = if kind >= PIECE { self.pieces.len() } else { 0 };
            if kind > LAST_PIECE || length.saturating_add(received) > self.bytes_max {
                return Err(Failed::Unreachable(
                    "it sent a frame that is too long, or of an unknown kind".to_owned(),
                ));
            }
            if rest.len() < length {
                break;
            }
            self.buffer.advance(HEAD_BYTES);
            let frame = self.buffer.split_to(length).freeze();
            if length >= LARGE_BYTES && self.buffer.is_empty() {
                self.buffer = BytesMut::new();
            }
            let reason = || String::from_utf8_lossy(&frame).into_owned();
            match kind {
                FRAME => return Ok(Some(frame)),
                REFUSAL => return Err(Failed::Refused(reason())),
                FAILURE => return Err(Failed::Unreachable(reason())),
                _ => self.pieces.extend_from_slice(&frame),
            }
            // Each doubling would copy all pieces while the connection is silent. Unused pages take no memory.
            if kind == PIECE && self.pieces.len() > limits::GATHERED_BYTES_MAX {
                // A longer frame is rare, and must not reserve more than the machine has.
                let usual_max = self.bytes_max.min(limits::FRAME_BYTES_MAX);
                self.pieces.reserve_exact(usual_max.saturating_sub(self.pieces.len()));
            }
            if kind == LAST_PIECE {
                return Ok(Some(std::mem::take(&mut self.pieces).into()));
            }
        }
        Ok(None)
    }

    /// Waits for more bytes.
    pub(super) async fn receive(&mut self) -> Result<(), Failed> {
        self.buffer.reserve(READ_BYTES);
        match self.reader.read_buf(&mut self.buffer).await {
            Ok(0) => Err(closed()),
            Ok(_) => Ok(()),
            // TLS reports the end of a connection in this way.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(closed()),
            Err(error) => Err(Failed::Unreachable(error.to_string())),
        }
    }

    /// Waits for the next frame.
    pub(super) async fn next(&mut self) -> Result<Bytes, Failed> {
        loop {
            if let Some(frame) = self.take()? {
                return Ok(frame);
            }
            self.receive().await?;
        }
    }
}

/// The sending half of a connection.
pub(super) struct Outgoing {
    writer: Box<dyn AsyncWrite + Send + Unpin>,
    patience: Option<Duration>,
}

impl Outgoing {
    /// Fails once the other side takes no byte for longer than `patience`.
    pub(super) fn new(writer: impl AsyncWrite + Send + Unpin + 'static, patience: Duration) -> Self {
        Self { writer: Box::new(writer), patience: Some(patience) }
    }

    /// Leaves it to the caller to notice that the other side is gone.
    pub(super) fn remove_timeout(&mut self) {
        self.patience = None;
    }

    pub(super) async fn send(&mut self, frame: Bytes) -> Result<(), Failed> {
        self.send_as(FRAME, frame).await
    }

    /// Sends the first bytes of the rest of a frame, and removes them from it.
    pub(super) async fn send_piece(&mut self, rest: &mut Bytes, bytes_max: usize) -> Result<(), Failed> {
        let piece = rest.split_to(rest.len().min(bytes_max));
        self.send_as(if rest.is_empty() { LAST_PIECE } else { PIECE }, piece).await
    }

    /// Tells the other side why this one closes the connection.
    pub(super) async fn refuse(&mut self, failed: &Failed) {
        let kind = if matches!(failed, Failed::Refused(_)) { REFUSAL } else { FAILURE };
        // The other side may have disconnected.
        let _ = self.send_as(kind, failed.reason().into()).await;
    }

    async fn send_as(&mut self, kind: u8, frame: Bytes) -> Result<(), Failed> {
        let mut head = [kind; HEAD_BYTES];
        let length = (frame.len() as u32).to_be_bytes();
        head.iter_mut().skip(1).zip(length).for_each(|(to, from)| *to = from);
        self.write(Buf::chain(&head[..], frame)).await
    }

    async fn write(&mut self, mut bytes: impl Buf) -> Result<(), Failed> {
        while bytes.has_remaining() {
            if within(self.patience, self.writer.write_buf(&mut bytes)).await? == 0 {
                return Err(closed());
            }
        }
        // TLS may still hold the end of the last record.
        within(self.patience, self.writer.flush()).await
    }
}

async fn within<R>(
    patience: Option<Duration>,
    write: impl Future<Output = std::io::Result<R>>,
) -> Result<R, Failed> {
    let written = match patience {
        Some(patience) => timeout(patience, write).await.map_err(|_| silent())?,
        None => write.await,
    };
    written.map_err(|_| closed())
}

fn silent() -> Failed {
    Failed::Unreachable("it takes no more bytes".to_owned())
}

fn closed() -> Failed {
    Failed::Unreachable("it closed the connection".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends these bytes one by one, and returns the frames that arrive and the end.
    async fn received(bytes: &[u8]) -> (Vec<Bytes>, Failed) {
        let (mut near, far) = tokio::io::duplex(1);
        let bytes = bytes.to_vec();
        tokio::spawn(async move { near.write_all(&bytes).await });
        let (mut incoming, mut frames) = (Incoming::new(far), Vec::new());
        loop {
            match incoming.next().await {
                Ok(frame) => frames.push(frame),
                Err(failed) => return (frames, failed),
            }
        }
    }

    #[tokio::test]
    async fn frames_arrive_whole_and_a_refusal_is_the_last() {
        let (writer, mut reader) = tokio::io::duplex(1024);
        let mut outgoing = Outgoing::new(writer, Duration::from_secs(1));
        for frame in [&b"one"[..], b"", b"three"] {
            assert!(outgoing.send(Bytes::from_static(frame)).await.is_ok());
        }
        outgoing.refuse(&Failed::Refused("no".to_owned())).await;
        assert!(outgoing.send(Bytes::from_static(b"never read")).await.is_ok());
        drop(outgoing);
        let mut sent = Vec::new();
        reader.read_to_end(&mut sent).await.expect("a pipe");
        let (frames, end) = received(&sent).await;
        assert_eq!(frames, [&b"one"[..], b"", b"three"]);
        assert!(matches!(end, Failed::Refused(reason) if reason == "no"));
    }

    #[tokio::test]
    async fn frames_overtake_pieces_and_pieces_share_one_limit() {
        let (writer, reader) = tokio::io::duplex(1024 * 1024);
        let mut outgoing = Outgoing::new(writer, Duration::from_secs(1));
        for mut rest in [Bytes::from_static(b"8 bytes."), Bytes::from_static(b"9 bytes..")] {
            assert!(outgoing.send_piece(&mut rest, 5).await.is_ok());
            assert!(outgoing.send(Bytes::from_static(b"urgent")).await.is_ok());
            assert!(outgoing.send_piece(&mut rest, 5).await.is_ok());
        }
        let mut incoming = Incoming::new(reader);
        incoming.allow(8);
        for expected in ["urgent", "8 bytes.", "urgent"] {
            assert_eq!(incoming.next().await.ok(), Some(Bytes::from(expected)));
        }
        assert!(incoming.next().await.is_err_and(|failed| failed.reason().contains("too long")));
    }

    #[tokio::test]
    async fn long_frames_and_unknown_kinds_are_refused_at_once() {
        let longest = limits::UNPROVEN_BYTES_MAX as u32;
        let of = |kind: u8, length: u32| [&[kind][..], &length.to_be_bytes(), &[7; 3]].concat();
        for (sent, is_refused) in [
            (of(9, 3), true),
            (of(FRAME, longest + 1), true),
            (of(FRAME, longest), false),
            (b"\0\0".to_vec(), false),
        ] {
            let (frames, end) = received(&sent).await;
            let Failed::Unreachable(reason) = end else { panic!("a refusal") };
            assert!(frames.is_empty());
            assert_eq!(reason.contains("too long"), is_refused, "{reason}");
        }
    }

    #[tokio::test]
    async fn slow_readers_get_all_and_silent_ones_are_given_up() {
        let (writer, mut reader) = tokio::io::duplex(10);
        let mut outgoing = Outgoing::new(writer, Duration::from_millis(500));
        let reading = async {
            for _ in 0..10 {
                tokio::time::sleep(Duration::from_millis(100)).await;
                reader.read_exact(&mut [0; 10]).await.expect("a pipe");
            }
        };
        let (sent, ()) = tokio::join!(outgoing.send(Bytes::from_static(&[0; 95])), reading);
        assert!(sent.is_ok());
        assert!(outgoing.send(Bytes::from_static(&[0; 95])).await.is_err());
    }
}
