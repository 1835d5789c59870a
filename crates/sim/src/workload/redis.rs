//! A client of the node's Redis gateway: RESP2 over a stream in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slipring_model::BucketId;
use slipring_node::Node;
use slipring_redis::Port;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::watch;

use crate::history::{Action, BucketKind, Outcome};
use crate::journal::EPOCH_MS;
use crate::workload::Workload;

/// Bytes that a connection holds in each direction.
const STREAM_BYTES: usize = 64 * 1024;

/// A client's connections, one for each bucket.
pub(crate) struct Redis {
    port: Port,
    /// Kept as long as the port, which would stop without it.
    stopping: Option<watch::Sender<bool>>,
    name: String,
    /// Whether the client's bucket is strong.
    is_strong: bool,
    connections: BTreeMap<BucketId, Connection>,
    workload: Arc<Workload>,
}

struct Connection {
    stream: DuplexStream,
    /// Bytes that were read, but not parsed yet.
    input: Vec<u8>,
}

/// One reply.
#[derive(Debug, PartialEq, Eq)]
enum Reply {
    Simple(String),
    Error(String),
    Integer(i64),
    Bulk(Option<String>),
    /// An array with this many replies, which follow.
    Array(usize),
}

impl Redis {
    pub(crate) fn new(node: Node, name: String, workload: Arc<Workload>) -> Self {
        let (stopping, is_stopping) = watch::channel(false);
        let is_strong = node.layout().shards().next().is_some();
        let port = Port::new(node, is_stopping).expect("valid commands");
        Self { port, stopping: Some(stopping), name, is_strong, connections: BTreeMap::new(), workload }
    }

    /// Performs one action; `None` if Redis has no command for it.
    pub(crate) async fn perform(
        &mut self,
        bucket: BucketKind,
        key: &str,
        action: &Action,
    ) -> Option<Outcome> {
        let command = command(key, action)?;
        let transacts = matches!(action, Action::Add(_)) && self.workload.transacts.load(Ordering::Relaxed);
        let is_strong = self.is_strong;
        let reply = match self.connection(bucket.id()).await {
            Some(connection) if transacts => connection.transact(&command, is_strong).await,
            Some(connection) => connection.ask(&command).await,
            None => None,
        };
        if transacts {
            self.workload.journal.count("transactions", 1);
        }
        Some(self.conclude(bucket, action, reply))
    }

    /// Performs actions on keys in one pipeline. Redis must have a command for each.
    pub(crate) async fn perform_all(
        &mut self,
        bucket: BucketKind,
        actions: &[(String, Action)],
    ) -> Vec<Outcome> {
        let commands: Vec<_> =
            actions.iter().flat_map(|(key, action)| command(key, action).expect("a command")).collect();
        let mut replies = Vec::new();
        if let Some(connection) = self.connection(bucket.id()).await {
            replies.push(connection.ask(&commands).await);
            for _ in 1..actions.len() {
                replies.push(connection.reply().await);
            }
        }
        let mut replies = replies.into_iter();
        actions.iter().map(|(_, action)| self.conclude(bucket, action, replies.next().flatten())).collect()
    }

    /// Performs writes of values as one `MSET`, or deletions as one `DEL`. Returns the outcome that each of them has.
    pub(crate) async fn perform_as_one(
        &mut self,
        bucket: BucketKind,
        actions: &[(String, Action)],
    ) -> Outcome {
        let (_, first) = actions.first().expect("a command has keys");
        let mut words = vec![if *first == Action::Delete { "DEL" } else { "MSET" }];
        for (key, action) in actions {
            words.push(key);
            words.extend(action.value());
        }
        let reply = match self.connection(bucket.id()).await {
            Some(connection) => connection.ask(&encode(&words)).await,
            None => None,
        };
        match reply {
            Some(Reply::Integer(count)) if count == actions.len() as i64 => Outcome::Written,
            Some(Reply::Integer(1..)) => {
                Outcome::Unknown("the reply does not say which keys existed".to_owned())
            }
            reply => self.conclude(bucket, first, reply),
        }
    }

    /// Sends any command. Returns the strings and numbers of its reply, or its error; `None` if the connection ends first.
    pub(crate) async fn ask_any(
        &mut self,
        bucket: BucketId,
        words: &[&str],
    ) -> Option<Result<Vec<String>, String>> {
        self.ask_all(bucket, &[words.to_vec()]).await.pop()
    }

    /// Sends any commands as one pipeline. Returns the replies that arrive before the connection ends.
    pub(crate) async fn ask_all(
        &mut self,
        bucket: BucketId,
        commands: &[Vec<&str>],
    ) -> Vec<Result<Vec<String>, String>> {
        let Some(connection) = self.connection(bucket).await else {
            return vec![Err("NOREPLICAS the client has no connection".to_owned()); commands.len()];
        };
        let pipeline = Vec::from_iter(commands.iter().flat_map(|words| encode(words)));
        let mut replies = Vec::new();
        if connection.stream.write_all(&pipeline).await.is_ok() {
            while replies.len() < commands.len()
                && let Some(reply) = connection.flat_reply().await
            {
                replies.push(reply);
            }
        }
        if replies.len() < commands.len() {
            self.connections.remove(&bucket);
        }
        replies
    }

    fn conclude(&mut self, bucket: BucketKind, action: &Action, reply: Option<Reply>) -> Outcome {
        match reply {
            Some(reply) => outcome(action, reply),
            None => {
                self.connections.remove(&bucket.id());
                Outcome::Unknown("the connection ended".to_owned())
            }
        }
    }

    async fn connection(&mut self, bucket: BucketId) -> Option<&mut Connection> {
        if !self.connections.contains_key(&bucket) {
            let (stream, theirs) = tokio::io::duplex(STREAM_BYTES);
            self.port.open(theirs, self.name.clone()).ok()?;
            let mut connection = Connection { stream, input: Vec::new() };
            let select = encode(&["SELECT", &bucket.0.to_string()]);
            if connection.ask(&select).await? != Reply::Simple("OK".to_owned()) {
                return None;
            }
            self.connections.insert(bucket, connection);
        }
        self.connections.get_mut(&bucket)
    }
}

impl Drop for Redis {
    /// Keeps the client's ends of connections until the hosts are gone. Dropping them earlier could wake a runtime that a panic
    /// shuts down.
    fn drop(&mut self) {
        self.workload.keep((self.stopping.take(), std::mem::take(&mut self.connections)));
    }
}

impl Connection {
    /// Sends a command and reads its reply; `None` when the connection ends first.
    async fn ask(&mut self, command: &[u8]) -> Option<Reply> {
        self.stream.write_all(command).await.ok()?;
        self.reply().await
    }

    /// Sends a command in a transaction of its own, and returns its reply.
    async fn transact(&mut self, command: &[u8], is_strong: bool) -> Option<Reply> {
        let whole = [&encode(&["MULTI"]), command, &encode(&["EXEC"])].concat();
        self.stream.write_all(&whole).await.ok()?;
        let first = self.reply().await?;
        // A node that has stood still refuses the first command, and closes the connection.
        if matches!(first, Reply::Error(_)) {
            return Some(first);
        }
        let begun = [first, self.reply().await?, self.reply().await?];
        let expected = [Reply::Simple("OK".to_owned()), Reply::Simple("QUEUED".to_owned()), Reply::Array(1)];
        match begun.into_iter().zip(expected).find(|(reply, expected)| reply != expected) {
            // On a strong bucket, `EXEC` fails as a whole.
            Some((error @ Reply::Error(_), Reply::Array(_))) if is_strong => Some(error),
            Some((other, _)) => Some(Reply::Error(format!("TRANSACTION {other:?}"))),
            None => self.reply().await,
        }
    }

    /// Reads a reply with its nested arrays. Returns its strings and numbers, or its error.
    async fn flat_reply(&mut self) -> Option<Result<Vec<String>, String>> {
        let mut leaves = Vec::new();
        let mut missing = 1;
        while missing > 0 {
            match self.reply().await? {
                Reply::Error(text) => return Some(Err(text)),
                Reply::Array(count) => missing += count,
                Reply::Integer(number) => leaves.push(number.to_string()),
                Reply::Simple(text) => leaves.push(text),
                Reply::Bulk(text) => leaves.extend(text),
            }
            missing -= 1;
        }
        Some(Ok(leaves))
    }

    async fn reply(&mut self) -> Option<Reply> {
        loop {
            if let Some((reply, length)) = parse(&self.input) {
                self.input.drain(..length);
                return Some(reply);
            }
            if self.stream.read_buf(&mut self.input).await.ok()? == 0 {
                return None;
            }
        }
    }
}

/// The command for an action; `None` for one on siblings, which Redis clients do not see.
fn command(key: &str, action: &Action) -> Option<Vec<u8>> {
    Some(match action {
        Action::Set { value, expires_at: None } => encode(&["SET", key, value]),
        Action::Set { value, expires_at: Some(at) } => {
            encode(&["SET", key, value, "PXAT", &(EPOCH_MS + at).to_string()])
        }
        Action::CompareAndSet { expected: None, value } => encode(&["SET", key, value, "NX"]),
        Action::CompareAndSet { expected: Some(expected), value } => {
            encode(&["SET", key, value, "IFEQ", expected])
        }
        Action::Delete => encode(&["DEL", key]),
        Action::Get | Action::Total => encode(&["GET", key]),
        Action::Add(delta) => encode(&["INCRBY", key, &delta.to_string()]),
        Action::Replace { .. } | Action::GetAll => return None,
    })
}

fn encode(words: &[&str]) -> Vec<u8> {
    let bulks: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{bulks}", words.len()).into_bytes()
}

/// The first reply in `input` and its length in bytes; `None` while the reply is incomplete.
fn parse(input: &[u8]) -> Option<(Reply, usize)> {
    let end = input.windows(2).position(|pair| pair == b"\r\n")?;
    let line = String::from_utf8_lossy(input.get(1..end)?).into_owned();
    let next = end + 2;
    match input.first()? {
        b'+' => Some((Reply::Simple(line), next)),
        b'-' => Some((Reply::Error(line), next)),
        b':' => Some((Reply::Integer(line.parse().ok()?), next)),
        b'*' if line == "-1" => Some((Reply::Bulk(None), next)),
        b'*' => Some((Reply::Array(line.parse().ok()?), next)),
        b'$' if line == "-1" => Some((Reply::Bulk(None), next)),
        b'$' => {
            let length: usize = line.parse().ok()?;
            let bytes = input.get(next..next + length)?;
            input.get(next + length + 1)?;
            Some((Reply::Bulk(Some(String::from_utf8_lossy(bytes).into_owned())), next + length + 2))
        }
        _ => Some((Reply::Error(format!("PROTOCOL {line}")), next)),
    }
}

fn outcome(action: &Action, reply: Reply) -> Outcome {
    match (action, reply) {
        (_, Reply::Error(text)) => match text.split(' ').next() {
            Some("NOREPLICAS" | "OVERLOADED") => Outcome::Refused(text),
            Some("UNKNOWN") => Outcome::Unknown(text),
            _ => Outcome::Broken(text),
        },
        (Action::Set { .. } | Action::CompareAndSet { .. }, Reply::Simple(_))
        | (Action::Delete, Reply::Integer(1)) => Outcome::Written,
        (Action::CompareAndSet { .. }, Reply::Bulk(None)) => Outcome::Unequal,
        (Action::Delete, Reply::Integer(0)) => Outcome::NothingThere,
        (Action::Add(_), Reply::Integer(after)) => Outcome::Added(after),
        (Action::Get, Reply::Bulk(value)) => Outcome::Found(value),
        (Action::Total, Reply::Bulk(value)) => match value.map(|text| text.parse()) {
            None => Outcome::Counted(0),
            Some(Ok(total)) => Outcome::Counted(total),
            Some(Err(_)) => Outcome::Broken("a counter is no number".to_owned()),
        },
        (_, other) => Outcome::Broken(format!("an answer of another kind: {other:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_parsed_when_complete() {
        assert_eq!(parse(b"$3\r\nabc\r\n+OK\r\n"), Some((Reply::Bulk(Some("abc".to_owned())), 9)));
        for part in [&b"$3\r\nabc\r"[..], b"$3\r\nab", b"$3\r", b":1", b""] {
            assert_eq!(parse(part), None, "{part:?}");
        }
        assert_eq!(parse(b":-7\r\n"), Some((Reply::Integer(-7), 5)));
        assert_eq!(parse(b"*1\r\n:1\r\n"), Some((Reply::Array(1), 4)));
    }

    #[test]
    fn first_word_of_an_error_decides_the_outcome() {
        let told = |text: &str| outcome(&Action::Delete, Reply::Error(text.to_owned()));
        assert!(matches!(told("NOREPLICAS too few"), Outcome::Refused(_)));
        assert!(matches!(told("UNKNOWN maybe"), Outcome::Unknown(_)));
        assert!(matches!(told("ERR syntax"), Outcome::Broken(_)));
    }
}
