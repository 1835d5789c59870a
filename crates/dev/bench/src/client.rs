//! A Redis client that waits for its answers, to prepare servers and to measure applications.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use crate::template::Template;

/// The time limit of a reply. Saving or counting ten million keys fits.
const PATIENCE: Duration = Duration::from_secs(300);

/// A connection to a server under measurement.
pub(crate) struct Client {
    stream: BufReader<TcpStream>,
    /// The last reply without its type: a status, a number, or the bytes of a value.
    text: Vec<u8>,
}

/// Adds a command to a batch.
pub(crate) fn add(batch: &mut Vec<u8>, arguments: &[&str]) {
    batch.extend(format!("*{}\r\n", arguments.len()).bytes());
    for argument in arguments {
        batch.extend(format!("${}\r\n{argument}\r\n", argument.len()).bytes());
    }
}

impl Client {
    pub(crate) fn connect(port: u16) -> Result<Self> {
        Self::connect_to((Ipv4Addr::LOCALHOST, port).into())
    }

    pub(crate) fn connect_to(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(Self { stream: BufReader::with_capacity(64 * 1024, stream), text: Vec::new() })
    }

    /// The address of the server.
    pub(crate) fn address(&self) -> Result<SocketAddr> {
        Ok(self.stream.get_ref().peer_addr()?)
    }

    /// The last reply, or its last element.
    pub(crate) fn last_text(&self) -> &[u8] {
        &self.text
    }

    /// Runs one command. Returns whether its reply has a value.
    pub(crate) fn ask(&mut self, arguments: &[&str]) -> Result<bool> {
        let mut batch = Vec::new();
        add(&mut batch, arguments);
        self.send(&batch)?;
        self.reply()
    }

    /// Runs one command. Returns its reply.
    pub(crate) fn text(&mut self, arguments: &[&str]) -> Result<String> {
        self.ask(arguments)?;
        Ok(String::from_utf8_lossy(&self.text).into_owned())
    }

    /// Runs commands in one pipeline, and drops their replies. Spaces separate the arguments of a line.
    pub(crate) fn run_lines(&mut self, lines: impl IntoIterator<Item = String>) -> Result<()> {
        let mut batch = Vec::new();
        let count = lines.into_iter().map(|line| add(&mut batch, &Vec::from_iter(line.split(' ')))).count();
        self.send(&batch)?;
        (0..count).try_for_each(|_| self.reply().map(drop))
    }

    /// Runs the commands for each of the keys, all in one pipeline, and drops their replies.
    pub(crate) fn run_for(
        &mut self,
        commands: &[Template],
        keys: impl IntoIterator<Item = u32>,
    ) -> Result<()> {
        let mut batch = Vec::new();
        let mut count = 0;
        for key in keys {
            for command in commands {
                command.write(key, &mut batch);
                count += 1;
            }
        }
        self.send(&batch)?;
        (0..count).try_for_each(|_| self.reply().map(drop))
    }

    /// Runs `SCAN` from the first key to the last, and drops the names.
    pub(crate) fn scan_all(&mut self) -> Result<()> {
        let mut cursor = "0".to_owned();
        loop {
            let mut batch = Vec::new();
            add(&mut batch, &["SCAN", &cursor, "COUNT", "1000"]);
            self.send(&batch)?;
            let mut header = String::new();
            self.stream.read_line(&mut header)?;
            ensure!(header == "*2\r\n", "an unexpected reply: {header:?}");
            self.reply()?;
            cursor = String::from_utf8_lossy(&self.text).into_owned();
            self.reply()?;
            if cursor == "0" {
                return Ok(());
            }
        }
    }

    /// The number after `prefix` in a line of `INFO`. It is 0 if no line has that prefix.
    pub(crate) fn counter(&mut self, section: &str, prefix: &str) -> Result<usize> {
        let text = self.text(&["INFO", section])?;
        let number = text.lines().find_map(|line| line.strip_prefix(prefix)?.split(',').next());
        Ok(number.map_or(Ok(0), str::parse)?)
    }

    pub(crate) fn send(&mut self, batch: &[u8]) -> Result<()> {
        Ok(self.stream.get_mut().write_all(batch)?)
    }

    /// Reads one reply or pushed message. Returns whether it has a value.
    pub(crate) fn reply(&mut self) -> Result<bool> {
        self.text.clear();
        self.stream.read_until(b'\n', &mut self.text)?;
        let kind = self.text.first().copied();
        let line = String::from_utf8_lossy(self.text.get(1..).unwrap_or_default()).trim().to_owned();
        let length = line.parse::<i64>().unwrap_or(-1);
        match kind {
            Some(b'$') => {
                let Ok(length) = u64::try_from(length) else { return Ok(false) };
                self.text.clear();
                self.stream.by_ref().take(length + 2).read_to_end(&mut self.text)?;
                self.text.truncate(length as usize);
            }
            Some(b'*') => {
                for _ in 0..length {
                    self.reply()?;
                }
            }
            Some(b'+' | b':') => self.text = line.into_bytes(),
            _ => bail!("an unexpected reply: {line:?}"),
        }
        Ok(true)
    }
}
