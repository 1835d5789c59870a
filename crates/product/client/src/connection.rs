//! A connection to a Redis port: sends commands and receives their replies.

mod reply;

use std::io::{self, BufRead, BufReader, Read, Write};
use std::mem::MaybeUninit;
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

pub use reply::Reply;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use slipring_formats::resp::Digits;
use socket2::{SockRef, Socket, TcpKeepalive};

use crate::local::{LocalNode, Question};
use crate::{credentials, tls};

/// In place of an address: the user's node on this machine.
pub const LOCAL: &str = "this machine";

/// The time limit for opening a connection to one address.
const OPEN_TIME: Duration = Duration::from_secs(5);

/// The time without data after which the system checks whether the node's machine still answers.
const SILENCE: Duration = Duration::from_secs(15);

/// A connection.
pub struct Connection {
    stream: BufReader<Stream>,
}

/// The bytes of a connection, with or without TLS.
enum Stream {
    Plain(TcpStream),
    Local(UnixStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

/// Closes a connection from another thread.
pub struct Closer(Socket);

impl Connection {
    /// Connects to an address, which is `host:port`. `limit` is the time limit for each reply.
    ///
    /// # Errors
    /// The error of the last address, if the host has several.
    pub fn open(address: &str, limit: Duration) -> io::Result<Self> {
        Self::open_with(address, limit, tls::of_clients())
    }

    /// As [`Self::open`], with other settings for TLS than those of the command line.
    pub fn open_with(address: &str, limit: Duration, tls: Option<Arc<ClientConfig>>) -> io::Result<Self> {
        if address == LOCAL {
            return Self::open_local(limit);
        }
        let mut failure = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
        let name = address;
        for address in address.to_socket_addrs()? {
            match TcpStream::connect_timeout(&address, OPEN_TIME.min(limit)) {
                Ok(stream) => {
                    stream.set_nodelay(true)?;
                    stream.set_write_timeout(Some(limit))?;
                    // A subscription waits without a time limit.
                    let probes = TcpKeepalive::new().with_time(SILENCE).with_interval(SILENCE / 3);
                    SockRef::from(&stream).set_tcp_keepalive(&probes.with_retries(3))?;
                    let stream = match tls.map(|config| tls::connection(name, config)).transpose()? {
                        Some(session) => Stream::Tls(Box::new(StreamOwned::new(session, stream))),
                        None => Stream::Plain(stream),
                    };
                    let connection = Self { stream: BufReader::new(stream) };
                    connection.set_limit(Some(limit))?;
                    return Ok(connection);
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    fn open_local(limit: Duration) -> io::Result<Self> {
        let has_login = credentials::has_login();
        let node = LocalNode::find(has_login).ok_or_else(|| io::Error::other("no node of this user runs"))?;
        let (stream, token) = node.connect(Question::Redis)?;
        stream.set_write_timeout(Some(limit))?;
        let mut connection = Self { stream: BufReader::new(Stream::Local(stream)) };
        connection.set_limit(Some(limit))?;
        if let Some(token) = token.filter(|_| !has_login) {
            connection.send(&[["AUTH", "default", &token]])?;
            // If the login is refused, the next reply asks for one.
            connection.receive()?;
        }
        Ok(connection)
    }

    /// Sets the time limit for each reply.
    pub fn set_limit(&self, limit: Option<Duration>) -> io::Result<()> {
        self.stream.get_ref().socket().set_read_timeout(limit)
    }

    /// Sends commands. Each one is a list of arguments, and the first is its name.
    pub fn send<A: AsRef<[u8]>, C: AsRef<[A]>>(&mut self, commands: &[C]) -> io::Result<()> {
        let mut bytes = Vec::new();
        for command in commands {
            put_length(&mut bytes, b'*', command.as_ref().len());
            for argument in command.as_ref() {
                put_length(&mut bytes, b'$', argument.as_ref().len());
                bytes.extend_from_slice(argument.as_ref());
                bytes.extend_from_slice(b"\r\n");
            }
        }
        self.stream.get_mut().write_all(&bytes)
    }

    /// Waits for the next reply. After an error, the connection must not be used again.
    pub fn receive(&mut self) -> io::Result<Reply> {
        Reply::read(&mut self.stream).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => {
                io::Error::new(io::ErrorKind::TimedOut, "no reply within the time limit")
            }
            _ => error,
        })
    }

    /// The received bytes, for a protocol other than replies.
    pub fn input(&mut self) -> &mut impl BufRead {
        &mut self.stream
    }

    /// Whether the node has closed the connection.
    pub fn is_closed(&self) -> bool {
        let stream = self.stream.get_ref().socket();
        let peeked = stream.set_nonblocking(true).and_then(|()| stream.peek(&mut [MaybeUninit::uninit()]));
        let is_open = match peeked {
            Ok(received) => received > 0,
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        };
        stream.set_nonblocking(false).is_err() || !is_open
    }

    /// A handle with which another thread can close this connection.
    pub fn closer(&self) -> io::Result<Closer> {
        self.stream.get_ref().socket().try_clone().map(Closer)
    }
}

/// Appends the first line of an array or a string.
fn put_length(bytes: &mut Vec<u8>, kind: u8, length: usize) {
    bytes.push(kind);
    bytes.extend_from_slice(&Digits::unsigned(length as u64));
    bytes.extend_from_slice(b"\r\n");
}

impl Stream {
    fn socket(&self) -> SockRef<'_> {
        match self {
            Self::Plain(stream) => stream.into(),
            Self::Local(stream) => stream.into(),
            Self::Tls(stream) => (&stream.sock).into(),
        }
    }
}

impl Read for Stream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.read(into),
            Self::Local(stream) => stream.read(into),
            Self::Tls(stream) => stream.read(into),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.write(bytes),
            Self::Local(stream) => stream.write(bytes),
            Self::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.flush(),
            Self::Local(stream) => stream.flush(),
            Self::Tls(stream) => stream.flush(),
        }
    }
}

impl Closer {
    /// Closes the connection. A thread that waits for a reply gets an error.
    pub fn close(&self) {
        // Fails if the node has closed the connection already.
        let _ = self.0.shutdown(Shutdown::Both);
    }
}
