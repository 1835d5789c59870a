//! ACL: users and their permissions. The cluster stores them, so a change counts on every node.

use std::sync::Arc;

use futures::future::BoxFuture;
use slipring_formats::resp::{Command, decimal};
use slipring_model::{Error, ErrorKind, Parts};
use slipring_node::Internals;
use slipring_node::accounts::{Caller, DEFAULT_USER, Denied, Selector, User, rule_as_text, with_caller};

use super::row::{Row, family, row};
use super::{NOT_INTEGER, argument, help_row, shown, too_many, word};
use crate::reply::error_text;
use crate::server::denials::Denial;
use crate::session::Handler::{Now, Wait};
use crate::session::{Session, login, wrong_arity};
use crate::spec::Spec;
use crate::spec::flags::{CATEGORIES, MANAGES, PLAIN, SECRET};
use crate::write::Writer;

pub(super) const ROWS: &[Row] = &[family("acl", ACL, ("6.0.0", "Shows users and their permissions."))];

const ACL: &[Row] = &[
    row(
        "cat",
        "[category]",
        PLAIN,
        Now(categories),
        ("6.0.0", "Returns all categories of commands, or the commands of one category."),
    ),
    row(
        "deluser",
        "username...",
        MANAGES,
        Wait(delete),
        ("6.0.0", "Deletes users, and ends their connections."),
    ),
    row(
        "dryrun",
        "username command [argument...]",
        MANAGES,
        Now(dry_run),
        ("7.0.0", "Checks whether a user may run a command."),
    ),
    row("genpass", "[bits]", PLAIN, Now(generate_password), ("6.0.0", "Returns a random password.")),
    row("getuser", "username", MANAGES, Now(user), ("6.0.0", "Returns the permissions of a user.")),
    help_row(0, "6.0.0"),
    row("list", "", MANAGES, Now(list), ("6.0.0", "Returns the rules of all users.")),
    row("load", "", MANAGES, Now(no_file), ("6.0.0", "Is refused: the cluster stores the users.")),
    row(
        "log",
        "[count | RESET]",
        MANAGES,
        Now(log),
        ("6.0.0", "Returns the latest denied commands and failed logins."),
    ),
    row("save", "", MANAGES, Now(no_file), ("6.0.0", "Is refused: the cluster stores the users.")),
    row(
        "setuser",
        "username [rule...]",
        MANAGES | SECRET,
        Wait(set),
        ("6.0.0", "Creates a user, or changes one."),
    ),
    row("users", "", MANAGES, Now(users), ("6.0.0", "Returns the names of all users.")),
    row("whoami", "", PLAIN, Now(who_am_i), ("6.0.0", "Returns the name of the connection's user.")),
];

/// The most bits of a password.
const PASSWORD_BITS_MAX: i64 = 4096;

fn categories(session: &mut Session, command: &Command) {
    let category = word(command, 2);
    match command.len() {
        2 => session.writer.bulks(&CATEGORIES),
        3 if CATEGORIES.contains(&category.as_str()) => {
            let specs = session.server.catalogue.all().iter().flat_map(Spec::with_subcommands);
            let found = specs.filter(|spec| spec.categories().contains(&category.as_str()));
            let names: Vec<_> = found.map(|spec| &spec.name).collect();
            session.writer.bulks(&names);
        }
        3 => {
            let category = argument(command, 2);
            session.writer.error([b"ERR Unknown category '", shown(&category), b"'"].concat());
        }
        _ => too_many(session, command),
    }
}

fn no_file(session: &mut Session, _command: &Command) {
    session.writer.error(
        "ERR This Redis instance is not configured to use an ACL file: the cluster stores every change of its users at once",
    );
}

/// Runs a change of users with the user of the session as its author.
pub(super) async fn authored<R>(
    caller: Option<Arc<Caller>>,
    change: impl Future<Output = Result<R, Error>>,
) -> Result<R, Error> {
    match caller {
        Some(caller) => with_caller(caller.as_ref().clone(), change).await,
        None => change.await,
    }
}

fn set<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        let rules: Option<Vec<_>> = command.iter().skip(3).map(|rule| rule_as_text(rule)).collect();
        match (String::from_utf8(argument(command, 2).to_vec()), rules) {
            (Ok(name), Some(rules)) => set_user(session, &name, rules).await,
            _ => session.writer.error("ERR Users and their rules must be UTF-8 text"),
        }
    })
}

/// Gives the user `default` this one password, or none if it is empty, for `CONFIG SET requirepass`.
pub(super) async fn require_password(session: &mut Session, password: &[u8]) {
    let rule = rule_as_text(&[b">", password].concat()).filter(|_| !password.is_empty());
    let rules = vec!["resetpass".to_owned(), rule.unwrap_or_else(|| "nopass".to_owned())];
    set_user(session, DEFAULT_USER, rules).await;
}

async fn set_user(session: &mut Session, name: &str, rules: Vec<String>) {
    let caller = session.choices.login.caller().cloned();
    login::begin_change(session);
    let result = authored(caller.clone(), session.node.users().set(name, rules)).await;
    // A client that sets its own password needs no new login.
    let may_be_stored = result.as_ref().err().is_none_or(|error| error.kind == ErrorKind::OutcomeUnknown);
    let (caller, node) = (caller.filter(|caller| may_be_stored && caller.name() == name), &session.node);
    if let Some(caller) =
        caller.and_then(|caller| Internals::of(node).accounts().confirm(&caller, node.wall_ms()))
    {
        login::accept(session, caller);
    }
    login::end_change(session);
    match result {
        Ok(()) => session.writer.ok(),
        Err(error) => session.writer.error(error_text(&error)),
    }
}

fn delete<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        let mut names: Vec<_> = command.iter().skip(2).map(|name| String::from_utf8_lossy(name)).collect();
        // The default user cannot be deleted. That refusal must come before any deletion.
        names.sort_by_key(|name| name != DEFAULT_USER);
        let (mut count, mut parts) = (0, Parts::default());
        login::begin_change(session);
        for name in names {
            let caller = session.choices.login.caller().cloned();
            match authored(caller, session.node.users().delete(&name)).await {
                Ok(false) => {}
                Ok(true) => {
                    count += 1;
                    parts.note_done();
                }
                Err(error) => {
                    // A member that confirms nothing must not keep the other users alive.
                    let goes_on = error.kind == ErrorKind::OutcomeUnknown;
                    parts.note_error(error);
                    if !goes_on {
                        break;
                    }
                }
            }
        }
        login::end_change(session);
        match parts.outcome("users") {
            Ok(()) => session.writer.integer(count),
            Err(error) => session.writer.error(error_text(&error)),
        }
    })
}

/// The user with the name in an argument.
fn user_in(session: &Session, command: &Command, at: usize) -> Option<Arc<User>> {
    let name = argument(command, at);
    Internals::of(&session.node).accounts().users().get(std::str::from_utf8(&name).ok()?).cloned()
}

fn dry_run(session: &mut Session, command: &Command) {
    let Some(user) = user_in(session, command, 2) else {
        return session.writer.error([b"ERR User '", shown(&argument(command, 2)), b"' not found"].concat());
    };
    let inner: Command = command.iter().skip(3).cloned().collect();
    let spec = session.server.catalogue.find(&inner);
    if !session.server.catalogue.is_listed(spec) {
        return session
            .writer
            .error([b"ERR Command '", shown(&argument(command, 3)), b"' not found"].concat());
    }
    if !spec.accepts(inner.len()) {
        return session.writer.error(wrong_arity(&spec.name));
    }
    let missing = match login::check(session, &Caller::of(&user), spec, &inner) {
        Ok(()) => return session.writer.ok(),
        Err(Denied::Command | Denied::Bucket) => format!("run the '{}' command", spec.name),
        Err(Denied::Key(key)) => format!("access the '{}' key", String::from_utf8_lossy(&key)),
        Err(Denied::Channel(channel)) => {
            format!("access the '{}' channel", String::from_utf8_lossy(&channel))
        }
    };
    session.writer.bulk(format!("This user has no permissions to {missing}").as_bytes());
}

fn generate_password(session: &mut Session, command: &Command) {
    let bits = match (command.len(), decimal(&argument(command, 2))) {
        (2, _) => 256,
        (3, Some(bits @ 1..=PASSWORD_BITS_MAX)) => bits,
        (3, None) => return session.writer.error(NOT_INTEGER),
        (3, _) => {
            let error = format!(
                "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
                 {PASSWORD_BITS_MAX}"
            );
            return session.writer.error(error);
        }
        _ => return too_many(session, command),
    };
    // One digit has four bits.
    let digits = usize::try_from(bits).unwrap_or_default().div_ceil(4);
    let mut bytes = vec![0; digits.div_ceil(2)];
    if let Err(error) = getrandom::fill(&mut bytes) {
        return session.writer.error(format!("ERR the operating system returned no random bytes: {error}"));
    }
    let text = hex::encode(bytes);
    session.writer.bulk(text.get(..digits).unwrap_or_default().as_bytes());
}

fn user(session: &mut Session, command: &Command) {
    let Some(user) = user_in(session, command, 2) else { return session.writer.null() };
    let writer = &mut session.writer;
    writer.map(6);
    writer.bulk(b"flags");
    let flags = [(user.is_on, "on"), (!user.is_on, "off"), (user.is_open, "nopass")];
    let flags: Vec<_> = flags.into_iter().filter(|(is_set, _)| *is_set).collect();
    writer.set(flags.len());
    flags.iter().for_each(|(_, flag)| writer.bulk(flag.as_bytes()));
    writer.bulk(b"passwords");
    writer.bulks(&user.password_hashes().collect::<Vec<_>>());
    let (mut selectors, others) = (user.selectors(), user.selectors().count() - 1);
    if let Some(root) = selectors.next() {
        permissions(root, writer);
    }
    writer.bulk(b"selectors");
    writer.array(others);
    for selector in selectors {
        writer.map(3);
        permissions(selector, writer);
    }
}

/// Writes three fields of a map.
fn permissions(selector: &Selector, writer: &mut Writer) {
    let keys = [selector.keys(), selector.buckets()].into_iter().filter(|rules| !rules.is_empty());
    let keys = keys.collect::<Vec<_>>().join(" ");
    for (name, value) in
        [("commands", selector.commands()), ("keys", keys), ("channels", selector.channels())]
    {
        writer.bulk(name.as_bytes());
        writer.bulk(value.as_bytes());
    }
}

fn list(session: &mut Session, _command: &Command) {
    let users = Internals::of(&session.node).accounts().users();
    let lines: Vec<_> = users.iter().map(|(name, user)| format!("user {name} {user}")).collect();
    session.writer.bulks(&lines);
}

fn log(session: &mut Session, command: &Command) {
    let count = match (command.len(), word(command, 2).as_str()) {
        (2, _) => 10,
        (3, "reset") => {
            session.server.denials.clear();
            return session.writer.ok();
        }
        (3, count) => match decimal(count.as_bytes()) {
            Some(count) => usize::try_from(count).unwrap_or_default(),
            None => return session.writer.error(NOT_INTEGER),
        },
        _ => return too_many(session, command),
    };
    let entries = session.server.denials.latest(count);
    session.writer.array(entries.len());
    let now_ms = session.node.wall_ms();
    entries.iter().for_each(|entry| log_entry(entry, now_ms, &mut session.writer));
}

fn log_entry(entry: &Denial, now_ms: u64, writer: &mut Writer) {
    let age_ms = now_ms.saturating_sub(entry.created_ms);
    let age = format!("{}.{:03}", age_ms / 1_000, age_ms % 1_000);
    writer.map(10);
    writer.bulk(b"count");
    writer.integer(entry.count as i64);
    let texts: [(&str, &[u8]); 6] = [
        ("reason", entry.reason.name().as_bytes()),
        ("context", if entry.is_queued { b"multi" } else { b"toplevel" }),
        ("object", &entry.object),
        ("username", entry.user.as_bytes()),
        ("age-seconds", age.as_bytes()),
        ("client-info", entry.client.as_bytes()),
    ];
    for (name, text) in texts {
        writer.bulk(name.as_bytes());
        writer.bulk(text);
    }
    let numbers = [
        ("entry-id", entry.id),
        ("timestamp-created", entry.created_ms),
        ("timestamp-last-updated", entry.updated_ms),
    ];
    for (name, number) in numbers {
        writer.bulk(name.as_bytes());
        writer.integer(number as i64);
    }
}

fn users(session: &mut Session, _command: &Command) {
    let users = Internals::of(&session.node).accounts().users();
    session.writer.bulks(&users.keys().collect::<Vec<_>>());
}

fn who_am_i(session: &mut Session, _command: &Command) {
    let name = session.choices.login.name().to_owned();
    session.writer.bulk(name.as_bytes());
}
