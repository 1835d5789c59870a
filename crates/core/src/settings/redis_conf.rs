//! Translates a `redis.conf` or `valkey.conf` into settings.
//!
//! Invariant: each directive is obeyed, reported as ignored, or rejected. One that restricts access is never ignored, and so an
//! unknown one is rejected.

mod syntax;
mod users;

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use slipring_input::address::REDIS_PORT;
use slipring_local::grammar::HOST;
use slipring_model::bucket::{Eviction, LimitScope, SizeLimit};
use slipring_model::{KeyEvents, limits};
use slipring_node::SettingError;
use slipring_ring::DATABASES_MAX;
use slipring_storage::DataDir;

use super::file::Content;
use super::variables::nearest;
use super::{CLUSTER_PORT_OFFSET, DATA_FOLDER, Settings};
use syntax::{Directive, Directives, statements};
use users::DeclaredUsers;

/// The directives of Redis 3 to 8.8 and of Valkey 9.1. Before you add one that restricts access, obey or reject it below.
const KNOWN: &str = include_str!("redis_conf/directives.txt");

const REJECTED: [(&str, &str); 2] = [
    (
        "loadmodule",
        "is not supported: a node runs no modules; remove the line if no program needs the module",
    ),
    ("sentinel", "belongs to a Sentinel; pass the file of the Redis server, and add --sentinel-port"),
];
/// These are rejected if TLS is on.
const REJECTED_WITH_TLS: [(&str, &str); 3] = [
    ("tls-ciphers", FIXED_CIPHERS),
    ("tls-ciphersuites", FIXED_CIPHERS),
    ("tls-key-file-pass", "is not supported; decrypt the key with `openssl pkey`, and remove the line"),
];
const FIXED_CIPHERS: &str = "is not supported: a node offers AES-GCM and ChaCha20 with forward secrecy; remove the line to accept that";

/// The parts of the file that no flag expresses. Empty without such a file.
#[derive(Clone, Debug, Default)]
pub(crate) struct RedisConf {
    /// Whether the node has such a file.
    pub(crate) is_given: bool,
    pub(crate) users: DeclaredUsers,
    pub(crate) key_events: KeyEvents,
    /// The limit for the databases of a new cluster, if the file makes Redis evict.
    pub(crate) size_limit: Option<SizeLimit>,
    /// Where the node differs from the file.
    notes: Vec<String>,
    /// The files in which Redis may have saved its data, the most recent first.
    saved: Vec<PathBuf>,
    /// The places of `replicaof`, `protected-mode yes` and `port 0`, which depend on the flags.
    replica_at: Option<String>,
    /// Whether the file has `replica-read-only no`.
    is_writable_replica: bool,
    protected_at: Option<String>,
    closed_at: Option<String>,
}

struct Reader {
    directives: Directives,
    content: Content,
}

/// Whether a text that is not valid TOML was meant for Redis. Otherwise the error of TOML helps more.
pub(super) fn is_meant(path: &Path, text: &str) -> bool {
    let is_assignment =
        |line: &str| line.split_once('=').is_some_and(|(key, _)| !key.trim().contains([' ', '\t']));
    let is_directive =
        |line: &str| line.split_whitespace().next().is_some_and(|name| is_known(&name.to_lowercase()));
    let has_extension = |wanted: &str| path.extension().is_some_and(|own| own == wanted);
    !has_extension("toml")
        && !statements(text).next().is_some_and(|(_, line)| is_assignment(line))
        && (has_extension("conf") || statements(text).any(|(_, line)| is_directive(line)))
}

pub(super) fn read(path: &Path, text: &str) -> anyhow::Result<Content> {
    let mut reader = Reader { directives: Directives::of(path, text)?, content: Content::default() };
    if let Some(line) = reader.directives.unused.iter().find(|line| !is_known(&line.name)) {
        // The word may be the rest of a password.
        let hint = nearest(&line.name, KNOWN.split_whitespace()).map(|name| format!("did you mean {name}?"));
        bail!(
            "{}: the directive is unknown; {}",
            line.place,
            hint.as_deref().unwrap_or("correct or remove the line")
        );
    }
    reader.reject(&REJECTED)?;
    reader.address(path)?;
    reader.ports()?;
    reader.socket()?;
    reader.access()?;
    let has_log = reader.take_if_on("appendonly")?.is_some();
    reader.files(has_log)?;
    reader.memory()?;
    reader.databases(path)?;
    reader.clients()?;
    reader.note_ignored(path);
    reader.content.redis_conf.is_given = true;
    Ok(reader.content)
}

fn is_known(name: &str) -> bool {
    KNOWN.split_whitespace().any(|known| known == name)
}

impl RedisConf {
    /// Rejects lines that contradict the other sources of settings.
    pub(super) fn check(&self, settings: &Settings) -> anyhow::Result<()> {
        let has_password_file = !settings.initial_password_file.as_os_str().is_empty();
        ensure!(
            !has_password_file || !self.users.need_login,
            SettingError::new(
                "initial_password_file",
                "and the Redis configuration both set the login of the user default; remove one of them"
            )
        );
        if let Some(place) = &self.closed_at {
            let has_other_port = settings.is_set("redis_cluster_port") || settings.sentinel_port.0.is_some();
            ensure!(
                !has_other_port,
                "{place}: port 0 turns TCP off, which Sentinel and cluster clients need; set a port there, or with --redis-port"
            );
            ensure!(
                settings.has_unix_socket(),
                "{place}: port 0 turns TCP off, and there is no line unixsocket; add one, or set a port there or with --redis-port"
            );
        }
        if let Some(place) = &self.protected_at {
            ensure!(
                !settings.is_reachable() || !settings.insecure || self.users.need_login || has_password_file,
                "{place}: protected-mode forbids clients of other machines without a password; add requirepass, or set it to no"
            );
        }
        if let Some(place) = &self.replica_at {
            ensure!(
                settings.join.iter().any(|source| !source.is_empty())
                    || settings.folder().is_some_and(DataDir::is_used),
                "{place}: replicaof marks a replica, but this node would found a separate cluster; add --join with the node \
                 that replaces the primary, and remove the line"
            );
            ensure!(
                self.is_writable_replica,
                "{place}: replicaof makes Redis reject writes, but every node accepts them; limit its clients with `user` \
                 lines, and remove the line or set `replica-read-only no`"
            );
        }
        Ok(())
    }

    /// Notes that a flag or a variable sets the port.
    pub(super) fn override_port(&mut self) {
        self.closed_at = None;
    }

    /// Whether the file has `port 0`.
    pub(super) fn closes_tcp(&self) -> bool {
        self.closed_at.is_some()
    }

    /// What the operator should know before clients use the node.
    pub(crate) fn notes(&self) -> impl Iterator<Item = String> {
        let waiting = self.saved.iter().find(|path| path.exists()).map(|path| {
            let path = path.display();
            format!("{path} contains data of Redis, which a node does not load; run `slipring import {path} --databases all` once, then move it away")
        });
        self.notes.iter().cloned().chain(waiting)
    }
}

impl Reader {
    fn set(&mut self, setting: &str, value: impl ToString, line: &Directive) -> anyhow::Result<()> {
        self.content.layer.set(setting, &[value.to_string()]).map_err(|problem| line.error(problem))?;
        self.content.places.insert(setting.to_owned(), line.place.clone());
        Ok(())
    }

    fn set_at_most(&mut self, setting: &str, most: u64, line: &Directive) -> anyhow::Result<()> {
        let number = line.number()?;
        if number > most {
            self.note(line, &format!("is lowered to {most}, the most that a node supports"));
        }
        self.set(setting, number.min(most), line)
    }

    fn set_path(&mut self, setting: &str, line: &Directive) -> anyhow::Result<()> {
        let path = self.directives.folder.join(line.text()?);
        self.set(setting, path.display(), line)
    }

    fn note(&mut self, line: &Directive, text: &str) {
        self.content.redis_conf.notes.push(line.error(text).to_string());
    }

    fn note_on_file(&mut self, path: &Path, text: &str) {
        self.content.redis_conf.notes.push(format!("{}: {text}", path.display()));
    }

    fn reject(&mut self, reasons: &[(&str, &str)]) -> anyhow::Result<()> {
        for (name, reason) in reasons {
            if let Some(line) = self.directives.take_unless_empty(name) {
                return Err(line.error(reason));
            }
        }
        Ok(())
    }

    fn take_if_on(&mut self, name: &str) -> anyhow::Result<Option<Directive>> {
        let Some(line) = self.directives.take(name) else { return Ok(None) };
        Ok(line.is_yes()?.then_some(line))
    }

    /// A node listens on one address. Its peers must reach it, so loopback is the last choice.
    fn address(&mut self, path: &Path) -> anyhow::Result<()> {
        self.content.redis_conf.replica_at = self
            .directives
            .take("replicaof")
            .filter(|line| !line.arguments.first().is_some_and(|host| host.eq_ignore_ascii_case(b"no")))
            .map(|line| line.place);
        if let Some(line) = self.directives.take("replica-read-only") {
            self.content.redis_conf.is_writable_replica = !line.is_yes()?;
        }
        for name in ["replica-announce-ip", "cluster-announce-ip"] {
            if let Some(line) = self.directives.take_unless_empty(name) {
                self.set("advertise", line.text()?, &line)?;
            }
        }
        let Some(line) = self.directives.take("bind") else {
            self.note_on_file(
                path,
                "without a line `bind` or the flag --bind, the node listens only on loopback",
            );
            return Ok(());
        };
        let mut addresses = Vec::new();
        for word in &line.arguments {
            let word = String::from_utf8_lossy(word);
            let is_optional = word.starts_with('-');
            let host = match word.trim_start_matches('-') {
                "*" => "0.0.0.0",
                "::*" => "::",
                host => host,
            };
            match (HOST.read)(host) {
                Ok(address) => addresses.push((is_optional, address)),
                Err(_) if is_optional => {}
                Err(problem) => return Err(line.error(problem)),
            }
        }
        let best =
            addresses.iter().min_by_key(|(is_optional, address)| (*is_optional, address.is_loopback()));
        let (_, address) = best.ok_or_else(|| line.error("needs an address, such as 127.0.0.1"))?;
        if line.arguments.len() > 1 {
            self.note(&line, &format!("has several addresses, of which the node takes only {address}"));
        }
        self.set("bind", address, &line)
    }

    fn ports(&mut self) -> anyhow::Result<()> {
        let mut source = self.directives.take("port");
        let mut port = source.as_ref().map_or(Ok(REDIS_PORT), Directive::port)?;
        if let Some(line) = self.directives.take("tls-port")
            && line.port()? != 0
        {
            if port != 0 {
                self.note(
                    &line,
                    &format!("replaces port {port}; --tls optional also admits clients without TLS there"),
                );
            }
            self.tls(&line)?;
            port = line.port()?;
            source = Some(line);
        }
        if port == 0 {
            self.content.redis_conf.closed_at = source.map(|line| line.place);
        } else if let Some(line) = self.take_if_on("cluster-enabled")? {
            let plain = u32::from(port) + u32::from(CLUSTER_PORT_OFFSET);
            self.note(
                &line,
                &format!("gives port {port} to cluster clients, and port {plain} to all others"),
            );
            self.set("redis_cluster_port", port, &line)?;
            self.set("redis_port", plain, &line)?;
        } else if let Some(line) = source {
            self.set("redis_port", port, &line)?;
        }
        Ok(())
    }

    fn socket(&mut self) -> anyhow::Result<()> {
        let Some(line) = self.directives.take_unless_empty("unixsocket") else { return Ok(()) };
        self.set_path("unix_socket", &line)?;
        if let Some(line) = self.directives.take_unless_empty("unixsocketgroup") {
            self.set("unix_socket_group", line.text()?, &line)?;
        }
        // With 0, Redis leaves the permissions to the umask, which usually admits only the owner.
        if let Some(line) = self.directives.take("unixsocketperm")
            && line.text()?.parse() != Ok(0_u32)
        {
            self.set("unix_socket_mode", line.text()?, &line)?;
        }
        Ok(())
    }

    fn tls(&mut self, port: &Directive) -> anyhow::Result<()> {
        self.reject(&REJECTED_WITH_TLS)?;
        if let Some(line) = self.directives.take_unless_empty("tls-protocols") {
            let allowed = line.text()?.to_lowercase();
            ensure!(
                allowed.contains("tlsv1.2") && allowed.contains("tlsv1.3"),
                line.error("excludes a version that a node offers; set \"TLSv1.2 TLSv1.3\" to accept both")
            );
        }
        for (name, setting) in [("tls-cert-file", "tls_cert"), ("tls-key-file", "tls_key")] {
            let line = self.directives.take_unless_empty(name);
            self.set_path(setting, &line.ok_or_else(|| port.error(format!("needs a line {name}")))?)?;
        }
        // Redis demands a certificate from each client by default.
        let demand = self.directives.take("tls-auth-clients");
        if demand.map_or(Ok("yes"), |line| line.choice(&["yes", "no", "optional"]))? == "yes" {
            let line = self.directives.take_unless_empty("tls-ca-cert-file").ok_or_else(|| {
                port.error(
                    "needs the authorities of clients in one tls-ca-cert-file, or `tls-auth-clients no`",
                )
            })?;
            self.set_path("tls_client_ca", &line)?;
        }
        Ok(())
    }

    fn access(&mut self) -> anyhow::Result<()> {
        self.content.redis_conf.protected_at = self.take_if_on("protected-mode")?.map(|line| line.place);
        // No client of a node can load a module, or change a path.
        self.directives.take("enable-module-command");
        self.directives.take("enable-protected-configs");
        let conf = &mut self.content.redis_conf;
        conf.users = DeclaredUsers::read(&mut self.directives)?;
        if !conf.users.disabled.is_empty() {
            let commands = Vec::from_iter(conf.users.disabled.iter().cloned()).join(" ");
            conf.notes.push(format!("no user can run on this node, under any name: {commands}"));
        }
        Ok(())
    }

    fn files(&mut self, has_log: bool) -> anyhow::Result<()> {
        let folder = self.directives.folder.clone();
        if let Some(line) = self.directives.take("dir") {
            self.set("data", folder.join(DATA_FOLDER).display(), &line)?;
        }
        for (name, default, is_written) in [
            ("appenddirname", "appendonlydir", has_log),
            ("appendfilename", "appendonly.aof", has_log),
            ("dbfilename", "dump.rdb", true),
        ] {
            let line = self.directives.take_unless_empty(name);
            let path = folder.join(line.as_ref().map_or(Ok(default), Directive::text)?);
            self.content.redis_conf.saved.extend(is_written.then_some(path));
        }
        Ok(())
    }

    fn memory(&mut self) -> anyhow::Result<()> {
        let limit = self.directives.take("maxmemory");
        let bytes = limit.as_ref().map_or(Ok(0), Directive::size)?;
        let max_bytes = NonZeroU64::new(bytes.min(SizeLimit::BYTES_MAX));
        if let Some(line) = self.directives.take("maxmemory-policy") {
            let eviction = Eviction::named(&line.text()?.to_lowercase())
                .ok_or_else(|| line.error("must be noeviction, or a policy such as allkeys-lru"))?;
            if eviction != Eviction::Never && max_bytes.is_none() {
                self.note(&line, "is ignored without maxmemory, as in Redis");
            } else if eviction != Eviction::Never {
                self.content.redis_conf.size_limit =
                    Some(SizeLimit { max_bytes, eviction, scope: LimitScope::Shared });
                let name = eviction.name();
                let text = format!(
                    "makes the strong databases of a new cluster evict by {name} once they have {bytes} bytes together; an \
                     existing cluster keeps its buckets as they are, and --default-preset cache gives caches in memory"
                );
                self.note(&line, &text);
            }
        }
        if let Some(line) = limit {
            self.set("memory_limit", bytes, &line)?;
            if bytes > 0 && self.content.redis_conf.size_limit.is_none() {
                self.note(&line, "limits only buckets in memory; the databases are on the disk");
            }
        }
        Ok(())
    }

    fn databases(&mut self, path: &Path) -> anyhow::Result<()> {
        if let Some(line) = self.directives.take("databases") {
            ensure!(line.number()? > 0, line.error("must be at least 1"));
            self.set_at_most("databases", DATABASES_MAX.into(), &line)?;
        }
        let whole_file = Directive {
            name: "profile".to_owned(),
            arguments: Vec::new(),
            place: path.display().to_string(),
        };
        self.set("profile", "redis", &whole_file)
    }

    fn clients(&mut self) -> anyhow::Result<()> {
        for (name, setting) in [("timeout", "redis_timeout_s"), ("tcp-keepalive", "tcp_keepalive_s")] {
            if let Some(line) = self.directives.take(name) {
                self.set(setting, line.number()?, &line)?;
            }
        }
        if let Some(line) = self.directives.take("maxclients") {
            self.set_at_most("connections", limits::CONNECTIONS_MAX as u64, &line)?;
        }
        if let Some(line) = self.directives.take("notify-keyspace-events") {
            self.content.redis_conf.key_events =
                line.text()?.parse().map_err(|_| line.error("may have only the letters Ag$lshzxeKEtmdn"))?;
        }
        Ok(())
    }

    fn note_ignored(&mut self, path: &Path) {
        let names: BTreeSet<&str> = self.directives.unused.iter().map(|line| line.name.as_str()).collect();
        if !names.is_empty() {
            let text = format!("ignored: {}", Vec::from_iter(names).join(" "));
            self.note_on_file(path, &text);
        }
    }
}
