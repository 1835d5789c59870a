//! The nodes that the shell can ask, and its connections to them.
//!
//! The first node gets the next command. If it is gone, the next one takes its place. A command without a reply is not
//! repeated, because it may have taken effect.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;
use parking_lot::Mutex;
use slipring_client::connection::{Closer, Connection, LOCAL, Reply};
use slipring_client::output::visible;
use slipring_formats::resp::Command;
use slipring_http::GLOBAL_WRITES;
use slipring_ring::Addresses;

use crate::client::Client;

/// The most nodes that one error names.
const NAMED_MAX: usize = 3;
/// The first letters of commands that wait as long as the client asks.
const WAITING: [&str; 5] = ["BL", "BR", "BZ", "WAIT", "XREAD"];

/// The nodes.
pub(super) struct Nodes {
    /// Never empty.
    nodes: VecDeque<Node>,
    is_random: bool,
    /// The time limit for a reply.
    limit: Duration,
    /// The commands that prepare each new connection, by name: AUTH, HELLO and SELECT.
    setup: BTreeMap<String, Command>,
    /// Whether the connection is in a transaction, which another connection would not be.
    is_in_transaction: bool,
    /// The commands for `setup` that wait for EXEC.
    queued: BTreeMap<String, Command>,
    /// Whether the cluster was chosen among several, so that its nodes must reject writes to local buckets.
    needs_global_writes: bool,
    /// Present if the addresses may belong to several clusters: those that have answered so far.
    clusters: Option<BTreeSet<String>>,
    running: Running,
}

struct Node {
    address: String,
    connection: Option<Connection>,
}

/// The connection of the latest command. Ctrl-C takes and closes it.
pub(super) type Running = Arc<Mutex<Option<Closer>>>;

/// The addresses of all nodes, beginning with `given`. The cluster at --node adds its other nodes, if it has one of
/// `given`.
pub(crate) fn addresses(given: Vec<String>, client: &Client) -> anyhow::Result<Vec<String>> {
    // The owner's token is valid on its own node alone.
    if given.is_empty() && client.local().is_some() {
        return Ok(vec![LOCAL.to_owned()]);
    }
    let status = match client.cluster() {
        Err(_) if !given.is_empty() => return Ok(given),
        asked => asked?,
    };
    let mut nodes: Vec<_> = status.nodes.iter().collect();
    nodes.sort_by_key(|node| (node.id != status.node, !node.is_connected));
    let ports: [fn(&Addresses) -> &String; 2] =
        [|addresses| &addresses.redis, |addresses| &addresses.redis_cluster];
    for port in ports {
        let listed: Vec<_> = nodes.iter().map(|node| port(&node.addresses)).collect();
        if given.is_empty() || given.iter().any(|address| listed.contains(&address)) {
            // An address is part of the prompt, so it must not control the terminal.
            let is_valid = |address: &&String| !address.is_empty() && !address.contains(char::is_control);
            let others = listed.into_iter().filter(is_valid).filter(|address| !given.contains(address));
            return Ok(given.iter().chain(others).cloned().collect());
        }
    }
    Ok(given)
}

/// The id of the cluster at the other end, if the server tells it.
fn cluster_of(connection: &mut Connection) -> anyhow::Result<Option<String>> {
    let command: Command = ["INFO", "server"].into_iter().map(Bytes::from).collect();
    connection.send(&[&command])?;
    let Reply::Text(info) = connection.receive()? else { return Ok(None) };
    let info = String::from_utf8_lossy(&info);
    Ok(info.lines().find_map(|line| line.strip_prefix("slipring_cluster:")).map(str::to_owned))
}

/// The name of a command in capital letters.
pub(super) fn name_of(command: &Command) -> String {
    command.first().map(|name| String::from_utf8_lossy(name).to_ascii_uppercase()).unwrap_or_default()
}

/// Whether a command waits for the end of its transaction.
pub(super) fn is_queued(reply: &Reply) -> bool {
    matches!(reply, Reply::Status(word) if word == b"QUEUED")
}

impl Nodes {
    pub(super) fn new(addresses: Vec<String>, is_random: bool, limit: Duration) -> anyhow::Result<Self> {
        let nodes: VecDeque<_> =
            addresses.into_iter().map(|address| Node { address, connection: None }).collect();
        if nodes.is_empty() {
            bail!("no node of this cluster has a Redis port");
        }
        let (setup, queued, running) = (BTreeMap::new(), BTreeMap::new(), Running::default());
        Ok(Self {
            nodes,
            is_random,
            limit,
            setup,
            is_in_transaction: false,
            queued,
            needs_global_writes: false,
            clusters: None,
            running,
        })
    }

    /// Lets all connections write only to global buckets, whatever they select.
    pub(super) fn allow_only_global_writes(&mut self) {
        self.needs_global_writes = true;
    }

    /// Allows only writes to global buckets once a node of a second cluster has answered.
    pub(super) fn compare_clusters(&mut self) {
        self.clusters = Some(BTreeSet::new());
    }

    /// Sends a command on every new connection before all others.
    pub(super) fn prepare<const WORDS: usize>(&mut self, command: [String; WORDS]) {
        let command: Command = command.into_iter().map(Bytes::from).collect();
        self.setup.insert(name_of(&command), command);
    }

    /// Sends a command to a node, and returns its first reply.
    pub(super) fn send(&mut self, command: &Command) -> anyhow::Result<Reply> {
        let name = name_of(command);
        let mut connection = self.connected(&name)?;
        let limit = (!WAITING.iter().any(|start| name.starts_with(start))).then_some(self.limit);
        let ask = |connection: &mut Connection, running: &Running| {
            connection.set_limit(limit)?;
            *running.lock() = Some(connection.closer()?);
            connection.send(&[command])?;
            connection.receive()
        };
        match ask(&mut connection, &self.running) {
            Ok(reply) => {
                self.first().connection = Some(connection);
                self.remember(name, command, &reply);
                Ok(reply)
            }
            Err(error) => {
                let address = self.address().to_owned();
                match self.close() {
                    true => bail!(
                        "{address}: {error}; the command may have taken effect, so check before you repeat it"
                    ),
                    false => bail!("interrupted; the command may have taken effect"),
                }
            }
        }
    }

    /// Waits for the next message on the connection of the latest command.
    pub(super) fn receive(&mut self) -> io::Result<Reply> {
        let connection = self.first().connection.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        connection.set_limit(None)?;
        connection.receive()
    }

    /// Closes the connection of the latest command. Returns whether the node was lost: `false` after Ctrl-C.
    pub(super) fn close(&mut self) -> bool {
        self.first().connection = None;
        self.is_in_transaction = false;
        let is_lost = self.running.lock().is_some();
        if is_lost {
            self.nodes.rotate_left(1);
        }
        is_lost
    }

    /// The address of the first node.
    pub(super) fn address(&self) -> &str {
        self.nodes.front().map_or("", |node| &node.address)
    }

    /// The first node and the number of the bucket, for the prompt.
    pub(super) fn place(&self) -> String {
        let address = visible(if self.is_random { "random node" } else { self.address() });
        match self.setup.get("SELECT").and_then(|select| select.get(1)) {
            Some(number) if number != "0" => {
                format!("{address}[{}]", visible(&String::from_utf8_lossy(number)))
            }
            _ => address,
        }
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        self.is_in_transaction
    }

    pub(super) fn running(&self) -> Running {
        Arc::clone(&self.running)
    }

    fn first(&mut self) -> &mut Node {
        self.nodes.front_mut().expect("there is a node")
    }

    /// Takes the connection for the next command. If the first node is gone, the next one takes its place.
    fn connected(&mut self, next: &str) -> anyhow::Result<Connection> {
        if self.is_random && !self.is_in_transaction {
            self.nodes.rotate_left(fastrand::usize(..self.nodes.len()));
        }
        if let Some(open) = self.first().connection.take().filter(|connection| !connection.is_closed()) {
            return Ok(open);
        }
        if std::mem::take(&mut self.is_in_transaction) {
            let address = self.address();
            bail!(
                "the connection to {address} is lost, and its transaction was not executed; begin it again"
            );
        }
        let mut failures = Vec::new();
        for _ in 0..self.nodes.len() {
            match self.open(next) {
                Ok(connection) => return Ok(connection),
                Err(error) => failures.push(format!("{}: {error}", self.address())),
            }
            self.nodes.rotate_left(1);
        }
        failures.truncate(NAMED_MAX);
        bail!("no node accepts commands: {}", failures.join("; "))
    }

    /// Opens a connection for the command `next`, which replaces an earlier one of the same name.
    fn open(&mut self, next: &str) -> anyhow::Result<Connection> {
        let mut connection = Connection::open(self.address(), self.limit)?;
        for (_, command) in self.setup.iter().filter(|(name, _)| *name != next) {
            connection.send(&[command])?;
            // Without a password, the node refuses the next command too.
            if let Reply::Error(error) = connection.receive()?
                && !error.starts_with(b"NOAUTH")
            {
                bail!(visible(&String::from_utf8_lossy(&error)));
            }
        }
        if let Some(clusters) = &mut self.clusters {
            clusters.extend(cluster_of(&mut connection)?);
            self.needs_global_writes |= clusters.len() > 1;
        }
        if self.needs_global_writes {
            let command: Command = GLOBAL_WRITES.split_whitespace().map(Bytes::from).collect();
            connection.send(&[&command])?;
            if let Reply::Error(error) = connection.receive()? {
                bail!(
                    "the node does not agree to protect its local buckets ({}); upgrade it, or list the nodes of one cluster in --node",
                    visible(&String::from_utf8_lossy(&error))
                );
            }
        }
        Ok(connection)
    }

    /// Remembers the state that a command gives to its connection.
    fn remember(&mut self, name: String, command: &Command, reply: &Reply) {
        let is_done = !matches!(reply, Reply::Error(_)) && !is_queued(reply);
        match name.as_str() {
            // After a refused WATCH, the node refuses MULTI on the same connection only.
            "WATCH" => self.is_in_transaction = true,
            "MULTI" => self.is_in_transaction |= is_done,
            "UNWATCH" if is_done => self.is_in_transaction = false,
            "DISCARD" | "EXEC" => {
                self.is_in_transaction = false;
                let queued = std::mem::take(&mut self.queued);
                if name == "EXEC" && is_done && !queued.is_empty() {
                    self.setup.extend(queued);
                    self.forget_connections(1);
                }
            }
            "RESET" => {
                self.is_in_transaction = false;
                self.setup.clear();
                self.forget_connections(1);
            }
            "AUTH" | "HELLO" | "SELECT" if is_queued(reply) => {
                self.queued.insert(name, command.clone());
            }
            "AUTH" | "HELLO" | "SELECT" if is_done => {
                // The other connections lack the new state. After AUTH, this one may lack the rest of it.
                self.forget_connections(usize::from(name != "AUTH"));
                self.setup.insert(name, command.clone());
            }
            // Several replies may follow, one for each channel.
            _ if name.ends_with("UNSUBSCRIBE") || name.ends_with("SUBSCRIBE") && !is_done => {
                self.first().connection = None;
            }
            _ => {}
        }
    }

    /// Closes all connections but the first `kept` ones.
    fn forget_connections(&mut self, kept: usize) {
        self.nodes.iter_mut().skip(kept).for_each(|node| node.connection = None);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    fn command(line: &str) -> Command {
        slipring_formats::resp::words(&Bytes::copy_from_slice(line.as_bytes())).expect("words")
    }

    /// A server that sends these replies on one connection, one for each command. Returns its address, and a thread with
    /// the received bytes.
    fn server(replies: &[&'static str]) -> (String, std::thread::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let replies = replies.to_vec();
        let thread = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a client");
            let (mut received, mut bytes) = (String::new(), [0; 1024]);
            for reply in replies {
                let length = stream.read(&mut bytes).expect("a command");
                received.push_str(&String::from_utf8_lossy(&bytes[..length]));
                stream.write_all(reply.as_bytes()).expect("sent");
            }
            received
        });
        (address, thread)
    }

    #[test]
    fn next_node_gets_the_same_state_but_no_transaction() {
        let (first, first_received) = server(&["+OK\r\n", "+OK\r\n"]);
        let (second, second_received) = server(&["+OK\r\n", ":1\r\n"]);
        let mut nodes =
            Nodes::new(vec![first, second.clone()], false, Duration::from_secs(9)).expect("nodes");
        nodes.send(&command("SELECT 7")).expect("selected");
        assert!(nodes.place().ends_with("[7]"));
        nodes.send(&command("MULTI")).expect("begun");
        first_received.join().expect("closed");
        let error = nodes.send(&command("SET a b")).expect_err("not sent").to_string();
        assert!(error.contains("begin it again"), "{error}");
        assert_eq!(nodes.send(&command("INCR a")).expect("sent"), Reply::Integer(1));
        assert_eq!(nodes.address(), second);
        let received = second_received.join().expect("closed");
        assert!(received.starts_with("*2\r\n$6\r\nSELECT\r\n$1\r\n7\r\n"), "{received}");
        let error = nodes.send(&command("INCR a")).expect_err("both are gone").to_string();
        assert!(error.starts_with("no node accepts commands"), "{error}");
    }

    #[test]
    fn command_without_a_reply_is_not_repeated() {
        let (first, received) = server(&[""]);
        let (second, _) = server(&[]);
        let mut nodes = Nodes::new(vec![first, second], false, Duration::from_secs(9)).expect("nodes");
        let error = nodes.send(&command("INCR a")).expect_err("no reply").to_string();
        assert!(error.contains("may have taken effect"), "{error}");
        assert!(received.join().expect("closed").contains("INCR"));
    }
}
