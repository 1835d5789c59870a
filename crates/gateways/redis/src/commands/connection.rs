//! Commands for the connection itself.

use bytes::Bytes;
use futures::future::BoxFuture;
use slipring_formats::resp::{Command, decimal};
use slipring_node::Internals;
use slipring_node::accounts::DEFAULT_USER;

use super::role::Role;
use super::row::{Row, row};
use super::{SYNTAX, argument, client, databases, shown, word};
use crate::REDIS_VERSION;
use crate::executor::keyless::Context;
use crate::server::clients::Label;
use crate::session::Handler::{Anywhere, Now, Wait};
use crate::session::{Choices, Session, Transaction, login, wrong_arity};
use crate::spec::flags::{
    ALL_SHARDS, ALL_SUCCEEDED, ALLOW_BUSY, ANY_TIME, DIFFERS, FAST, NEVER_QUEUED, NO_AUTH, PLAIN, SECRET,
    WHILE_SUBSCRIBED,
};

pub(super) const ROWS: &[Row] = &[
    row(
        "auth",
        "[username] password",
        GREETS | SECRET,
        Wait(auth),
        ("1.0.0", "Authenticates the connection."),
    ),
    row("echo", "message", ANY_TIME | FAST, Anywhere(echo), ("1.0.0", "Returns the message.")),
    row(
        "hello",
        "[protover [AUTH (username password)] [SETNAME clientname]]",
        GREETS | SECRET,
        Wait(hello),
        ("6.0.0", "Selects the version of the protocol, and describes the server."),
    ),
    row(
        "ping",
        "[message]",
        FAST | ALL_SHARDS | ALL_SUCCEEDED | WHILE_SUBSCRIBED,
        Anywhere(ping),
        ("1.0.0", "Returns PONG, or the message."),
    ),
    row(
        "quit",
        "[ignored...]",
        GREETS | NEVER_QUEUED | WHILE_SUBSCRIBED,
        Now(quit),
        ("1.0.0", "Closes the connection."),
    ),
    row(
        "reset",
        "",
        GREETS | NEVER_QUEUED | WHILE_SUBSCRIBED,
        Now(reset),
        ("6.2.0", "Resets the connection to its initial state."),
    ),
    row(
        "select",
        "index",
        DIFFERS | ANY_TIME | FAST,
        Anywhere(select),
        ("1.0.0", "Selects the bucket with this number."),
    ),
];

const GREETS: u64 = PLAIN | FAST | NO_AUTH | ALLOW_BUSY;
const NO_LOGIN: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
                        <user> <pass> option can be used to authenticate the client and select the RESP protocol version at \
                        the same time";

fn ping(context: &mut dyn Context, command: &[Bytes]) {
    match command {
        [_] | [_, _] if context.is_subscriber() => {
            context.writer().bulks(&[&b"pong"[..], &argument(command, 1)])
        }
        [_] => context.writer().simple("PONG"),
        [_, message] => context.writer().bulk(message),
        _ => context.writer().error(wrong_arity("ping")),
    }
}

fn echo(context: &mut dyn Context, command: &[Bytes]) {
    context.writer().bulk(&argument(command, 1));
}

fn quit(session: &mut Session, _command: &Command) {
    session.writer.ok();
    session.is_closing = true;
}

/// As in Redis, the name and version of the client library remain.
fn reset(session: &mut Session, _command: &Command) {
    session.database = session.database.reset();
    session.follow_database();
    session.transaction = Transaction::default();
    session.choices = Choices::default();
    session.writer.is_resp3 = false;
    session.end_pushes();
    session.registration.client.relabel(|label| {
        let Label { library, library_version, .. } = std::mem::take(label);
        *label = Label { library, library_version, ..Label::default() };
    });
    session.writer.simple("RESET");
}

fn select(context: &mut dyn Context, command: &[Bytes]) {
    let number = match databases::number(&argument(command, 1)) {
        Ok(1..) if context.is_cluster() => Err("ERR SELECT is not allowed in cluster mode"),
        number => number,
    };
    match context.select(number) {
        Ok(()) => context.writer().ok(),
        Err(error) => context.writer().error(error),
    }
}

fn auth<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        let (name, password) = match command.len() {
            2 if Internals::of(&session.node).accounts().anonymous("").is_some() => {
                return session.writer.error(
                    "ERR AUTH <password> called without any password configured for the default user. Are you sure \
                     your configuration is correct?",
                );
            }
            2 => (DEFAULT_USER.into(), argument(command, 1)),
            3 => (argument(command, 1), argument(command, 2)),
            _ => return session.writer.error(SYNTAX),
        };
        match login::log_in(session, &name, &password).await {
            Ok(()) => session.writer.ok(),
            Err(error) => session.writer.error(error),
        }
    })
}

/// The options of HELLO.
#[derive(Default)]
struct Greeting {
    is_resp3: bool,
    login: Option<(Bytes, Bytes)>,
    name: Option<Bytes>,
}

impl Greeting {
    fn read(command: &Command, is_resp3: bool) -> Result<Self, Vec<u8>> {
        let is_resp3 = match command.get(1).map(|version| decimal(version)) {
            None => is_resp3,
            Some(Some(2)) => false,
            Some(Some(3)) => true,
            Some(Some(_)) => return Err("NOPROTO unsupported protocol version".into()),
            Some(None) => return Err("ERR Protocol version is not an integer or out of range".into()),
        };
        let mut greeting = Self { is_resp3, ..Self::default() };
        let mut at = 2;
        while at < command.len() {
            match word(command, at).as_str() {
                "auth" if at + 2 < command.len() => {
                    greeting.login = Some((argument(command, at + 1), argument(command, at + 2)));
                    at += 3;
                }
                "setname" if at + 1 < command.len() => {
                    greeting.name = Some(argument(command, at + 1));
                    at += 2;
                }
                _ => {
                    let option = argument(command, at);
                    return Err([b"ERR Syntax error in HELLO option '", shown(&option), b"'"].concat());
                }
            }
        }
        Ok(greeting)
    }
}

fn hello<'s>(session: &'s mut Session, command: &'s Command) -> BoxFuture<'s, ()> {
    Box::pin(async move {
        // A sidecar or a shell with nodes of several clusters sends this before its client logs in.
        if command.len() == 2 && word(command, 1) == "global-writes" {
            session.database.allow_only_global_writes();
            return session.writer.ok();
        }
        let Greeting { is_resp3, login, name } = match Greeting::read(command, session.writer.is_resp3) {
            Ok(greeting) => greeting,
            Err(error) => return session.writer.error(error),
        };
        if let Some((user, password)) = login
            && let Err(error) = login::log_in(session, &user, &password).await
        {
            return session.writer.error(error);
        }
        login::renew(session);
        if session.choices.login.caller().is_none() && !session.is_login_optional() {
            return session.writer.error(NO_LOGIN);
        }
        if let Some(Err(error)) = name.map(|name| client::rename(session, name)) {
            return session.writer.error(error);
        }
        session.writer.is_resp3 = is_resp3;
        session.registration.client.relabel(|label| label.is_resp3 = is_resp3);
        // Waiting lines are in the version before.
        session.push_all();
        if is_resp3 {
            // The reply has the id, so another client may send its messages about changed keys to this connection.
            session.listener();
        }
        let role = Role::of(session).await;
        greet(session, &role);
    })
}

fn greet(session: &mut Session, role: &Role) {
    let protocol = if session.writer.is_resp3 { 3 } else { 2 };
    let (id, mode) = (session.registration.client.id as i64, session.view.mode());
    let role = (!session.is_sentinel()).then_some(("role", role.greeting()));
    let writer = &mut session.writer;
    writer.map(6 + usize::from(role.is_some()));
    for (name, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
        writer.bulk(name.as_bytes());
        writer.bulk(value.as_bytes());
    }
    for (name, value) in [("proto", protocol), ("id", id)] {
        writer.bulk(name.as_bytes());
        writer.integer(value);
    }
    for (name, value) in [("mode", mode)].into_iter().chain(role) {
        writer.bulk(name.as_bytes());
        writer.bulk(value.as_bytes());
    }
    writer.bulk(b"modules");
    writer.array(0);
}
