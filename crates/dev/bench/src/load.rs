//! The load generator: one thread that drives many connections.
//!
//! Each connection sends a batch of requests, waits for all answers, and sends the next one. The latency of a request
//! is that of its batch.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use crate::client::Client;
use crate::protocol::{Dialect, Operation, Protocol, key_text};

/// The connections of most measurements.
pub(crate) const CONNECTIONS: usize = 50;
/// The time limit of an answer.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// The input that a connection can hold. The answers to the largest batch fit.
const INPUT_BYTES: usize = 64 * 1024;
/// A load that repeats failed requests gives up when they outnumber the successes by this many.
const EXCESS_ERRORS_MAX: usize = 10_000;
/// The hash slots of a Redis Cluster.
pub(crate) const SLOTS: usize = 16_384;

/// The ports of a system, and their protocol.
pub(crate) struct Endpoint {
    pub(crate) protocol: Protocol,
    pub(crate) addresses: Vec<SocketAddr>,
    /// For clients of a Redis Cluster: the port for each slot. Otherwise every port accepts every key.
    pub(crate) slots: Option<Vec<u16>>,
}

/// A kind of request, and how many of them to send.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) operation: Operation,
    pub(crate) pipeline: usize,
    pub(crate) length: Length,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Length {
    /// One request for each key, in order. A batch with an error is sent again.
    EachKey,
    /// Random keys for this time.
    For(Duration),
}

/// The result of a load.
#[derive(Default)]
pub(crate) struct Done {
    /// The requests that have succeeded.
    pub(crate) operations: usize,
    pub(crate) errors: usize,
    pub(crate) first_error: Option<String>,
    pub(crate) seconds: f64,
    /// The latencies of all batches, sorted.
    pub(crate) latencies: Vec<Duration>,
}

/// The clients of one system.
pub(crate) struct Clients {
    poll: Poll,
    connections: Vec<Connection>,
    /// The keys of each port.
    shares: Vec<Share>,
    keys: u32,
}

#[derive(Default)]
struct Share {
    keys: Vec<u32>,
    next: usize,
    /// The keys of batches with an error.
    again: Vec<u32>,
}

struct Connection {
    stream: TcpStream,
    dialect: Box<dyn Dialect>,
    share: usize,
    input: Vec<u8>,
    filled: usize,
    output: Vec<u8>,
    sent: usize,
    asked: Instant,
    /// The keys of the current batch, and the answers that it still lacks.
    batch: Vec<u32>,
    missing: usize,
    errors: Vec<String>,
}

impl Clients {
    /// Opens connections to all ports, in turns.
    pub(crate) fn open(endpoint: &Endpoint, count: usize, keys: u32) -> Result<Self> {
        let poll = Poll::new()?;
        let mut connections = Vec::new();
        for (share, address) in endpoint.addresses.iter().enumerate().cycle().take(count) {
            let mut connection = Connection::open(endpoint.protocol, *address, share)?;
            let interest = Interest::READABLE | Interest::WRITABLE;
            poll.registry().register(&mut connection.stream, Token(connections.len()), interest)?;
            connections.push(connection);
        }
        Ok(Self { poll, connections, shares: endpoint.shares(keys), keys })
    }

    /// As [`Self::run`], for a measurement that a single error would spoil.
    pub(crate) fn run_without_errors(&mut self, load: Load) -> Result<Done> {
        let done = self.run(load)?;
        ensure!(done.errors == 0, "a request has failed: {}", done.first_error.unwrap_or_default());
        Ok(done)
    }

    /// Sends the load, and waits for all answers. Counts error replies, and fails if a connection breaks.
    pub(crate) fn run(&mut self, load: Load) -> Result<Done> {
        for connection in &mut self.connections {
            connection.dialect.prepare(load.operation, self.keys)?;
        }
        let began = Instant::now();
        let mut done = Done::default();
        self.shares.iter_mut().for_each(|share| share.next = 0);
        let mut busy = 0;
        for connection in &mut self.connections {
            let share = self.shares.get_mut(connection.share).context("each port has keys")?;
            busy += usize::from(connection.ask(share, load, began)?);
        }
        let mut events = Events::with_capacity(self.connections.len());
        while busy > 0 {
            match self.poll.poll(&mut events, Some(PATIENCE)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            if events.is_empty() {
                bail!("no answer within {PATIENCE:?}");
            }
            for event in &events {
                let connection = self.connections.get_mut(event.token().0).context("it is registered")?;
                if connection.missing > 0 && connection.progress()? {
                    done.latencies.push(connection.asked.elapsed());
                    let errors = connection.errors.len().min(connection.batch.len());
                    done.operations += connection.batch.len() - errors;
                    done.errors += errors;
                    done.first_error = done.first_error.or(connection.errors.drain(..).next());
                    let share = self.shares.get_mut(connection.share).context("each port has keys")?;
                    if errors > 0 && matches!(load.length, Length::EachKey) {
                        ensure!(
                            done.errors <= done.operations + EXCESS_ERRORS_MAX,
                            "most requests fail: {}",
                            done.first_error.unwrap_or_default()
                        );
                        share.again.append(&mut connection.batch);
                    }
                    busy -= usize::from(!connection.ask(share, load, began)?);
                }
            }
        }
        done.seconds = began.elapsed().as_secs_f64();
        done.latencies.sort_unstable();
        Ok(done)
    }
}

impl Done {
    /// Adds the result of another piece of the same load.
    pub(crate) fn add(&mut self, other: Self) {
        self.operations += other.operations;
        self.errors += other.errors;
        self.first_error = self.first_error.take().or(other.first_error);
        self.seconds += other.seconds;
        self.latencies.extend(other.latencies);
        self.latencies.sort();
    }

    /// The latency in milliseconds that this share of the requests does not exceed.
    pub(crate) fn latency_ms(&self, share: f64) -> f64 {
        let at = ((self.latencies.len() as f64 * share) as usize).min(self.latencies.len().saturating_sub(1));
        self.latencies.get(at).map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e3)
    }
}

impl Endpoint {
    pub(crate) fn local(protocol: Protocol, ports: &[u16]) -> Self {
        let addresses = ports.iter().map(|port| (Ipv4Addr::LOCALHOST, *port).into()).collect();
        Self { protocol, addresses, slots: None }
    }

    pub(crate) fn first(&self) -> Result<SocketAddr> {
        self.addresses.first().copied().context("this system has no port for the load")
    }

    /// Connects to the first port, and selects the measured data.
    pub(crate) fn client(&self) -> Result<Client> {
        let Protocol::Redis { database, .. } = self.protocol else {
            bail!("this system has no port for Redis clients");
        };
        let mut client = Client::connect_to(self.first()?)?;
        client.ask(&["SELECT", &database.to_string()])?;
        Ok(client)
    }

    /// Divides the keys between the ports.
    fn shares(&self, keys: u32) -> Vec<Share> {
        let mut shares: Vec<Share> = self.addresses.iter().map(|_| Share::default()).collect();
        for key in 0..keys {
            let owner = self.slots.as_ref().and_then(|slots| {
                let port = slots.get(slot(&key_text(key)))?;
                self.addresses.iter().position(|address| address.port() == *port)
            });
            let owner = owner.unwrap_or(key as usize % self.addresses.len());
            if let Some(share) = shares.get_mut(owner) {
                share.keys.push(key);
            }
        }
        shares
    }
}

/// The slot of a key without a hash tag, as Redis Cluster computes it.
fn slot(key: &[u8]) -> usize {
    const HASH: crc::Crc<u16> = crc::Crc::<u16>::new(&crc::CRC_16_XMODEM);
    usize::from(HASH.checksum(key)) % SLOTS
}

impl Share {
    /// The key of the next request, or nothing at the end of the load.
    fn next(&mut self, length: Length) -> Option<u32> {
        match length {
            Length::EachKey => self.again.pop().or_else(|| {
                self.next += 1;
                self.keys.get(self.next - 1).copied()
            }),
            Length::For(_) => fastrand::choice(&self.keys).copied(),
        }
    }
}

impl Connection {
    fn open(protocol: Protocol, address: SocketAddr, share: usize) -> Result<Self> {
        let stream = std::net::TcpStream::connect(address);
        let mut stream = stream.with_context(|| format!("{address} refuses a connection"))?;
        stream.set_nodelay(true)?;
        let dialect = protocol.begin(&mut stream)?;
        stream.set_nonblocking(true)?;
        Ok(Self {
            stream: TcpStream::from_std(stream),
            dialect,
            share,
            input: vec![0; INPUT_BYTES],
            filled: 0,
            output: Vec::new(),
            sent: 0,
            asked: Instant::now(),
            batch: Vec::new(),
            missing: 0,
            errors: Vec::new(),
        })
    }

    /// Sends the next batch. Returns false if the load has ended.
    fn ask(&mut self, share: &mut Share, load: Load, began: Instant) -> Result<bool> {
        self.asked = Instant::now();
        self.batch.clear();
        if matches!(load.length, Length::For(time) if self.asked - began >= time) {
            return Ok(false);
        }
        while self.batch.len() < load.pipeline {
            let Some(key) = share.next(load.length) else { break };
            self.dialect.ask(load.operation, key, &mut self.output);
            self.batch.push(key);
        }
        if self.batch.is_empty() {
            return Ok(false);
        }
        self.missing = self.batch.len() + self.dialect.end_batch(load.operation, &mut self.output);
        self.send()?;
        Ok(true)
    }

    /// Sends and receives as much as possible. Returns whether all answers of the batch have arrived.
    fn progress(&mut self) -> Result<bool> {
        loop {
            self.send()?;
            let room = self.input.get_mut(self.filled..).unwrap_or_default();
            if room.is_empty() {
                bail!("an answer has more than {INPUT_BYTES} bytes");
            }
            let room_bytes = room.len();
            let read = match self.stream.read(room) {
                Ok(0) => bail!("the server closed a connection"),
                Ok(read) => read,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(self.missing == 0),
                Err(error) => return Err(error.into()),
            };
            self.filled += read;
            self.take_answers()?;
            // After a short read, the next bytes cause an event.
            if read < room_bytes {
                self.send()?;
                return Ok(self.missing == 0);
            }
        }
    }

    fn take_answers(&mut self) -> Result<()> {
        let mut taken = 0;
        let input = self.input.get(..self.filled).unwrap_or_default();
        while let Some(message) =
            self.dialect.read(input.get(taken..).unwrap_or_default(), &mut self.output)?
        {
            taken += message.bytes;
            if let Some(error) = message.error {
                self.errors.push(error);
            }
            self.missing = self.missing.saturating_sub(usize::from(message.is_answer));
        }
        self.input.copy_within(taken..self.filled, 0);
        self.filled -= taken;
        Ok(())
    }

    /// Sends the rest of the output. If the system takes only a part, an event tells when it takes more.
    fn send(&mut self) -> Result<()> {
        while let Some(rest) = self.output.get(self.sent..).filter(|rest| !rest.is_empty()) {
            match self.stream.write(rest) {
                Ok(sent) => self.sent += sent,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
        self.output.clear();
        self.sent = 0;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Writes eight keys in pairs to a server that refuses its third request. Also returns the keys that the server has taken.
    fn fill(run: fn(&mut Clients, Load) -> Result<Done>) -> (Result<Done>, BTreeSet<Vec<u8>>) {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let ports = vec![listener.local_addr().expect("an address").port()];
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a client");
            let (mut request, mut taken) = ([0; 144], BTreeSet::new());
            for number in 1.. {
                if stream.read_exact(&mut request).is_err() {
                    break;
                }
                taken.extend((number != 3).then(|| request[18..34].to_vec()));
                let answer = if number == 3 { "-OVERLOADED try again\r\n" } else { "+OK\r\n" };
                stream.write_all(answer.as_bytes()).expect("the client waits");
            }
            taken
        });
        let endpoint = Endpoint::local(Protocol::RESP, &ports);
        let load = Load { operation: Operation::Set, pipeline: 2, length: Length::EachKey };
        let done = run(&mut Clients::open(&endpoint, 1, 8).expect("a connection"), load);
        (done, server.join().expect("no panic"))
    }

    #[test]
    fn an_error_is_counted_and_its_batch_is_sent_again() {
        let (done, taken) = fill(Clients::run);
        let done = done.unwrap();
        assert_eq!(done.operations, 9);
        assert_eq!(done.errors, 1);
        assert_eq!(done.first_error.as_deref(), Some("OVERLOADED try again"));
        assert_eq!(taken, (0..8).map(|key| key_text(key).to_vec()).collect());
        assert!(fill(Clients::run_without_errors).0.is_err());
    }

    #[test]
    fn each_key_belongs_to_the_port_of_its_slot() {
        assert_eq!(slot(b"foo"), 12_182);
        let slots = (0..SLOTS).map(|slot| if slot < 8_000 { 1 } else { 2 }).collect();
        let cluster = Endpoint { slots: Some(slots), ..Endpoint::local(Protocol::RESP, &[1, 2]) };
        let shares = cluster.shares(1000);
        let is_low = |key: &u32| slot(&key_text(*key)) < 8_000;
        assert!(shares[0].keys.iter().all(is_low) && !shares[1].keys.iter().any(is_low));
        assert_eq!(shares[0].keys.len() + shares[1].keys.len(), 1000);
    }
}
