//! A client of NATS that waits for its answers: the few lines of the text protocol that JetStream needs.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

/// The name of the measured stream, of its subject, and of its consumer.
pub(crate) const QUEUE: &str = "bench";

/// One connection, with an inbox for all its answers.
pub(crate) struct Connection {
    stream: BufReader<TcpStream>,
    inbox: String,
    output: Vec<u8>,
}

/// A message in the inbox.
pub(crate) struct Delivery {
    /// The subject for its acknowledgement. Empty in answers.
    pub(crate) reply: String,
    pub(crate) payload: Vec<u8>,
}

impl Connection {
    /// Connects to a server. Each later read fails after `patience`.
    pub(crate) fn open(port: u16, patience: Duration) -> Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(patience))?;
        let inbox = format!("_INBOX.{:x}", fastrand::u64(..));
        let options = r#"{"verbose":false,"headers":true,"no_responders":true}"#;
        let output = format!("CONNECT {options}\r\nSUB {inbox} 1\r\n").into_bytes();
        Ok(Self { stream: BufReader::with_capacity(64 * 1024, stream), inbox, output })
    }

    /// Adds a message that asks for an answer. The next [`Self::next`] sends it.
    pub(crate) fn publish(&mut self, subject: &str, payload: &[u8]) {
        self.output
            .extend_from_slice(format!("PUB {subject} {} {}\r\n", self.inbox, payload.len()).as_bytes());
        self.output.extend_from_slice(payload);
        self.output.extend_from_slice(b"\r\n");
    }

    /// Waits for the next message.
    pub(crate) fn next(&mut self) -> Result<Delivery> {
        loop {
            self.stream.get_mut().write_all(&std::mem::take(&mut self.output))?;
            let mut line = String::new();
            self.stream.read_line(&mut line).context("NATS does not answer")?;
            let (reply, bytes) = match *line.split_whitespace().collect::<Vec<_>>() {
                ["MSG", _, _, bytes] => ("", bytes),
                ["MSG", _, _, reply, bytes] => (reply, bytes),
                // No client sends headers, so this is a status, such as the lack of a leader.
                ["HMSG", .., bytes] => {
                    bail!("NATS refuses: {}", String::from_utf8_lossy(&self.payload(bytes)?).trim())
                }
                ["PING"] => {
                    self.output.extend_from_slice(b"PONG\r\n");
                    continue;
                }
                ["INFO", ..] => continue,
                _ => bail!("an unexpected line: {line:?}"),
            };
            return Ok(Delivery { reply: reply.to_owned(), payload: self.payload(bytes)? });
        }
    }

    /// Waits for an answer of JetStream, and fails if that is an error.
    pub(crate) fn answer(&mut self) -> Result<String> {
        let text = String::from_utf8(self.next()?.payload)?;
        ensure!(!text.contains("\"error\""), "JetStream refuses: {text}");
        Ok(text)
    }

    fn payload(&mut self, bytes: &str) -> Result<Vec<u8>> {
        let bytes: usize = bytes.parse()?;
        let mut payload = vec![0; bytes + 2];
        self.stream.read_exact(&mut payload)?;
        payload.truncate(bytes);
        Ok(payload)
    }
}
