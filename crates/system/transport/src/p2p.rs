//! Streams over libp2p: TCP, Noise and Yamux, each agreed by multistream-select.
//!
//! Each stream has a connection of its own. So a bulk link delays no vote, and the node's limits on unauthenticated streams also
//! limit connections and their handshakes.
//!
//! Invariant: the libp2p key grants nothing. TLS within the stream authenticates the node.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use libp2p::core::muxing::StreamMuxerExt;
use libp2p::core::upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade};
use libp2p::identity::Keypair;
use libp2p::{noise, yamux};
use multistream_select::{Negotiated, Version, dialer_select_proto, listener_select_proto};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt, TokioAsyncReadCompatExt};

use crate::streams::{ByteStream, PeerStream, StreamTransport};
use crate::tcp::Tcp;

const NOISE: &str = "/noise";
const YAMUX: &str = "/yamux/1.0.0";
const PEER: &str = "/slipring/peer/1.0.0";
/// The time for the delivery of a dropped stream's last bytes.
const LINGER: Duration = Duration::from_secs(5);
/// The most connections of this process that outlive their streams. No other limit counts their files.
const LINGERING_MAX: usize = 32;

static LINGERING: Semaphore = Semaphore::const_new(LINGERING_MAX);

type Socket = Compat<Box<dyn ByteStream>>;
type Muxer = yamux::Muxer<Negotiated<noise::Output<Negotiated<Socket>>>>;
type Opened = Compat<Negotiated<yamux::Stream>>;
type HandshakeError = Box<dyn std::error::Error + Send + Sync>;

/// Carries the traffic between nodes in libp2p streams of the protocol `/slipring/peer/1.0.0`.
pub struct Libp2pTransport {
    tcp: Tcp,
    noise: noise::Config,
}

impl Libp2pTransport {
    /// Accepts libp2p connections on `listener`, with a new peer id.
    ///
    /// # Errors
    /// The key for Noise cannot be signed.
    pub fn new(listener: TcpListener) -> io::Result<Self> {
        let noise = noise::Config::new(&Keypair::generate_ed25519()).map_err(io::Error::other)?;
        Ok(Self { tcp: Tcp::new(listener), noise })
    }
}

impl StreamTransport for Libp2pTransport {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<PeerStream>> {
        let connecting = self.tcp.connect(address);
        let noise = self.noise.clone();
        Box::pin(async { Ok(upgrade(connecting.await?, noise, Role::Dialler)) })
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<PeerStream>> {
        Box::pin(async { Ok(upgrade(self.tcp.accept().await?, self.noise.clone(), Role::Listener)) })
    }
}

#[derive(Clone, Copy)]
enum Role {
    Dialler,
    Listener,
}

fn upgrade(stream: PeerStream, noise: noise::Config, role: Role) -> PeerStream {
    let (alive, dropped) = oneshot::channel();
    let socket = stream.bytes.compat();
    let state = match role {
        Role::Dialler => State::Opening(Box::pin(dial(socket, noise, dropped))),
        Role::Listener => State::Opening(Box::pin(listen(socket, noise, dropped))),
    };
    PeerStream::new(Substream { state, _alive: alive }, stream.host)
}

async fn dial(
    socket: Socket,
    noise: noise::Config,
    dropped: oneshot::Receiver<()>,
) -> Result<Opened, HandshakeError> {
    // Lazy negotiation saves three round trips of the node's time limit for a connection.
    let (_, socket) = dialer_select_proto(socket, [NOISE], Version::V1Lazy).await?;
    let (_, secured) = noise.upgrade_outbound(socket, NOISE).await?;
    let (_, secured) = dialer_select_proto(secured, [YAMUX], Version::V1Lazy).await?;
    let mut muxer = single_stream().upgrade_outbound(secured, YAMUX).await?;
    let stream = poll_fn(|context| muxer.poll_outbound_unpin(context)).await?;
    slipring_tasks::spawn(drive(muxer, Role::Dialler, dropped));
    let (_, stream) = dialer_select_proto(stream, [PEER], Version::V1Lazy).await?;
    Ok(stream.compat())
}

async fn listen(
    socket: Socket,
    noise: noise::Config,
    dropped: oneshot::Receiver<()>,
) -> Result<Opened, HandshakeError> {
    let (_, socket) = listener_select_proto(socket, [NOISE]).await?;
    let (_, secured) = noise.upgrade_inbound(socket, NOISE).await?;
    let (_, secured) = listener_select_proto(secured, [YAMUX]).await?;
    let mut muxer = single_stream().upgrade_inbound(secured, YAMUX).await?;
    let stream = poll_fn(|context| muxer.poll_inbound_unpin(context)).await?;
    slipring_tasks::spawn(drive(muxer, Role::Listener, dropped));
    let (_, stream) = listener_select_proto(stream, [PEER]).await?;
    Ok(stream.compat())
}

fn single_stream() -> yamux::Config {
    let mut config = yamux::Config::default();
    config.set_max_num_streams(1);
    config
}

/// Moves the bytes of a connection until it ends, or its stream is dropped.
async fn drive(mut muxer: Muxer, role: Role, dropped: oneshot::Receiver<()>) {
    tokio::select! {
        () = ended(&mut muxer) => return,
        _ = dropped => {}
    }
    let Ok(_permit) = LINGERING.try_acquire() else { return };
    // The listener's last bytes are an answer. If it closed first, a late window update would reset the connection, and discard them.
    let _ = match role {
        Role::Dialler => timeout(LINGER, muxer.close()).await.map(drop),
        Role::Listener => timeout(LINGER, ended(&mut muxer)).await,
    };
}

/// Yamux works while it is polled for a further stream. Any result ends the connection, because it may have only one.
async fn ended(muxer: &mut Muxer) {
    drop(poll_fn(|context| muxer.poll_inbound_unpin(context)).await);
}

/// A stream that runs its handshake at its first use, and so under the time limits of the node.
struct Substream {
    state: State,
    /// Dropped after the stream, which ends [`drive`].
    _alive: oneshot::Sender<()>,
}

enum State {
    Opening(BoxFuture<'static, Result<Opened, HandshakeError>>),
    Open(Box<Opened>),
    Failed(String),
}

impl Substream {
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Opened>>> {
        if let State::Opening(handshake) = &mut self.state {
            self.state = match ready!(handshake.as_mut().poll(context)) {
                Ok(stream) => State::Open(Box::new(stream)),
                Err(error) => State::Failed(format!("the libp2p handshake failed: {error}")),
            };
        }
        Poll::Ready(match &mut self.state {
            State::Open(stream) => Ok(Pin::new(&mut **stream)),
            State::Failed(reason) => Err(io::Error::other(reason.clone())),
            State::Opening(_) => unreachable!("the handshake has ended"),
        })
    }
}

impl AsyncRead for Substream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Substream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_open(context))?.poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_open(context))?.poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use libp2p::core::transport::{DialOpts, PortUse};
    use libp2p::core::{Endpoint, Transport};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Several windows of Yamux.
    const ANSWER_BYTES: usize = 4 << 20;

    async fn start() -> (Libp2pTransport, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        (Libp2pTransport::new(listener).unwrap(), port)
    }

    /// Answers one byte with many copies of it, and drops the stream at once.
    async fn answer(transport: &Libp2pTransport) {
        let mut stream = transport.accept().await.unwrap().bytes;
        let byte = stream.read_u8().await.unwrap();
        stream.write_all(&vec![byte; ANSWER_BYTES]).await.unwrap();
        stream.flush().await.unwrap();
    }

    async fn check_answer(mut stream: impl ByteStream) {
        stream.write_u8(7).await.unwrap();
        stream.flush().await.unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.unwrap();
        assert!(answer == vec![7; ANSWER_BYTES], "{} bytes arrived", answer.len());
    }

    #[tokio::test]
    async fn dropped_stream_delivers_its_bytes_beside_a_silent_peer() {
        let (transport, port) = start().await;
        let _silent = transport.connect(format!("127.0.0.1:{port}")).await.unwrap();
        let _waiting = transport.accept().await.unwrap();
        let stream = transport.connect(format!("127.0.0.1:{port}")).await.unwrap();
        tokio::join!(answer(&transport), check_answer(stream.bytes));
    }

    #[tokio::test]
    async fn standard_libp2p_stack_opens_a_stream() {
        let (transport, port) = start().await;
        let mut standard = libp2p::tcp::tokio::Transport::default()
            .upgrade(Version::V1)
            .authenticate(noise::Config::new(&Keypair::generate_ed25519()).unwrap())
            .multiplex(yamux::Config::default());
        let address = format!("/ip4/127.0.0.1/tcp/{port}").parse().unwrap();
        let dialling =
            standard.dial(address, DialOpts { role: Endpoint::Dialer, port_use: PortUse::New }).unwrap();
        let asking = async {
            let (_, mut muxer) = dialling.await.unwrap();
            let stream = poll_fn(|context| muxer.poll_outbound_unpin(context)).await.unwrap();
            tokio::spawn(poll_fn(move |context| muxer.poll_unpin(context)));
            let (_, stream) = dialer_select_proto(stream, [PEER], Version::V1).await.unwrap();
            check_answer(stream.compat()).await;
        };
        tokio::join!(answer(&transport), asking);
    }
}
