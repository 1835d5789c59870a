//! A Redis port that a transfer uses: that of any node of the cluster, or that of the source.
//!
//! A failure of the cluster is retried here, on the next node. A failure of the source is [`Lost`], because the source may return
//! with other data.

mod masters;
mod sentinels;

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use crate::connection::{Connection, Reply};
use crate::{credentials, tls};
use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use rustls::ClientConfig;
use slipring_interchange::{Command, command};

use crate::transfer::cluster::Cluster;
use masters::Masters;
use sentinels::Sentinels;

/// The pause before another attempt.
const PAUSE: Duration = Duration::from_millis(200);
/// The most bytes of commands with long replies that are sent at once. With more, both sides could wait in a write.
pub(crate) const UNREAD_BYTES_MAX: usize = 48 << 10;
/// The errors after which a command has had no effect, and may succeed later.
const REFUSALS: [&str; 8] =
    ["NOREPLICAS", "OVERLOADED", "LOADING", "BUSY", "MASTERDOWN", "NOMASTERLINK", "TRYAGAIN", "CLUSTERDOWN"];

/// A failure that may pass.
#[derive(Debug)]
pub(crate) struct Lost(pub(crate) String);

/// The addresses of a server, and the connection to the first one.
pub(crate) struct Server {
    addresses: VecDeque<String>,
    tls: Option<Arc<ClientConfig>>,
    login: Option<Command>,
    /// The time limit for a reply, and for the attempts after a failure.
    pub(crate) limit: Duration,
    is_source: bool,
    /// The connection, and its database.
    open: Option<(Connection, u32)>,
    failing_since: Option<Instant>,
    /// Present if the source is a Redis Cluster.
    masters: Option<Masters>,
    /// Present if Sentinels name the source.
    sentinels: Option<Sentinels>,
}

impl Server {
    /// The nodes of the cluster, beginning with `given`.
    pub(crate) fn cluster(client: &dyn Cluster, given: &[String], limit: Duration) -> anyhow::Result<Self> {
        let port = |text: &String| {
            slipring_input::address::parse(text).map_err(|problem| anyhow!("--redis {problem}"))
        };
        let given = given.iter().map(|text| Ok(port(text)?.with_port(slipring_input::address::REDIS_PORT)));
        let addresses = client.redis_addresses(given.collect::<anyhow::Result<_>>()?)?;
        anyhow::ensure!(
            !addresses.is_empty(),
            "no node of this cluster has a Redis port; open one, or run the command on the machine of a node, without --node"
        );
        let login = credentials::auth_command().map(|words| words.map(Bytes::from).into());
        let (addresses, tls) = (addresses.into(), tls::of_clients());
        Ok(Self {
            addresses,
            tls,
            login,
            limit,
            is_source: false,
            open: None,
            failing_since: None,
            masters: None,
            sentinels: None,
        })
    }

    pub(crate) fn source(
        address: String,
        tls: Option<Arc<ClientConfig>>,
        login: Option<Command>,
        limit: Duration,
    ) -> Self {
        Self {
            addresses: [address].into(),
            tls,
            login,
            limit,
            is_source: true,
            open: None,
            failing_since: None,
            masters: None,
            sentinels: None,
        }
    }

    /// The same server with a connection of its own.
    pub(crate) fn another(&self) -> Self {
        assert!(self.masters.is_none(), "the copy would reach only one node");
        let (addresses, tls, login) = (self.addresses.clone(), self.tls.clone(), self.login.clone());
        Self {
            addresses,
            tls,
            login,
            open: None,
            failing_since: None,
            masters: None,
            sentinels: None,
            ..*self
        }
    }

    /// As [`Self::another`], unless the node is down, or has reached a limit of connections.
    pub(crate) fn another_if_accepted(&self) -> Option<Self> {
        let mut connection = self.connect().ok()?;
        prepare(&mut connection, &command([&"PING"])).ok()?;
        Some(Self { open: Some((connection, 0)), ..self.another() })
    }

    /// Each node alone, without attempts after a failure.
    pub(crate) fn each_node(&self) -> impl Iterator<Item = Self> {
        self.addresses.iter().map(|address| self.at(address))
    }

    /// One node with the same login.
    pub(crate) fn at(&self, address: &str) -> Self {
        Self::source(address.to_owned(), self.tls.clone(), self.login.clone(), self.limit)
    }

    /// Lets this node of a Redis Cluster stand for the whole cluster.
    pub(crate) fn find_masters(&mut self) -> anyhow::Result<()> {
        let mut masters = Masters::default();
        masters.refresh(self)?;
        self.masters = Some(masters);
        Ok(())
    }

    /// Turns this Sentinel into the master that it names. `own_login` is that of the Sentinels, if it differs.
    pub(crate) fn follow_sentinel(
        &mut self,
        master_name: &str,
        own_login: Option<Command>,
    ) -> anyhow::Result<()> {
        let sentinel = Self { login: own_login, ..self.another() };
        let (sentinels, master) = Sentinels::find(sentinel, master_name, self.login.as_ref())?;
        *self = Self { sentinels: Some(sentinels), ..self.at(&master) };
        Ok(())
    }

    pub(crate) fn follows_sentinel(&self) -> bool {
        self.sentinels.is_some()
    }

    /// Returns whether the Sentinels name another master, or the masters of a Redis Cluster have changed.
    pub(crate) fn refresh_masters(&mut self) -> anyhow::Result<bool> {
        let current = self.address().to_owned();
        let named = self.sentinels.as_mut().and_then(|sentinels| sentinels.master(&current));
        if let Some(master) = named.filter(|master| *master != current) {
            self.addresses = [master].into();
            self.open = None;
            return Ok(true);
        }
        let seed = self.at(self.address());
        self.masters.as_mut().map_or(Ok(false), |masters| masters.refresh(&seed))
    }

    pub(crate) fn is_redis_cluster(&self) -> bool {
        self.masters.is_some()
    }

    /// The servers that have all keys between them: the masters of a Redis Cluster, or else this server.
    pub(crate) fn shards(&mut self) -> &mut [Self] {
        match self.masters {
            Some(ref mut masters) => &mut masters.servers,
            None => std::slice::from_mut(self),
        }
    }

    pub(crate) fn address(&self) -> &str {
        self.addresses.front().map_or("", String::as_str)
    }

    /// A new connection, after the login.
    pub(crate) fn connect(&self) -> anyhow::Result<Connection> {
        let mut connection =
            Connection::open_with(self.address(), self.limit, self.tls.clone()).map_err(broken)?;
        if let Some(login) = &self.login {
            prepare(&mut connection, login)
                .with_context(|| format!("cannot log in to {}", self.address()))?;
        }
        Ok(connection)
    }

    /// The connection, with this database selected. If the database changes, no reply may be unread.
    pub(crate) fn connection(&mut self, database: u32) -> anyhow::Result<&mut Connection> {
        if self.open.is_none() {
            self.open = Some((self.connect()?, 0));
        }
        if let Some((mut connection, _)) = self.open.take_if(|(_, selected)| *selected != database) {
            prepare(&mut connection, &command([&"SELECT", &database.to_string()]))?;
            self.open = Some((connection, database));
        }
        Ok(&mut self.open.as_mut().expect("it was just opened").0)
    }

    /// Sends commands that may be repeated, and gives each reply to `each`. A reply may be an error that does not pass.
    pub(crate) fn ask_each(
        &mut self,
        database: u32,
        mut commands: &[Command],
        each: &mut dyn FnMut(Reply) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if let Some(masters) = &mut self.masters {
            return masters.ask_each(database, commands, each);
        }
        let mut unread = 0;
        while !commands.is_empty() {
            match self.next_reply(database, commands, &mut unread) {
                Ok(reply) => {
                    self.has_succeeded();
                    commands.split_off_first();
                    each(reply).inspect_err(|_| self.open = None)?;
                }
                Err(error) => {
                    unread = 0;
                    self.recover(error)?;
                }
            }
        }
        Ok(())
    }

    /// As [`Self::ask_each`], for commands with short replies. Fails if a reply is an error.
    pub(crate) fn ask_all(&mut self, database: u32, commands: &[Command]) -> anyhow::Result<Vec<Reply>> {
        let (mut replies, address) = (Vec::new(), self.address().to_owned());
        self.ask_each(database, commands, &mut |reply| {
            let name =
                commands.get(replies.len()).and_then(|words| words.first()).map(|name| name.escape_ascii());
            if let (Reply::Error(_), Some(name)) = (&reply, name) {
                bail!("{address} refuses {name}: {}", reply.text());
            }
            replies.push(reply);
            Ok(())
        })?;
        Ok(replies)
    }

    pub(crate) fn ask(&mut self, database: u32, command: Command) -> anyhow::Result<Reply> {
        self.ask_all(database, &[command])?.pop().context("a command has no reply")
    }

    /// As [`Self::ask`], but the reply may be an error.
    pub(crate) fn try_ask(&mut self, database: u32, command: Command) -> anyhow::Result<Reply> {
        let mut last = Reply::Nil;
        self.ask_each(database, &[command], &mut |reply| {
            last = reply;
            Ok(())
        })?;
        Ok(last)
    }

    pub(crate) fn key_count(&mut self, database: u32) -> anyhow::Result<u64> {
        let count = |shard: &mut Self| Ok(shard.ask(database, command([&"DBSIZE"]))?.count().unwrap_or(0));
        self.shards().iter_mut().map(count).sum()
    }

    /// The number of keys in each database that has any. INFO has a line such as `db3:keys=7,expires=0` for each.
    pub(crate) fn key_counts(&mut self) -> anyhow::Result<BTreeMap<u32, u64>> {
        let mut counts = BTreeMap::new();
        for shard in self.shards() {
            for (name, value) in shard.info("keyspace")? {
                let database = name.strip_prefix("db").and_then(|number| number.parse::<u32>().ok());
                let count = value.split(['=', ',']).nth(1).and_then(|count| count.parse::<u64>().ok());
                if let (Some(database), Some(count @ 1..)) = (database, count) {
                    let sum: &mut u64 = counts.entry(database).or_default();
                    *sum = sum.saturating_add(count);
                }
            }
        }
        Ok(counts)
    }

    /// The lines of a section of INFO, as names and values. There are none if the server refuses the command.
    pub(crate) fn info(&mut self, section: &str) -> anyhow::Result<Vec<(String, String)>> {
        let text = self.try_ask(0, command([&"INFO", &section]))?.text();
        Ok(text
            .lines()
            .filter_map(|line| line.split_once(':'))
            .map(|(name, value)| (name.into(), value.into()))
            .collect())
    }

    /// The next step for a source that has rejected the first command, if its replies show one.
    pub(crate) fn advice_after_rejection(&mut self) -> Option<&'static str> {
        let is_sentinel = |server: &mut Self| {
            server.info("sentinel").is_ok_and(|info| info.iter().any(|(name, _)| name == "sentinel_masters"))
        };
        // A Sentinel without a password rejects the login that is meant for its master.
        let mut anonymous = Self { login: None, ..self.another() };
        if is_sentinel(self) || is_sentinel(&mut anonymous) {
            return Some("it is a Sentinel; name its master with --sentinel-master");
        }
        let needs_login = self.try_ask(0, command([&"PING"])).is_ok_and(|reply| reply.is_error("NOAUTH"));
        needs_login
            .then_some("it needs a login; give its password in the URL, or with --source-password-file")
    }

    /// Whether the server is a node of Slipring.
    pub(crate) fn is_node(&mut self) -> anyhow::Result<bool> {
        let info = self.info("server")?;
        if info.iter().all(|(name, _)| name != "redis_version") {
            // The user may not run INFO, but only a node knows this command.
            let reply = self.try_ask(0, command([&"SLIPRING.ACKS"]))?;
            return Ok(!matches!(reply, Reply::Error(_)) || reply.is_error("NOPERM"));
        }
        Ok(info.iter().any(|(name, _)| name == "slipring_version"))
    }

    pub(crate) fn has_succeeded(&mut self) {
        self.failing_since = None;
    }

    /// Closes the connection, and waits for another attempt. Returns the error if there is none.
    pub(crate) fn recover(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        self.open = None;
        if self.is_source || !error.is::<Lost>() {
            return Err(error);
        }
        if self.failing_since.get_or_insert_with(Instant::now).elapsed() > self.limit {
            bail!(
                "the cluster has failed for {} s; the last error of {}: {error:#}",
                self.limit.as_secs(),
                self.address()
            );
        }
        self.addresses.rotate_left(1);
        std::thread::sleep(PAUSE);
        Ok(())
    }

    /// The reply to the first command. `unread` counts the commands that have been sent and have no reply yet.
    fn next_reply(
        &mut self,
        database: u32,
        commands: &[Command],
        unread: &mut usize,
    ) -> anyhow::Result<Reply> {
        let connection = self.connection(database)?;
        if *unread == 0 {
            let mut bytes = 0;
            let fitting = commands.iter().take_while(|words| {
                bytes += bytes_of(words);
                bytes <= UNREAD_BYTES_MAX
            });
            *unread = fitting.count().max(1);
            connection.send(commands.split_at(*unread).0).map_err(broken)?;
        }
        *unread -= 1;
        lasting(connection.receive().map_err(broken)?)
    }
}

/// About the bytes that a command takes on a connection.
pub(crate) fn bytes_of(command: &Command) -> usize {
    command.iter().map(|word| word.len() + 8).sum()
}

/// Whether a reply says that its command has had no effect, and may succeed later.
pub(crate) fn is_refusal(reply: &Reply) -> bool {
    REFUSALS.iter().any(|kind| reply.is_error(kind))
}

/// The reply, unless it is an error that may pass.
pub(crate) fn lasting(reply: Reply) -> anyhow::Result<Reply> {
    if is_refusal(&reply) || reply.is_error("UNKNOWN") { Err(Lost(reply.text()).into()) } else { Ok(reply) }
}

/// A wrong certificate or another protocol does not pass, and other failures of a connection may.
pub(crate) fn broken(error: io::Error) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::InvalidData => error.into(),
        io::ErrorKind::UnexpectedEof => Lost("the server closed the connection".to_owned()).into(),
        _ => Lost(error.to_string()).into(),
    }
}

/// Sends a command that must succeed.
fn prepare(connection: &mut Connection, command: &Command) -> anyhow::Result<()> {
    match lasting(connection.send(&[command]).and_then(|()| connection.receive()).map_err(broken)?)? {
        reply @ Reply::Error(_) => bail!(reply.text()),
        _ => Ok(()),
    }
}

impl fmt::Display for Lost {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl std::error::Error for Lost {}

/// The address of a server that a replica or a Sentinel names. A loopback address means the host of that `witness`.
pub(crate) fn address_as_seen_from(witness: &str, host: &str, port: &str) -> String {
    let is_loopback =
        |host: &str| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    match witness.rsplit_once(':') {
        Some((own, _)) if is_loopback(host) && !is_loopback(own.trim_matches(['[', ']'])) => {
            format!("{own}:{port}")
        }
        _ if host.contains(':') => format!("[{host}]:{port}"),
        _ => format!("{host}:{port}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn primary_has_an_address_that_the_import_can_use() {
        for (replica, host, address) in [
            ("replica:1", "primary", "primary:2"),
            ("replica:1", "fd00::7", "[fd00::7]:2"),
            ("replica:1", "127.0.0.1", "replica:2"),
            ("[fd00::8]:1", "localhost", "[fd00::8]:2"),
            ("127.0.0.1:1", "127.0.0.2", "127.0.0.2:2"),
        ] {
            assert_eq!(address_as_seen_from(replica, host, "2"), address);
        }
    }
}
