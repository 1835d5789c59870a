//! The load on a queue. Each worker sends a batch, receives as many messages, and acknowledges them.
//!
//! A worker waits for the answers of each step. It sends before it receives, so the queue always has enough messages.

use std::io::BufReader;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::figures::Figures;
use crate::grpc::{Calls, Service};
use crate::load::{Done, PATIENCE};
use crate::measure::{cost, join};
use crate::nats::{self, QUEUE};
use crate::protobuf::{add_bytes, add_number, bytes_of};
use crate::protocol::{Protocol, random_value};
use crate::setup::Size;
use crate::system::Server;
use crate::template::VALUE_BYTES;

const WORKERS: usize = 64;
/// The time for which a receiver of Slipring waits for a message.
const WAIT_MS: u64 = 1000;

/// One connection to a queue. Each method returns when the server has confirmed all of its work.
trait Queue: Send {
    fn send(&mut self, count: usize) -> Result<()>;

    /// Returns the receipts of exactly so many messages.
    fn receive(&mut self, count: usize) -> Result<Vec<String>>;

    fn acknowledge(&mut self, receipts: &[String]) -> Result<()>;
}

/// Each worker has a connection and a thread. A latency covers all three steps of a batch.
pub(crate) fn measure(server: &Server, batch: usize, size: Size) -> Result<Figures> {
    let mut workers: Vec<Box<dyn Queue>> = Vec::new();
    for address in server.endpoint.addresses.iter().cycle().take(WORKERS) {
        workers.push(match server.endpoint.protocol {
            Protocol::Nats => Box::new(nats::Connection::open(address.port(), PATIENCE)?),
            Protocol::Grpc(service) => Box::new(Slipring::open(service, address.port())?),
            _ => bail!("this protocol has no queues"),
        });
    }
    cost(server, || {
        let began = Instant::now();
        let end = began + size.time;
        let each: Result<Vec<_>> = std::thread::scope(|scope| {
            let threads: Vec<_> =
                workers.iter_mut().map(|queue| scope.spawn(move || work(&mut **queue, batch, end))).collect();
            threads.into_iter().map(join).collect()
        });
        let seconds = began.elapsed().as_secs_f64();
        let mut latencies = each?.concat();
        latencies.sort_unstable();
        Ok(Done { operations: latencies.len() * batch, seconds, latencies, ..Done::default() })
    })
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
