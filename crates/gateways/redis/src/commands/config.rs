//! CONFIG: settings under their names in Redis. Clients may change some of them until the node stops.

use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_formats::resp::{Command, decimal};
use slipring_model::bucket::Durability;
use slipring_model::{BucketPolicy, KeyEvents, Pattern, UnknownClass, limits};
use slipring_node::Internals;
use slipring_ring::Command::SelectKeyEvents;

use super::info::{durability, memory_limit, memory_policy, selected_policy};
use super::row::{Row, family, row};
use super::size_limit::{self, LimitChange};
use super::{SYNTAX, acl, argument, help_row, shown, word};
use crate::reply::error_text;
use crate::server::Server;
use crate::session::Handler::{Now, Wait};
use crate::session::{Session, View, database};
use crate::spec::flags::{ALL_NODES, ALL_SUCCEEDED, DIFFERS, MANAGES};

pub(super) const ROWS: &[Row] = &[family("config", CONFIG, ("2.0.0", "Shows and changes settings."))];

const CONFIG: &[Row] = &[
    row("get", "parameter...", MANAGES, Wait(get), ("2.0.0", "Returns the settings that match a pattern.")),
    help_row(0, "5.0.0"),
    row("resetstat", "", MANAGES, Now(reset_stats), ("2.0.0", "Resets the statistics.")),
    row(
        "rewrite",
        "",
        MANAGES,
        Now(rewrite),
        ("2.8.0", "Is refused: permanent settings are in the configuration of the node."),
    ),
    row(
        "set",
        "(parameter value)...",
        DIFFERS | MANAGES | ALL_NODES | ALL_SUCCEEDED,
        Wait(set),
        (
            "2.0.0",
            "Changes settings of this node until it stops, and the size limit and `notify-keyspace-events` of all nodes.",
        ),
    ),
];

/// A setting.
struct Setting {
    name: &'static str,
    get: fn(&Session) -> String,
    change: Option<Change>,
}

/// The rule for changes of a setting.
enum Change {
    /// A number in this range.
    Number { range: fn(&Server) -> RangeInclusive<i64>, set: fn(&Server, i64) },
    /// The events of keys that clients receive. All nodes share this setting.
    KeyEvents,
    /// A part of the size limit of the selected database.
    SizeLimit(fn(&BucketPolicy, &str) -> Result<LimitChange, String>),
}

/// A valid change of a setting.
enum Checked {
    /// The setting has this value already.
    Same,
    Number(fn(&Server, i64), i64),
    KeyEvents(KeyEvents),
    SizeLimit(LimitChange),
}

const fn fixed(name: &'static str, get: fn(&Session) -> String) -> Setting {
    Setting { name, get, change: None }
}

const fn open(
    name: &'static str,
    get: fn(&Session) -> String,
    range: fn(&Server) -> RangeInclusive<i64>,
    set: fn(&Server, i64),
) -> Setting {
    Setting { name, get, change: Some(Change::Number { range, set }) }
}

const SECONDS: fn(&Server) -> RangeInclusive<i64> = |_| 0..=i64::from(i32::MAX);
const ANY_NUMBER: fn(&Server) -> RangeInclusive<i64> = |_| 0..=i64::MAX;

static SETTINGS: &[Setting] = &[
    fixed("appendfsync", |session| {
        if durability(session) == Durability::Fsync { "always" } else { "no" }.to_owned()
    }),
    fixed("appendonly", |session| {
        if durability(session) == Durability::None { "no" } else { "yes" }.to_owned()
    }),
    fixed("cluster-enabled", |session| if session.view == View::Cluster { "yes" } else { "no" }.to_owned()),
    fixed("databases", |session| {
        if session.view == View::Cluster { 1 } else { database::count(&session.node.layout()) }.to_string()
    }),
    open(
        "latency-monitor-threshold",
        |session| session.server.settings.latency_ms.load(Relaxed).to_string(),
        ANY_NUMBER,
        |server, ms| server.settings.latency_ms.store(ms.unsigned_abs(), Relaxed),
    ),
    open(
        "maxclients",
        |session| session.server.clients.limit().to_string(),
        |server| 1..=i64::try_from(server.clients.limit_max()).unwrap_or(i64::MAX),
        |server, limit| server.clients.set_limit(usize::try_from(limit).unwrap_or(usize::MAX)),
    ),
    Setting {
        name: "maxmemory",
        get: |session| memory_limit(session).to_string(),
        change: Some(Change::SizeLimit(size_limit::read_max_bytes)),
    },
    fixed("maxmemory-clients", |session| {
        Internals::of(&session.node).client_memory().bytes_max().to_string()
    }),
    Setting {
        name: "maxmemory-policy",
        get: |session| memory_policy(session).to_owned(),
        change: Some(Change::SizeLimit(size_limit::read_eviction)),
    },
    Setting {
        name: "notify-keyspace-events",
        get: |session| session.node.layout().key_events().to_string(),
        change: Some(Change::KeyEvents),
    },
    fixed("proto-max-bulk-len", |_| limits::VALUE_BYTES_MAX.to_string()),
    fixed("replica-read-only", |_| "no".to_owned()),
    fixed("save", |_| String::new()),
    fixed("slave-read-only", |_| "no".to_owned()),
    open(
        "slowlog-log-slower-than",
        |session| session.server.settings.slow_us.load(Relaxed).to_string(),
        |_| -1..=i64::MAX,
        |server, us| server.settings.slow_us.store(us, Relaxed),
    ),
    open(
        "slowlog-max-len",
        |session| session.server.settings.slow_log_entries.load(Relaxed).to_string(),
        ANY_NUMBER,
        |server, entries| server.settings.slow_log_entries.store(entries.unsigned_abs(), Relaxed),
    ),
    open(
        "tcp-keepalive",
        |session| session.server.settings.keepalive_s.load(Relaxed).to_string(),
        SECONDS,
        |server, seconds| server.settings.keepalive_s.store(seconds.unsigned_abs(), Relaxed),
    ),
    open(
        "timeout",
        |session| session.server.settings.timeout_s.load(Relaxed).to_string(),
        SECONDS,
        |server, seconds| server.settings.timeout_s.store(seconds.unsigned_abs(), Relaxed),
    ),
];

fn get<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        let mut are_asked = vec![false; SETTINGS.len()];
        for pattern in command.iter().skip(2) {
            let beginning = pattern.get(..=limits::PATTERN_BYTES_MAX).unwrap_or(pattern);
            match Pattern::read(&beginning.to_ascii_lowercase()) {
                Err(error) => return session.writer.error(format!("ERR {error}")),
                Ok(mut pattern) => {
                    for (is_asked, setting) in are_asked.iter_mut().zip(SETTINGS) {
                        *is_asked |= pattern.matches(setting.name.as_bytes());
                    }
                }
            }
            session.time_slice.step().await;
        }
        let asked = SETTINGS.iter().zip(are_asked).filter(|(_, is_asked)| *is_asked);
        let found: Vec<_> = asked.map(|(setting, _)| (setting.name, (setting.get)(session))).collect();
        session.writer.map(found.len());
        for (name, value) in found {
            session.writer.bulk(name.as_bytes());
            session.writer.bulk(value.as_bytes());
        }
    })
}

/// Changes all given settings, or none.
fn set<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        if command.len() == 4 && word(command, 2) == "requirepass" {
            return acl::require_password(session, &argument(command, 3)).await;
        }
        let changes = match read_changes(session, command.get(2..).unwrap_or_default()) {
            Ok(changes) => changes,
            Err(error) => return session.writer.error(error),
        };
        // The other nodes may refuse these changes, so they come first.
        let of_limit =
            |change: &Checked| if let Checked::SizeLimit(change) = change { Some(*change) } else { None };
        let limit_changes: Vec<_> = changes.iter().filter_map(of_limit).collect();
        if !limit_changes.is_empty() {
            let change = size_limit::apply(&session.node, session.database.number(), &limit_changes);
            if let Err(error) = acl::authored(session.choices.login.caller().cloned(), change).await {
                return session.writer.error(error_text(&error));
            }
        }
        for change in &changes {
            if let Checked::KeyEvents(selected) = change
                && *selected != session.node.layout().key_events()
                && let Err(error) = session.node.propose(SelectKeyEvents { selected: *selected }).await
            {
                return session.writer.error(error_text(&error));
            }
        }
        for change in changes {
            if let Checked::Number(set, value) = change {
                set(&session.server, value);
            }
        }
        session.writer.ok();
    })
}

fn read_changes(session: &Session, pairs: &[Bytes]) -> Result<Vec<Checked>, Vec<u8>> {
    if !pairs.len().is_multiple_of(2) {
        return Err(SYNTAX.into());
    }
    let (mut names, mut changes) = (Vec::new(), Vec::new());
    for [name, value] in pairs.as_chunks().0 {
        let found = SETTINGS.iter().find(|setting| name.eq_ignore_ascii_case(setting.name.as_bytes()));
        let Some(setting) = found else {
            let parts = [b"ERR Unknown option or number of arguments for CONFIG SET - '", shown(name), b"'"];
            return Err(parts.concat());
        };
        let name = setting.name;
        let is_double = names.contains(&name);
        let change =
            if is_double { Err("duplicate parameter".to_owned()) } else { checked(session, setting, value) };
        changes.push(change.map_err(|why| {
            format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}").into_bytes()
        })?);
        names.push(name);
    }
    Ok(changes)
}

/// Checks the new value of a setting. A fixed setting accepts only its current value.
fn checked(session: &Session, setting: &Setting, value: &[u8]) -> Result<Checked, String> {
    let text = String::from_utf8_lossy(value);
    let is_same = (setting.get)(session).eq_ignore_ascii_case(&text);
    let (range, set) = match &setting.change {
        Some(Change::Number { range, set }) => (range, set),
        Some(Change::KeyEvents) => {
            return text.parse().map(Checked::KeyEvents).map_err(|error: UnknownClass| error.to_string());
        }
        None | Some(Change::SizeLimit(_)) if is_same => return Ok(Checked::Same),
        Some(Change::SizeLimit(read)) => {
            let policy = selected_policy(session).ok_or("the database has no bucket; SELECT another one")?;
            return read(&policy, &text).map(Checked::SizeLimit);
        }
        // Test suites send this to spare the disk. They lose nothing if the bucket keeps its log.
        None if setting.name == "appendonly" && text.eq_ignore_ascii_case("no") => return Ok(Checked::Same),
        None if setting.name.starts_with("append") => {
            return Err("can't set immutable config: it follows from the durability of the bucket, see `slipring bucket convert --help`".to_owned());
        }
        None => {
            return Err("can't set immutable config: it is a setting of the node or of its buckets, see `slipring config`".to_owned());
        }
    };
    let range = range(&session.server);
    match decimal(value) {
        None => Err("argument couldn't be parsed into an integer".to_owned()),
        Some(number) if range.contains(&number) => Ok(Checked::Number(*set, number)),
        Some(_) => Err(format!("argument must be between {} and {} inclusive", range.start(), range.end())),
    }
}

fn reset_stats(session: &mut Session, _command: &Command) {
    session.server.stats.reset();
    session.writer.ok();
}

fn rewrite(session: &mut Session, _command: &Command) {
    session.writer.error("ERR The server is running without a config file");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_sorted_and_unique() {
        assert!(SETTINGS.is_sorted_by(|one, other| one.name < other.name));
    }
}
