//! The user of a connection, and the check of each command against its permissions.
//!
//! A changed user counts from the next command on. A connection closes if its user is gone, or may not receive the lines that
//! the node pushes to it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use slipring_formats::resp::Command;
use slipring_model::{BucketId, planted};
use slipring_node::accounts::{Accounts, Caller, DEFAULT_USER, Denied, LoginError};
use slipring_node::{Internals, Node, TopicKind};

use super::{Session, quota, topics};
use crate::admit::{Origin, Rejection, admit};
use crate::commands::keyspace::buckets_of_flushall;
use crate::server::denials::{Denial, Reason};
use crate::server::reports::Closing;
use crate::spec::Spec;
use crate::spec::flags::{ADMIN, MAY_WRITE, NO_AUTH, READONLY, WRITE};

/// The user of one connection.
#[derive(Clone, Default)]
pub(crate) struct Login {
    /// The revision of the users that the other fields are from. 0 before the first command.
    revision: u64,
    /// Whether the client has logged in. Otherwise it is the user `default`.
    has_logged_in: bool,
    caller: Option<Arc<Caller>>,
    /// Whether the user may do everything.
    is_free: bool,
}

impl Login {
    /// The user. `None` if the client must log in.
    pub(crate) fn caller(&self) -> Option<&Arc<Caller>> {
        self.caller.as_ref()
    }

    /// The user, if it may not do everything.
    pub(crate) fn limited(&self) -> Option<Arc<Caller>> {
        self.caller.clone().filter(|_| !self.is_free)
    }

    /// The name of the user.
    pub(crate) fn name(&self) -> &str {
        self.caller.as_ref().map_or(DEFAULT_USER, |caller| caller.name())
    }

    /// Reads the permissions again, if a user has changed or the token has ended.
    fn renew(&mut self, accounts: &Accounts, address: &str, now_ms: impl Fn() -> u64) {
        let revision = accounts.revision();
        let end_ms = self.caller.as_ref().and_then(|caller| caller.expires_at_ms());
        if revision == self.revision && end_ms.is_none_or(|end_ms| now_ms() < end_ms) {
            return;
        }
        let caller = match self.has_logged_in {
            true => self.caller.as_ref().and_then(|caller| accounts.renew(caller, now_ms())),
            false => accounts.anonymous(host(address)),
        };
        self.revision = revision;
        self.is_free = caller.as_ref().is_some_and(Caller::is_free);
        self.caller = caller.map(Arc::new);
    }
}

/// An address without its port.
pub(crate) fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Reads the permissions of a session again, if a user has changed or the token has ended.
#[inline]
pub(crate) fn renew(session: &mut Session) {
    let login = &session.choices.login;
    let can_end = login.caller.as_ref().is_some_and(|caller| caller.expires_at_ms().is_some());
    if can_end || login.revision != Internals::of(&session.node).accounts().revision() {
        read_again(session);
    }
}

fn read_again(session: &mut Session) {
    let (node, client) = (&session.node, &session.registration.client);
    let login = &mut session.choices.login;
    let is_first = login.revision == 0 && !login.has_logged_in;
    let before = login.caller.clone().filter(|_| client.receives_pushes());
    login.renew(Internals::of(node).accounts(), &client.ends.peer, || node.wall_ms());
    if let Some(caller) = login.caller.as_ref().filter(|_| is_first) {
        client.relabel(|label| label.caller = Some(Arc::clone(caller)));
    }
    let Some(before) = before else { return };
    let now = login.caller.clone();
    if !now.is_some_and(|now| now.may_as(&before) || may_receive(session, &now)) {
        session.end_pushes();
        session.close(Closing::Revoked, "");
    }
}

/// Whether a user may receive all lines that the node pushes to the session.
fn may_receive(session: &Session, caller: &Caller) -> bool {
    let may =
        |command: Command| check(session, caller, session.server.catalogue.find(&command), &command).is_ok();
    let may_subscribe = |(kind, word): (TopicKind, &'static str)| {
        let names = topics(session, kind);
        names.is_empty() || may(std::iter::once(word.into()).chain(names).collect())
    };
    let kinds = [
        (TopicKind::Channel, "subscribe"),
        (TopicKind::Pattern, "psubscribe"),
        (TopicKind::Sharded, "ssubscribe"),
    ];
    let client = &session.registration.client;
    let prefixes = session.server.tracking.prefixes(client.id);
    kinds.into_iter().all(may_subscribe)
        && (!client.activity.is_monitor.load(Relaxed) || may(std::iter::once("monitor".into()).collect()))
        && prefixes.iter().all(|(bucket, prefix)| caller.sees_all(*bucket, prefix))
}

/// Whether the client must log in before it can run commands.
pub(crate) fn is_missing(session: &mut Session) -> bool {
    renew(session);
    session.choices.login.caller.is_none()
}

/// Checks a well-formed command against the permissions that the session has last read.
#[inline(always)]
pub(super) fn authorize(session: &Session, spec: &Spec, words: &[Bytes]) -> Result<(), Rejection> {
    let login = &session.choices.login;
    if login.is_free || spec.has(NO_AUTH) {
        return Ok(());
    }
    let caller = login.caller().ok_or(Rejection::NoLogin)?;
    // Planted bug: `MGET` needs no permission.
    if planted("UncheckedMget") && spec.name == "mget" {
        return Ok(());
    }
    check(session, caller, spec, words).map_err(Rejection::Denied)
}

/// Returns the error reply for a rejected command. A lack of permissions also goes to `ACL LOG`.
#[cold]
pub(super) fn report(session: &Session, spec: &Spec, rejection: Rejection) -> String {
    let error = rejection.text(spec);
    if let (Rejection::Denied(denied), Some(caller)) = (rejection, session.choices.login.caller()) {
        let (reason, object) = match denied {
            Denied::Command | Denied::Bucket => (Reason::Command, spec.name.clone().into_bytes()),
            Denied::Key(key) => (Reason::Key, key),
            Denied::Channel(channel) => (Reason::Channel, channel),
        };
        note(session, caller.name(), reason, object);
        if spec.has(ADMIN) {
            caller.note_refusal(&spec.name);
        }
    }
    error
}

/// Checks a command again with the present permissions. Reports a rejection, and returns its error reply.
pub(crate) fn denial(session: &mut Session, spec: &Spec, words: &[Bytes]) -> Option<String> {
    renew(session);
    let rejection = admit(spec, words, Origin::Client, || authorize(session, spec, words)).err()?;
    Some(report(session, spec, rejection))
}

/// Checks a command in a further bucket that it uses. Reports a rejection, and returns its error reply.
pub(crate) fn check_in(session: &Session, bucket: BucketId, words: &[Bytes]) -> Result<(), String> {
    let Some(caller) = session.choices.login.limited() else { return Ok(()) };
    let spec = session.server.catalogue.find(words);
    let checked = match spec.name == "swapdb" && !caller.sees_all(bucket, b"") {
        true => Err(Denied::Bucket),
        false => spec.check(&caller, Some(bucket), words),
    };
    checked.map_err(|denied| report(session, spec, Rejection::Denied(denied)))
}

/// Whether the user of the session may run a command.
pub(crate) fn may_run(session: &mut Session, spec: &Spec, command: &[Bytes]) -> bool {
    renew(session);
    let login = &session.choices.login;
    login.is_free || login.caller().is_some_and(|caller| check(session, caller, spec, command).is_ok())
}

/// Checks whether a user may run a command in the session.
pub(crate) fn check(
    session: &Session,
    caller: &Caller,
    spec: &Spec,
    command: &[Bytes],
) -> Result<(), Denied> {
    if spec.has(NO_AUTH) {
        return Ok(());
    }
    if session.view == super::View::Sentinel && matches!(spec.name.as_str(), "subscribe" | "psubscribe") {
        // This port has only its own events, and a user without channels needs them to follow a failover.
        return spec.check(caller, None, command.get(..1).unwrap_or_default());
    }
    if spec.name == "flushall" {
        // The selected bucket is checked in any case, so that a user without the command never passes.
        let mut buckets = buckets_of_flushall(session).into_iter().chain([session.bucket]);
        return buckets.try_for_each(|bucket| spec.check(caller, Some(bucket), command));
    }
    if matches!(spec.name.as_str(), "script|flush" | "script|show") {
        // One cache holds the scripts of all buckets, whichever of them the port shows.
        for (bucket, _) in session.node.layout().visible_buckets() {
            spec.check(caller, Some(*bucket), command)?;
        }
    }
    let uses_bucket = spec.has(READONLY | WRITE | MAY_WRITE) || spec.name.starts_with("function|");
    spec.check(caller, uses_bucket.then(|| bucket_of(session, spec)), command)
}

/// The bucket in which a command runs.
fn bucket_of(session: &Session, spec: &Spec) -> BucketId {
    let instead =
        spec.service.and_then(|service| Internals::of(&session.node).bucket_instead(service, session.bucket));
    // A bucket that does not exist yet is in no rule.
    instead.map_or(session.bucket, |name| session.node.bucket_named(name).unwrap_or(BucketId(u32::MAX)))
}

fn note(session: &Session, user: &str, reason: Reason, object: Vec<u8>) {
    let client = &session.registration.client;
    let line = client.line(|id| session.server.catalogue.name_of(id));
    let is_queued = session.transaction.is_open();
    let denial = Denial::new((reason, object), user, is_queued, line.trim_end().to_owned());
    session.server.denials.add(denial, session.node.wall_ms());
}

/// Logs the client of a session in.
pub(crate) async fn log_in(session: &mut Session, name: &[u8], password: &[u8]) -> Result<(), String> {
    let address = host(&session.registration.client.ends.peer).to_owned();
    let accounts = Internals::of(&session.node).accounts();
    let (name, token) = (String::from_utf8_lossy(name), std::str::from_utf8(password).ok());
    let logged_in = match token.filter(|token| accounts.names_token(token)) {
        Some(token) => {
            let caller = accounts.accept_token(token, session.node.wall_ms(), &address);
            caller.and_then(|caller| {
                let is_own = [DEFAULT_USER, caller.name()].contains(&&*name);
                if is_own { Ok(caller) } else { Err(LoginError::Wrong) }
            })
        }
        None => accounts.log_in(&name, password, &address).await,
    };
    match logged_in {
        Ok(caller) => {
            accept(session, caller);
            quota::take_seat(session)
        }
        // Clients give up after WRONGPASS.
        Err(error @ LoginError::Busy) => Err(format!("OVERLOADED {error}")),
        Err(error) => {
            note(session, &name, Reason::Login, b"AUTH".to_vec());
            Err(format!("WRONGPASS {error}"))
        }
    }
}

/// Makes a caller the user of the session.
pub(crate) fn accept(session: &mut Session, caller: Caller) {
    let (is_free, caller) = (caller.is_free(), Arc::new(caller));
    session.registration.client.relabel(|label| label.caller = Some(Arc::clone(&caller)));
    // The next command reads the user again.
    session.choices.login = Login { revision: 0, has_logged_in: true, caller: Some(caller), is_free };
}

/// Keeps the connection open while it changes users, so that it gets the reply even if it removes its own user.
pub(crate) fn begin_change(session: &Session) {
    session.registration.client.activity.is_changing_users.store(true, Relaxed);
}

/// Closes the connection after the reply, if its user is gone.
pub(crate) fn end_change(session: &mut Session) {
    if session.choices.login.has_logged_in && is_missing(session) {
        session.close(Closing::Revoked, "");
    } else {
        session.registration.client.activity.is_changing_users.store(false, Relaxed);
    }
}

/// Ends the connections of deleted and disabled users. Those that receive pushed lines check their permissions again.
pub(crate) fn end_revoked(server: &crate::server::Server, node: &Node) {
    let now_ms = node.wall_ms();
    for client in server.clients.open() {
        let caller = client.label().caller.filter(|caller| !caller.is_anonymous());
        let is_revoked =
            caller.is_some_and(|caller| Internals::of(node).accounts().renew(&caller, now_ms).is_none());
        if is_revoked && !client.activity.is_changing_users.load(Relaxed) {
            client.end(Closing::Revoked);
        } else if client.receives_pushes() {
            // An empty line wakes the connection, and sends nothing.
            client.push(&Bytes::new(), Internals::of(node).client_memory());
        }
    }
}
