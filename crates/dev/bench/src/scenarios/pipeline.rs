//! Batches of Redis commands that may run twice. A long run must not end because a busy node refuses one of them.

use std::net::SocketAddr;
use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::client::{Client, add};
use crate::measure::join;
use crate::nodes::Node;

/// The length of each value.
const VALUE_BYTES: usize = 16;
/// The connections that write or delete all keys, and the commands in one of their batches.
const CONNECTIONS: usize = 12;
const BATCH_COMMANDS: u32 = 200;
/// The most attempts for one batch, and the pause between two.
const ATTEMPTS_MAX: usize = 300;
const PAUSE: Duration = Duration::from_millis(200);

/// A connection to one bucket of a node.
pub(crate) struct Pipeline {
    address: SocketAddr,
    bucket: u64,
    client: Option<Client>,
    /// The number of times that a batch was sent again.
    pub(crate) repeats: usize,
}

impl Pipeline {
    /// Connects with the first batch. `bucket` is the argument of `SELECT`.
    pub(crate) fn new(node: &Node, bucket: u64) -> Self {
        Self::to(node.redis, bucket)
    }

    /// As [`Self::new`], for any server that speaks RESP.
    pub(crate) fn to(address: SocketAddr, bucket: u64) -> Self {
        Self { address, bucket, client: None, repeats: 0 }
    }

    /// Runs commands until all succeed in one attempt. Returns whether each reply has a value.
    ///
    /// Spaces separate the arguments of a line.
    pub(crate) fn run(&mut self, lines: impl IntoIterator<Item = String>) -> Result<Vec<bool>> {
        let mut batch = Vec::new();
        let count = lines.into_iter().map(|line| add(&mut batch, &Vec::from_iter(line.split(' ')))).count();
        for _ in 1..ATTEMPTS_MAX {
            if let Ok(replies) = self.attempt(&batch, count) {
                return Ok(replies);
            }
            self.repeats += 1;
            sleep(PAUSE);
        }
        self.attempt(&batch, count).with_context(|| format!("{} failed {ATTEMPTS_MAX} times", self.address))
    }

    /// A failure closes the connection, because some of its replies are unread.
    fn attempt(&mut self, batch: &[u8], count: usize) -> Result<Vec<bool>> {
        let mut client = self.client.take().map_or_else(|| self.connect(), Ok)?;
        client.send(batch)?;
        let replies = (0..count).map(|_| client.reply()).collect::<Result<_>>()?;
        self.client = Some(client);
        Ok(replies)
    }

    fn connect(&self) -> Result<Client> {
        let mut client = Client::connect_to(self.address)?;
        client.ask(&["SELECT", &self.bucket.to_string()])?;
        Ok(client)
    }
}

/// The name of a key, as the load generator writes it.
pub(crate) fn name(key: u32) -> String {
    format!("key:{key:012}")
}

/// The command that gives a key a random value.
pub(crate) fn set(key: u32) -> String {
    format!("SET {} {:0VALUE_BYTES$x}", name(key), fastrand::u64(..))
}

/// The command that deletes a key.
pub(crate) fn delete(key: u32) -> String {
    format!("DEL {}", name(key))
}

/// Runs a command for each key of the bucket `default`, through all nodes. Returns the number of repeated batches.
pub(crate) fn for_each_key(nodes: &[Node], keys: u32, command: fn(u32) -> String) -> Result<usize> {
    let send = |(index, node): (usize, &Node)| {
        let mut pipeline = Pipeline::new(node, 0);
        for first in (0..keys).step_by(BATCH_COMMANDS as usize).skip(index).step_by(CONNECTIONS) {
            pipeline.run((first..keys.min(first + BATCH_COMMANDS)).map(command))?;
        }
        Ok(pipeline.repeats)
    };
    scope(|scope| {
        let shares = nodes.iter().cycle().take(CONNECTIONS).enumerate();
        let threads: Vec<_> = shares.map(|share| scope.spawn(move || send(share))).collect();
        threads.into_iter().map(join).sum()
    })
}
