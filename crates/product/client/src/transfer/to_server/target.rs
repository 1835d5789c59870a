//! The running server that an export fills: its checks, and the transactions that change it.
//!
//! Invariant: a transaction runs only if the cursor is still the one that this command has last seen.

use std::time::Instant;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use slipring_interchange::{Command, command, quoted};

use super::cursor::{self, Cursor};
use crate::connection::Reply;
use crate::transfer::fetch::Fetcher;
use crate::transfer::server::{Server, broken, bytes_of, lasting};

/// Earlier servers cannot read the payloads of `RESTORE`, and lack the counters of streams.
const REDIS_VERSION_MIN: u32 = 7;

pub(super) struct Target {
    pub(super) fetcher: Fetcher,
    pub(super) has_field_expiry: bool,
    /// The database of the cursor, and its value there.
    home: u32,
    stored: Option<Bytes>,
    /// The commands of the next transaction, their bytes, and the database that they leave selected.
    queued: Vec<Command>,
    pub(super) queued_bytes: usize,
    selected: u32,
    /// The Unix millisecond of the target at an instant.
    clock: (u64, Instant),
}

impl Target {
    /// Checks the server, and reads the cursor in the database `home`.
    pub(super) fn open(mut server: Server, home: u32) -> anyhow::Result<Self> {
        let address = server.address().to_owned();
        let greeting = server.try_ask(0, command([&"INFO", &"server"])).with_context(|| {
            format!("cannot use the target {address} (check its address and login; TLS needs rediss://, and perhaps --target-ca)")
        })?;
        ensure!(
            !greeting.is_error("NOAUTH"),
            "the target {address} needs a login; give its password in the URL, or with --target-password-file"
        );
        ensure!(
            !matches!(greeting, Reply::Error(_)),
            "the target {address} refuses INFO: {}; its user needs +@all -@admin",
            greeting.text()
        );
        ensure!(
            !server.is_node()?,
            "the target {address} is a node of Slipring; run `slipring import` there"
        );
        let info = server.info("server")?;
        let version = field(&info, "redis_version");
        ensure!(
            version.split('.').next().and_then(|major| major.parse::<u32>().ok()) >= Some(REDIS_VERSION_MIN),
            "the target {address} has version {version:?}, and the export needs Redis {REDIS_VERSION_MIN} or later, or Valkey; upgrade it"
        );
        match [field(&info, "redis_mode"), field(&info, "server_mode")].concat().as_str() {
            "cluster" => bail!(
                "the target {address} is a cluster, where no transaction spans slots; export to a single server, and move its keys \
                 with `redis-cli --cluster import`"
            ),
            "sentinel" => bail!("the target {address} is a Sentinel; name its master"),
            _ => {}
        }
        let probe = server.try_ask(0, command([&"HPEXPIRETIME", &cursor::KEY]))?;
        let mut target = Self {
            fetcher: Fetcher::new(server)?,
            has_field_expiry: !probe.text().starts_with("ERR unknown command"),
            home,
            stored: None,
            queued: Vec::new(),
            queued_bytes: 0,
            selected: home,
            clock: (0, Instant::now()),
        };
        target.check_settings()?;
        target.key_count(home)?;
        target.stored = target.watch_cursor()?;
        Ok(target)
    }

    /// Fails if the target would lose or reject keys.
    pub(super) fn check_settings(&mut self) -> anyhow::Result<()> {
        let server = &mut self.fetcher.server;
        let info = [server.info("memory")?, server.info("replication")?].concat();
        let (address, policy) = (server.address(), field(&info, "maxmemory_policy"));
        ensure!(field(&info, "role") != "slave", "the target {address} is a replica; name its primary");
        ensure!(
            matches!(field(&info, "maxmemory"), "0" | "") || policy == "noeviction",
            "the target {address} evicts keys by {policy:?}; run CONFIG SET maxmemory-policy noeviction there until the switch, and add --replace if it has evicted exported keys"
        );
        Ok(())
    }

    /// `None` if the target has no cursor, or another value under its key.
    pub(super) fn cursor(&self) -> Option<Cursor> {
        serde_json::from_slice(self.stored.as_ref()?).ok()
    }

    pub(super) fn is_cursor(&self, database: u32, key: &[u8]) -> bool {
        database == self.home && key == cursor::KEY.as_bytes()
    }

    pub(super) fn key_count(&mut self, database: u32) -> anyhow::Result<u64> {
        let counted = self.fetcher.server.key_count(database);
        counted.with_context(|| {
            format!("cannot use database {database} of the target (--bucket DATABASE=NAME chooses another)")
        })
    }

    /// The Unix millisecond by the clock of the target, which decides when its keys expire.
    pub(super) fn now_ms(&self) -> u64 {
        self.clock.0 + self.clock.1.elapsed().as_millis() as u64
    }

    /// Adds a command to the next transaction.
    pub(super) fn queue(&mut self, database: u32, words: Command) {
        if std::mem::replace(&mut self.selected, database) != database {
            self.queued.push(command([&"SELECT", &database.to_string()]));
        }
        self.queue_for_server(words);
    }

    /// As [`Self::queue`], for a command that concerns no database.
    pub(super) fn queue_for_server(&mut self, words: Command) {
        self.queued_bytes += bytes_of(&words);
        self.queued.push(words);
    }

    /// Runs the queued commands and stores the cursor, in one transaction.
    pub(super) fn commit(&mut self, cursor: &Cursor) -> anyhow::Result<()> {
        let value = Bytes::from(serde_json::to_vec(cursor)?);
        self.queue(self.home, command([&"SET", &cursor::KEY, &value]));
        self.execute()?;
        self.stored = Some(value);
        Ok(())
    }

    pub(super) fn remove_cursor(&mut self) -> anyhow::Result<()> {
        self.queue(self.home, command([&"DEL", &cursor::KEY]));
        self.execute()
    }

    fn execute(&mut self) -> anyhow::Result<()> {
        const OVERTAKEN: &str = "another export or client has changed the cursor in the target, or the target has evicted it; stop that one, or turn eviction off";
        let commands = std::mem::take(&mut self.queued);
        self.queued_bytes = 0;
        ensure!(self.watch_cursor()? == self.stored, OVERTAKEN);
        let connection = self.fetcher.server.connection(self.home)?;
        // Without its MULTI, each command would run alone.
        connection.send(&[["MULTI"]]).map_err(broken)?;
        accepted(connection.receive().map_err(broken)?, &command([&"MULTI"]))?;
        connection.send(&commands).map_err(broken)?;
        connection.send(&[["EXEC"]]).map_err(broken)?;
        for words in &commands {
            accepted(connection.receive().map_err(broken)?, words)?;
        }
        let results = accepted(connection.receive().map_err(broken)?, &command([&"EXEC"]))?;
        ensure!(results != Reply::Nil, OVERTAKEN);
        results
            .items()
            .into_iter()
            .zip(&commands)
            .try_for_each(|(result, words)| accepted(result, words).map(drop))
    }

    /// Returns the cursor, and lets the next transaction fail if it changes. Also reads the clock.
    fn watch_cursor(&mut self) -> anyhow::Result<Option<Bytes>> {
        let questions =
            [command([&"WATCH", &cursor::KEY]), command([&"MGET", &cursor::KEY]), command([&"TIME"])];
        let replies = self.fetcher.server.ask_all(self.home, &questions)?;
        let [_, stored, time] = replies.try_into().ok().context("a command has no reply")?;
        let numbers: Vec<u64> = time.items().iter().filter_map(|number| number.text().parse().ok()).collect();
        let [seconds, micros] = numbers.try_into().ok().context("the target's reply to TIME is invalid")?;
        self.clock = (seconds.saturating_mul(1000).saturating_add(micros / 1000), Instant::now());
        Ok(stored.items().pop().filter(|stored| *stored != Reply::Nil).map(Reply::bytes))
    }
}

/// The reply to a command, unless it is an error.
fn accepted(reply: Reply, words: &Command) -> anyhow::Result<Reply> {
    let reply = lasting(reply)?;
    if !matches!(reply, Reply::Error(_)) {
        return Ok(reply);
    }
    // The protocol has no kind for a transaction that is aborted for lack of memory.
    if reply.is_error("OOM") || reply.is_error("EXECABORT") && reply.text().contains("OOM") {
        bail!("the target is full; raise its maxmemory");
    }
    let named: Vec<String> = words.iter().take(2).map(|word| quoted(word)).collect();
    bail!("the target refuses {}: {}", named.join(" "), reply.text())
}

/// Empty if INFO has no such line.
fn field<'i>(info: &'i [(String, String)], name: &str) -> &'i str {
    info.iter().find(|(own, _)| own == name).map_or("", |(_, value)| value)
}
