//! The commands of the Redis ports. The file of a command contains its row of the command table and its handler.

mod acks;
mod acl;
mod channels;
mod client;
mod cluster;
mod collections;
mod config;
mod connection;
mod context;
pub(crate) mod databases;
mod describe;
mod function_scope;
pub(crate) mod functions;
mod info;
mod keys;
pub(crate) mod keyspace;
mod latency;
mod memory;
pub(crate) mod missing;
pub(crate) mod responder;
mod role;
mod row;
mod scripts;
mod sentinel;
mod server;
mod services;
mod size_limit;
mod slow_log;
mod snapshot;
mod tracking;
mod transactions;
mod unknown;

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use parking_lot::Mutex;
use slipring_formats::resp::{Command, decimal};
use slipring_node::{Builder, ServiceCommand};

use super::executor;
use super::executor::keyless::{Context, Keyless};
use super::session::{Handler, Session};
use super::spec::catalogue::Catalogue;
use super::spec::flags::ANY_TIME;
use super::spec::{CommandGroup, Spec};
use row::{Row, row};
pub use services::InvalidCommand;

/// The most bytes of an argument that are compared with keywords or shown in an error. No keyword is longer.
const WORD_BYTES_MAX: usize = 128;

const SYNTAX: &str = "ERR syntax error";
const NOT_INTEGER: &str = "ERR value is not an integer or out of range";

const FILES: &[(CommandGroup, &[Row])] = &[
    (CommandGroup::Generic, keys::ROWS),
    (CommandGroup::PubSub, channels::ROWS),
    (CommandGroup::Connection, connection::ROWS),
    (CommandGroup::Connection, client::ROWS),
    (CommandGroup::Connection, acks::ROWS),
    (CommandGroup::Server, keyspace::SERVER_ROWS),
    (CommandGroup::Generic, keyspace::GENERIC_ROWS),
    (CommandGroup::Server, databases::SERVER_ROWS),
    (CommandGroup::Generic, databases::GENERIC_ROWS),
    (CommandGroup::Server, server::ROWS),
    (CommandGroup::Server, acl::ROWS),
    (CommandGroup::Server, config::ROWS),
    (CommandGroup::Server, describe::ROWS),
    (CommandGroup::Server, latency::ROWS),
    (CommandGroup::Server, memory::ROWS),
    (CommandGroup::Server, slow_log::ROWS),
    (CommandGroup::Server, sentinel::ROWS),
    (CommandGroup::Server, snapshot::ROWS),
    (CommandGroup::Cluster, cluster::ROWS),
    (CommandGroup::Transactions, transactions::ROWS),
    (CommandGroup::Scripting, scripts::ROWS),
    (CommandGroup::Scripting, functions::ROWS),
];

/// The handlers of the commands that every server has, by id.
static HANDLERS: LazyLock<Vec<Handler>> = LazyLock::new(|| {
    let mut handlers = Vec::new();
    read_rows(&mut handlers);
    handlers
});

/// The catalogues of this process, by the commands of their services. Most nodes have the same ones.
static CATALOGUES: Mutex<BTreeMap<Vec<(usize, usize)>, &'static Catalogue>> = Mutex::new(BTreeMap::new());

fn read_rows(handlers: &mut Vec<Handler>) -> (Vec<Spec>, [Spec; 2]) {
    let mut specs = Vec::new();
    for (group, rows) in FILES {
        specs.extend(rows.iter().map(|row| row.read(*group, None, handlers)));
    }
    collections::add(&mut specs, handlers);
    (
        specs,
        [&unknown::COMMAND, &unknown::SUBCOMMAND].map(|row| row.read(CommandGroup::Server, None, handlers)),
    )
}

/// The commands of a server, with those of the node's services.
///
/// The catalogue stays in memory until the process ends.
///
/// # Errors
/// A service's command is invalid, or its name is taken.
pub(crate) fn catalogue(services: &[ServiceCommand]) -> Result<&'static Catalogue, InvalidCommand> {
    let mut catalogues = CATALOGUES.lock();
    let ids: Vec<_> = services.iter().map(|command| command.id).collect();
    if let Some(known) = catalogues.get(&ids) {
        return Ok(known);
    }
    let mut handlers = Vec::new();
    let (mut specs, refusing) = read_rows(&mut handlers);
    for (command, id) in services.iter().zip(handlers.len()..) {
        services::add(&mut specs, Box::leak(Box::new(command.clone())), id)?;
    }
    services::check_names(&specs)?;
    let catalogue: &Catalogue = Box::leak(Box::new(Catalogue::new(specs, refusing)));
    catalogues.insert(ids, catalogue);
    Ok(catalogue)
}

/// The commands of the Sentinel port. They have the same ids as on the other ports.
pub(crate) fn sentinel_catalogue(is_anonymous: bool) -> &'static Catalogue {
    fn build(is_anonymous: bool) -> Catalogue {
        let (mut specs, refusing) = read_rows(&mut Vec::new());
        sentinel::restrict(&mut specs, is_anonymous);
        Catalogue::new(specs, refusing)
    }
    static WITH_LOGIN: LazyLock<Catalogue> = LazyLock::new(|| build(false));
    static ANONYMOUS: LazyLock<Catalogue> = LazyLock::new(|| build(true));
    if is_anonymous { &ANONYMOUS } else { &WITH_LOGIN }
}

/// Lets a node run the commands for collections and the scripts of its shards. Every node of a cluster needs this, also one without a
/// Redis port.
#[must_use]
pub fn install(builder: Builder) -> Builder {
    executor::install(builder, |services| catalogue(services).ok(), keyless_of)
}

/// The handler of a row that belongs to no service.
pub(crate) fn handler(session: &Session, spec: &Spec, words: &[Bytes]) -> Handler {
    match *HANDLERS.get(spec.id).expect("each row has a handler") {
        Handler::Script(_) if scripts::must_fetch(session, spec, words) => scripts::FETCH_AND_EVAL,
        handler => handler,
    }
}

/// The function of a row without keys, if scripts can call it.
fn keyless_of(spec: &Spec) -> Option<Keyless> {
    match *HANDLERS.get(spec.id)? {
        Handler::Anywhere(run) => Some(Keyless::Now(run)),
        Handler::WaitAnywhere(run) => Some(Keyless::Wait(run)),
        _ => None,
    }
}

/// An argument by its index. Handlers run only if the number of arguments matches the arity.
fn argument(command: &[Bytes], at: usize) -> Bytes {
    command.get(at).cloned().unwrap_or_default()
}

/// An argument in lower case, for comparisons. Empty if it is absent.
fn word(command: &[Bytes], at: usize) -> String {
    String::from_utf8_lossy(shown(command.get(at).map(AsRef::as_ref).unwrap_or_default()))
        .to_ascii_lowercase()
}

/// The beginning of an argument for an error, up to the first NUL, as in Redis.
fn shown(bytes: &[u8]) -> &[u8] {
    let beginning = bytes.get(..WORD_BYTES_MAX).unwrap_or(bytes);
    beginning.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Parses an integer argument. Replies with an error if it is invalid.
fn number(session: &mut Session, command: &Command, at: usize) -> Option<i64> {
    let number = command.get(at).and_then(|argument| decimal(argument));
    if number.is_none() {
        session.writer.error(NOT_INTEGER);
    }
    number
}

/// Refuses a subcommand with too many arguments, with the error of Redis.
fn too_many(context: &mut dyn Context, command: &[Bytes]) {
    let (family, sub) = (argument(command, 0).to_ascii_uppercase(), argument(command, 1));
    let parts = [
        b"ERR unknown subcommand or wrong number of arguments for '",
        shown(&sub),
        b"'. Try ",
        shown(&family),
        b" HELP.",
    ];
    context.writer().error(parts.concat());
}

/// Replies with the subcommands of a command, for its HELP.
fn help(context: &mut dyn Context, command: &[Bytes]) {
    let family = context.catalogue().named(&argument(command, 0));
    let title = format!(
        "{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        word(command, 0).to_uppercase()
    );
    let mut lines = vec![title];
    for sub in family.into_iter().flat_map(|family| &family.subcommands) {
        lines.push(format!("{} {}", sub.word().to_uppercase(), sub.grammar).trim_end().to_owned());
        lines.push(format!("    {}", sub.summary));
    }
    context.writer().simples(&lines);
}

/// The row of a HELP subcommand.
const fn help_row(flags: u64, since: &'static str) -> Row {
    row("help", "", flags | ANY_TIME, Handler::Anywhere(help), (since, "Lists the subcommands."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(line: &str) -> Command {
        line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
    }

    #[test]
    fn command_is_found_in_any_case() {
        let catalogue = catalogue(&[]).expect("the table is valid");
        assert!(catalogue.all().is_sorted_by(|one, other| one.name < other.name), "names are unique");
        for spec in catalogue.all().iter().flat_map(Spec::with_subcommands) {
            let mixed = spec.name.to_uppercase().replace('|', " ");
            assert_eq!(catalogue.find(&command(&mixed)).id, spec.id, "{mixed}");
            assert_eq!(
                (catalogue.named(spec.name.as_bytes()).map(|spec| spec.id), catalogue.name_of(spec.id)),
                (Some(spec.id), &*spec.name)
            );
        }
        for unknown in ["nope", "", "get\0", "a-name-of-more-than-sixteen", "get|x"] {
            assert_eq!(catalogue.find(&command(unknown)).name, unknown::COMMAND_NAME, "{unknown}");
        }
        assert_eq!(catalogue.find(&command("client nope")).name, unknown::SUBCOMMAND_NAME);
    }

    #[test]
    fn command_has_a_summary() {
        for spec in catalogue(&[]).expect("the table is valid").all().iter().flat_map(Spec::with_subcommands)
        {
            let (name, summary) = (&spec.name, spec.summary);
            assert!(summary.ends_with('.') && summary.len() < 110, "{name}: {summary}");
            assert_eq!(spec.since.split('.').filter(|part| part.parse::<u8>().is_ok()).count(), 3, "{name}");
        }
    }
}
