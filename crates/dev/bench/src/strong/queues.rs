//! The load on a queue. Each worker sends a batch, receives as many messages, and acknowledges them.
//!
//! A worker waits for the answers of each step. It sends before it receives, so the queue always has enough messages.

use std::io::BufReader;
use std::net::TcpStream;
use std::panic::resume_unwind;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::grpc::{Calls, Service};
use crate::load::{Done, Endpoint, PATIENCE};
use crate::nats::{self, QUEUE};
use crate::protobuf::{add_bytes, add_number, bytes_of};
use crate::protocol::{Protocol, VALUE_BYTES, random_value};

/// The messages of one batch, for each load.
pub(super) const BATCHES: [usize; 3] = [1, 16, 100];
/// The time for which a receiver of Slipring waits for a message.
const WAIT_MS: u64 = 1000;

/// One connection to a queue. Each method returns when the server has confirmed all of its work.
trait Queue: Send {
    fn send(&mut self, count: usize) -> Result<()>;

    /// Returns the receipts of exactly so many messages.
    fn receive(&mut self, count: usize) -> Result<Vec<String>>;

    fn acknowledge(&mut self, receipts: &[String]) -> Result<()>;
}

/// The clients of one system. Each has a thread while a load runs.
pub(super) struct Workers(Vec<Box<dyn Queue>>);

impl Workers {
    /// Opens connections to all ports, in turns.
    pub(super) fn open(endpoint: &Endpoint, count: usize) -> Result<Self> {
        let open = |port: &u16| -> Result<Box<dyn Queue>> {
            match endpoint.protocol {
                Protocol::Nats => Ok(Box::new(nats::Connection::open(*port, PATIENCE)?)),
                Protocol::Grpc(service) => Ok(Box::new(Slipring::open(service, *port)?)),
                _ => bail!("this protocol has no queues"),
            }
        };
        Ok(Self(endpoint.ports.iter().cycle().take(count).map(open).collect::<Result<_>>()?))
    }

    /// Moves batches for this time. The queue is empty afterwards.
    pub(super) fn run(&mut self, batch: usize, time: Duration) -> Result<Done> {
        let began = Instant::now();
        let each: Result<Vec<_>> = std::thread::scope(|scope| {
            let threads: Vec<_> = self
                .0
                .iter_mut()
                .map(|queue| scope.spawn(move || work(&mut **queue, batch, began + time)))
                .collect();
            threads
                .into_iter()
                .map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
                .collect()
        });
        let (seconds, mut latencies) = (began.elapsed().as_secs_f64(), each?.concat());
        latencies.sort_unstable();
        Ok(Done { operations: latencies.len() * batch, refused: 0, seconds, latencies })
    }
}

/// Returns the time of each batch.
fn work(queue: &mut dyn Queue, batch: usize, end: Instant) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let began = Instant::now();
        queue.send(batch)?;
        let receipts = queue.receive(batch)?;
        queue.acknowledge(&receipts)?;
        latencies.push(began.elapsed());
    }
    Ok(latencies)
}

/// JetStream has no request for several messages, so a batch is a pipeline.
impl Queue for nats::Connection {
    fn send(&mut self, count: usize) -> Result<()> {
        (0..count).for_each(|_| self.publish(QUEUE, &random_value()));
        (0..count).try_for_each(|_| self.answer().map(drop))
    }

    fn receive(&mut self, count: usize) -> Result<Vec<String>> {
        self.publish(&format!("$JS.API.CONSUMER.MSG.NEXT.{QUEUE}.{QUEUE}"), count.to_string().as_bytes());
        let receipt = |_| {
            let message = self.next()?;
            ensure!(message.payload.len() == VALUE_BYTES, "a message has another size");
            Ok(message.reply)
        };
        (0..count).map(receipt).collect()
    }

    fn acknowledge(&mut self, receipts: &[String]) -> Result<()> {
        receipts.iter().for_each(|receipt| self.publish(receipt, b"+ACK"));
        receipts.iter().try_for_each(|_| self.answer().map(drop))
    }
}

/// The service in proto/slipring/v1/queues.proto, which has the numbers of the fields.
struct Slipring {
    stream: BufReader<TcpStream>,
    calls: Calls,
    /// The bucket and the queue, with which each request begins.
    address: Vec<u8>,
}

impl Slipring {
    fn open(service: &'static Service, port: u16) -> Result<Self> {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let mut address = Vec::new();
        add_bytes(&mut address, 1, service.bucket.context("a queue needs a bucket")?.as_bytes());
        add_bytes(&mut address, 2, QUEUE.as_bytes());
        Ok(Self { calls: Calls::begin(service, &mut stream)?, stream: BufReader::new(stream), address })
    }
}

impl Queue for Slipring {
    fn send(&mut self, count: usize) -> Result<()> {
        let mut request = self.address.clone();
        for _ in 0..count {
            let mut message = Vec::new();
            add_bytes(&mut message, 1, &random_value());
            add_bytes(&mut request, 3, &message);
        }
        let response = self.calls.call(&mut self.stream, "/slipring.v1.Queues/Send", &request)?;
        ensure!(bytes_of(&response, 1)?.len() == count, "a message has no id");
        Ok(())
    }

    fn receive(&mut self, count: usize) -> Result<Vec<String>> {
        let (mut receipts, began) = (Vec::new(), Instant::now());
        while receipts.len() < count {
            ensure!(began.elapsed() < PATIENCE, "a message has not arrived within {PATIENCE:?}");
            let mut request = self.address.clone();
            add_number(&mut request, 3, (count - receipts.len()) as u64);
            add_number(&mut request, 5, WAIT_MS);
            let response = self.calls.call(&mut self.stream, "/slipring.v1.Queues/Receive", &request)?;
            for message in bytes_of(&response, 1)? {
                ensure!(bytes_of(message, 3)?.concat().len() == VALUE_BYTES, "a message has another size");
                receipts.push(String::from_utf8(bytes_of(message, 2)?.concat())?);
            }
        }
        Ok(receipts)
    }

    fn acknowledge(&mut self, receipts: &[String]) -> Result<()> {
        let mut request = self.address.clone();
        receipts.iter().for_each(|receipt| add_bytes(&mut request, 3, receipt.as_bytes()));
        self.calls.call(&mut self.stream, "/slipring.v1.Queues/Acknowledge", &request).map(drop)
    }
}
