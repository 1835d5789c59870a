//! CLIENT: manages the connections of clients.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use slipring_formats::resp::{Command, decimal};
use slipring_model::NodeId;
use slipring_node::{Held, Internals};
use tokio::time::Instant;

use super::row::{Row, family, row};
use super::{SYNTAX, argument, help_row, number, shown, too_many, tracking, word};
use crate::executor::message::SIZE_LIMIT_FLAGS_LEVEL;
use crate::reply::error_text;
use crate::server::clients::{Client, SHORT_NAME_BYTES};
use crate::server::pause::Span;
use crate::server::peers::{self, Question};
use crate::server::reports::Closing;
use crate::server::{Server, shares_clients};
use crate::session::Handler::{Now, Wait};
use crate::session::{ReplyMode, Session, View};
use crate::spec::flags::{DIFFERS, MANAGES, PLAIN, VARYING};

pub(super) const ROWS: &[Row] = &[family("client", CLIENT, ("2.4.0", "Manages the connections of clients."))];

const CLIENT: &[Row] = &[
    row(
        "caching",
        "(YES | NO)",
        PLAIN,
        Now(tracking::caching),
        ("6.0.0", "Decides whether the node tracks the keys of the next command."),
    ),
    row(
        "capa",
        "capability...",
        PLAIN,
        Now(accept),
        ("7.4.0", "Is accepted: the node needs no capabilities of clients."),
    ),
    row("getname", "", PLAIN, Now(name), ("2.6.9", "Returns the name of the connection.")),
    row(
        "getredir",
        "",
        PLAIN,
        Now(tracking::redirection),
        ("6.0.0", "Returns the id of the client that gets the messages; 0 is the client itself, -1 is none."),
    ),
    help_row(0, "5.0.0"),
    row("id", "", PLAIN, Now(id), ("5.0.0", "Returns the id of the connection.")),
    row("info", "", PLAIN | VARYING, Now(info), ("6.2.0", "Describes the connection.")),
    row(
        "kill",
        "(address | (ID client-id | TYPE (NORMAL | MASTER | REPLICA | PUBSUB) | USER username | ADDR address | \
         LADDR address | SKIPME (YES | NO) | MAXAGE maxage)...)",
        MANAGES,
        Wait(|session, command| Box::pin(kill(session, command))),
        ("2.4.0", "Closes connections."),
    ),
    row(
        "list",
        "[TYPE (NORMAL | MASTER | REPLICA | PUBSUB)] [ID client-id...]",
        MANAGES | VARYING,
        Wait(|session, command| Box::pin(list(session, command))),
        ("2.4.0", "Describes the connections of this node, or with the Redis profile those of all nodes."),
    ),
    row(
        "no-evict",
        "(ON | OFF)",
        MANAGES,
        Now(switch),
        ("7.0.0", "Is accepted: the node evicts no clients."),
    ),
    row(
        "no-touch",
        "(ON | OFF)",
        PLAIN,
        Now(no_touch),
        (
            "7.2.0",
            "Keeps the commands of the connection from counting as uses of their keys. A quorum bucket ignores it.",
        ),
    ),
    row(
        "pause",
        "timeout [WRITE | ALL]",
        MANAGES,
        Now(pause),
        ("2.9.50", "Delays the commands of all clients of this node."),
    ),
    row("reply", "(ON | OFF | SKIP)", PLAIN, Now(reply), ("3.2.0", "Enables or disables replies.")),
    row(
        "setinfo",
        "(LIB-NAME libname | LIB-VER libver)",
        PLAIN,
        Now(set_info),
        ("7.2.0", "Sets the name or the version of the client library."),
    ),
    row("setname", "connection-name", PLAIN, Now(set_name), ("2.6.9", "Names the connection.")),
    row(
        "tracking",
        "(ON | OFF) [REDIRECT client-id] [PREFIX prefix...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
        DIFFERS | PLAIN,
        Now(tracking::tracking),
        ("6.0.0", "Notifies the client when keys change that it has read. NOLOOP has a few exceptions."),
    ),
    row(
        "trackinginfo",
        "",
        PLAIN,
        Now(tracking::info),
        ("6.2.0", "Returns the tracking options of the client."),
    ),
    row(
        "unblock",
        "client-id [TIMEOUT | ERROR]",
        MANAGES,
        Wait(|session, command| Box::pin(unblock(session, command))),
        ("5.0.0", "Ends the wait of a client in a blocking command."),
    ),
    row("unpause", "", MANAGES, Now(unpause), ("6.2.0", "Ends a pause.")),
];

/// The most bytes that one peer adds to CLIENT LIST.
const PEER_LIST_BYTES_MAX: usize = 16 << 20;

fn accept(session: &mut Session, _command: &Command) {
    session.writer.ok();
}

fn id(session: &mut Session, _command: &Command) {
    session.writer.integer(session.registration.client.id as i64);
}

fn name(session: &mut Session, _command: &Command) {
    let name = session.registration.client.label().name;
    session.writer.optional(Some(&name[..]).filter(|name| !name.is_empty()));
}

fn info(session: &mut Session, command: &Command) {
    session.show(session.server.catalogue.find(command));
    let line = session.registration.client.line(|id| session.server.catalogue.name_of(id));
    session.writer.verbatim(&line);
}

/// Whether CLIENT LIST can show a name.
fn is_printable(name: &[u8]) -> bool {
    name.iter().all(u8::is_ascii_graphic)
}

/// Sets the name of the connection. Refuses a name that CLIENT LIST cannot show.
pub(super) fn rename(session: &mut Session, name: Bytes) -> Result<(), String> {
    if !is_printable(&name) {
        return Err("ERR Client names cannot contain spaces, newlines or special characters.".to_owned());
    }
    let name = kept(session, &name)?;
    session.registration.client.relabel(|label| label.name = name);
    Ok(())
}

/// A copy of a name for the label of the connection. A long one counts in the memory for clients.
fn kept(session: &Session, name: &[u8]) -> Result<Bytes, String> {
    struct Counted {
        name: Vec<u8>,
        _held: Held,
    }
    impl AsRef<[u8]> for Counted {
        fn as_ref(&self) -> &[u8] {
            &self.name
        }
    }
    let held = Internals::of(&session.node).client_memory().hold(name.len().saturating_sub(SHORT_NAME_BYTES));
    let held = held.map_err(|error| error_text(&error))?;
    Ok(Bytes::from_owner(Counted { name: name.to_vec(), _held: held }))
}

fn set_name(session: &mut Session, command: &Command) {
    match rename(session, argument(command, 2)) {
        Ok(()) => session.writer.ok(),
        Err(error) => session.writer.error(error),
    }
}

fn set_info(session: &mut Session, command: &Command) {
    let (option, value) = (word(command, 2), argument(command, 3));
    if !matches!(option.as_str(), "lib-name" | "lib-ver") {
        return session
            .writer
            .error([b"ERR Unrecognized option '", shown(&argument(command, 2)), b"'"].concat());
    }
    if !is_printable(&value) {
        let error = format!("ERR {option} cannot contain spaces, newlines or special characters.");
        return session.writer.error(error);
    }
    let value = match kept(session, &value) {
        Ok(value) => value,
        Err(error) => return session.writer.error(error),
    };
    session.registration.client.relabel(|label| match option.as_str() {
        "lib-name" => label.library = value,
        _ => label.library_version = value,
    });
    session.writer.ok();
}

/// Selects the clients of a type.
type OfType = fn(&Client) -> bool;

/// The selection for the type in an argument. Fails for a type unknown to Redis.
fn of_type(command: &Command, at: usize) -> Result<OfType, Vec<u8>> {
    match word(command, at).as_str() {
        "normal" => Ok(|client| !client.is_subscriber()),
        "pubsub" => Ok(Client::is_subscriber),
        "master" | "replica" | "slave" => Ok(|_| false),
        _ => Err([b"ERR Unknown client type '", shown(&argument(command, at)), b"'"].concat()),
    }
}

/// The peers whose clients the session sees.
fn sharing_peers(session: &Session) -> Vec<NodeId> {
    if session.view == View::Plain && shares_clients(&session.node) {
        peers::reachable(&session.node)
    } else {
        Vec::new()
    }
}

/// The clients of this node that a CLIENT LIST command selects.
fn listed(server: &Server, command: &Command) -> Result<Vec<Arc<Client>>, Vec<u8>> {
    let mut open = server.clients.open();
    match (word(command, 2).as_str(), command.len()) {
        ("", 2) => {}
        ("type", 4) => {
            let is_wanted = of_type(command, 3)?;
            open.retain(|client| is_wanted(client));
        }
        ("id", 4..) => {
            let ids: Option<Vec<_>> = command.iter().skip(3).map(|id| decimal(id)).collect();
            let ids = ids.ok_or("ERR Invalid client ID")?;
            open.retain(|client| ids.contains(&(client.id as i64)));
        }
        _ => return Err(SYNTAX.into()),
    }
    Ok(open)
}

pub(super) fn list_for_peer(server: &Server, command: &Command) -> Option<String> {
    let mut text = String::new();
    for client in listed(server, command).ok()? {
        if text.len() + client.label().bytes() < PEER_LIST_BYTES_MAX {
            text += &client.line(|id| server.catalogue.name_of(id));
        }
    }
    Some(text)
}

async fn list(session: &mut Session, command: &Command) {
    session.show(session.server.catalogue.find(command));
    let wanted = match listed(&session.server, command) {
        Ok(wanted) => wanted,
        Err(error) => return session.writer.error(error),
    };
    let mut of_peers = String::new();
    let mut answers =
        peers::ask::<String>(&session.node, sharing_peers(session), &Question::ListClients(command.to_vec()));
    while let Some((_, lines)) = answers.next().await {
        of_peers += &lines.unwrap_or_default();
        if !session.has_room_to_copy(of_peers.len(), false) {
            return session.write_no_room(false);
        }
    }
    // Usual lines always get their reply, because an operator needs them most when the memory is full.
    let long_names = wanted.iter().map(|client| client.label().bytes().saturating_sub(SHORT_NAME_BYTES));
    if !session.has_room_to_copy(long_names.sum(), false) {
        return session.write_no_room(false);
    }
    let text: String =
        wanted.iter().map(|client| client.line(|id| session.server.catalogue.name_of(id))).collect();
    session.writer.verbatim(&(text + &of_peers));
}

/// The filters of CLIENT KILL.
#[derive(Default)]
struct Filter {
    id: Option<i64>,
    peer: Option<String>,
    local: Option<String>,
    age_min: Option<Duration>,
    of_type: Option<OfType>,
    user: Option<String>,
    takes_own: bool,
}

impl Filter {
    fn read(command: &Command) -> Result<Self, Vec<u8>> {
        if command.len() == 3 {
            return Ok(Self { peer: Some(word(command, 2)), takes_own: true, ..Self::default() });
        }
        let mut filter = Self::default();
        for at in (2..command.len()).step_by(2) {
            let value = command.get(at + 1).ok_or(SYNTAX)?;
            let text = word(command, at + 1);
            match word(command, at).as_str() {
                "id" => {
                    let id = decimal(value).filter(|id| *id > 0);
                    filter.id = Some(id.ok_or("ERR client-id should be greater than 0")?);
                }
                "addr" => filter.peer = Some(text),
                "laddr" => filter.local = Some(text),
                "user" => filter.user = Some(String::from_utf8_lossy(value).into_owned()),
                "type" => filter.of_type = Some(of_type(command, at + 1)?),
                "maxage" => {
                    let seconds =
                        decimal(value).and_then(|seconds| u64::try_from(seconds).ok()).filter(|age| *age > 0);
                    filter.age_min = Some(Duration::from_secs(
                        seconds.ok_or("ERR maxage is not an integer or out of range")?,
                    ));
                }
                "skipme" if text == "yes" => filter.takes_own = false,
                "skipme" if text == "no" => filter.takes_own = true,
                _ => return Err(SYNTAX.into()),
            }
        }
        Ok(filter)
    }

    fn takes(&self, client: &Client) -> bool {
        self.of_type.is_none_or(|is_wanted| is_wanted(client))
            && self.id.is_none_or(|id| id == client.id as i64)
            && self.peer.as_ref().is_none_or(|peer| *peer == client.ends.peer)
            && self.local.as_ref().is_none_or(|local| *local == client.ends.local)
            && self.user.as_ref().is_none_or(|user| *user == client.user())
            && self.age_min.is_none_or(|age| age <= client.age())
    }
}

/// CLIENT KILL with an address replies with OK or an error. With filters it replies with the number of closed
/// connections.
async fn kill(session: &mut Session, command: &Command) {
    let is_old_form = command.len() == 3;
    let filter = match Filter::read(command) {
        Ok(filter) => filter,
        Err(error) => return session.writer.error(error),
    };
    if let Some(user) = filter
        .user
        .as_ref()
        .filter(|user| !Internals::of(&session.node).accounts().users().contains_key(*user))
    {
        return session.writer.error([b"ERR No such user '", shown(user.as_bytes()), b"'"].concat());
    }
    let own = session.registration.client.id;
    let mut count = 0;
    for client in session.server.clients.open().iter().filter(|client| filter.takes(client)) {
        match client.id == own {
            true if filter.takes_own => {
                session.close(Closing::Killed, "");
                count += 1;
            }
            true => {}
            false => count += i64::from(client.end(Closing::Killed)),
        }
    }
    // An address or an id names one connection. Loopback addresses may repeat on other machines.
    let is_done = count > 0 && (filter.id.is_some() || filter.peer.is_some());
    if !is_done {
        let Some(others) = count_on_peers(session, &Question::KillClients(command.to_vec())).await else {
            return;
        };
        count += others;
    }
    match (is_old_form, count) {
        (true, 0) => session.writer.error("ERR No such client"),
        (true, _) => session.writer.ok(),
        (false, count) => session.writer.integer(count),
    }
}

pub(super) fn kill_for_peer(server: &Server, command: &Command) -> Option<i64> {
    let filter = Filter::read(command).ok()?;
    let mut count = 0;
    for client in server.clients.open().iter().filter(|client| filter.takes(client)) {
        count += i64::from(client.end(Closing::Killed));
    }
    Some(count)
}

/// Adds up the clients that a command has affected on other nodes. Replies with an error if a node does not answer.
async fn count_on_peers(session: &mut Session, question: &Question) -> Option<i64> {
    let answers: Vec<_> = peers::ask::<i64>(&session.node, sharing_peers(session), question).collect().await;
    let sum = answers.into_iter().try_fold(0, |sum: i64, (_, count)| sum.checked_add(count.ok()?));
    if sum.is_none() {
        session.writer.error("UNKNOWN a node has not answered for its clients; repeat the command");
    }
    sum
}

fn switch(session: &mut Session, command: &Command) {
    match word(command, 2).as_str() {
        "on" | "off" => session.writer.ok(),
        _ => session.writer.error(SYNTAX),
    }
}

fn no_touch(session: &mut Session, command: &Command) {
    match word(command, 2).as_str() {
        "on" => session.choices.is_no_touch = session.node.layout().has_used(SIZE_LIMIT_FLAGS_LEVEL),
        "off" => session.choices.is_no_touch = false,
        _ => return session.writer.error(SYNTAX),
    }
    session.writer.ok();
}

fn reply(session: &mut Session, command: &Command) {
    match word(command, 2).as_str() {
        "on" => {
            session.choices.reply_mode = ReplyMode::On;
            session.writer.ok();
        }
        "off" => session.choices.reply_mode = ReplyMode::Off,
        "skip" => session.choices.reply_mode.skip(),
        _ => session.writer.error(SYNTAX),
    }
}

fn pause(session: &mut Session, command: &Command) {
    if command.len() > 4 {
        return too_many(session, command);
    }
    let takes_all = match (command.len(), word(command, 3).as_str()) {
        (3, _) | (4, "all") => true,
        (4, "write") => false,
        _ => return session.writer.error("ERR CLIENT PAUSE mode must be WRITE or ALL"),
    };
    let time = match decimal(&argument(command, 2)).map(u64::try_from) {
        None => return session.writer.error("ERR timeout is not an integer or out of range"),
        Some(Err(_)) => return session.writer.error("ERR timeout is negative"),
        Some(Ok(ms)) => Duration::from_millis(ms),
    };
    match Instant::now().checked_add(time) {
        None => session.writer.error("ERR timeout is out of range"),
        Some(until) => {
            session.server.pause.begin(Span { until, takes_all });
            session.writer.ok();
        }
    }
}

fn unpause(session: &mut Session, _command: &Command) {
    session.server.pause.end();
    session.writer.ok();
}

async fn unblock(session: &mut Session, command: &Command) {
    if command.len() > 4 {
        return too_many(session, command);
    }
    if command.len() == 4 && !matches!(word(command, 3).as_str(), "timeout" | "error") {
        return session.writer.error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
    }
    let Some(id) = number(session, command, 2).map(|id| id as u64) else { return };
    let is_error = word(command, 3) == "error";
    if session.server.clients.find(id).is_some() {
        session.writer.integer(unblock_here(&session.server, id, is_error));
    } else if let Some(count) = count_on_peers(session, &Question::UnblockClient { id, is_error }).await {
        session.writer.integer(count);
    }
}

/// Ends the wait of a client of this node. Returns 1 if it was blocked.
pub(super) fn unblock_here(server: &Server, id: u64, is_error: bool) -> i64 {
    let blocked = server.clients.find(id).and_then(|client| client.activity.blocked.lock().take());
    blocked.is_some_and(|blocked| blocked.send(is_error).is_ok()).into()
}
