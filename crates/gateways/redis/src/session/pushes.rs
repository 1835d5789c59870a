//! Pushed lines: commands of other clients for MONITOR, changed keys for CLIENT TRACKING, and messages for subscribers.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use slipring_model::limits;
use slipring_resp::Command;

use super::subscriptions::Subscribed;
use super::{Session, login};
use crate::server::listeners::{Listener, Listening};
use crate::server::tracking::Copies;
use crate::spec::flags::{MAY_WRITE, READONLY, WRITE};
use crate::spec::{Spec, keys};

/// The commands that change their keys whenever they succeed, or leave them absent.
const SURE_WRITES: [&str; 14] = [
    "append",
    "decr",
    "decrby",
    "del",
    "getdel",
    "getset",
    "incr",
    "incrby",
    "incrbyfloat",
    "mset",
    "psetex",
    "set",
    "setex",
    "unlink",
];
/// The options with which SET may change nothing.
const CONDITIONS: [&[u8]; 3] = [b"nx", b"xx", b"ifeq"];

#[derive(Default)]
pub(crate) struct Pushes {
    listening: Option<Listening>,
    pub(crate) tracking: Option<TrackingMode>,
    pub(super) subscribed: Subscribed,
    /// The end of the pushed lines among the replies to the current command.
    pub(super) pushed_to: usize,
    /// The EXEC that runs. Monitors get it after its commands.
    pub(super) exec: Option<Box<Command>>,
}

/// The options of CLIENT TRACKING, which select the keys that the node tracks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrackingMode {
    /// All keys with one of the client's prefixes (BCAST).
    pub(crate) is_broadcast: bool,
    /// Only keys that the client reads directly after `CLIENT CACHING YES`.
    pub(crate) opts_in: bool,
    /// All keys that the client reads, except directly after `CLIENT CACHING NO`.
    pub(crate) opts_out: bool,
    /// Whether the client asks for no messages about its own changes.
    pub(crate) has_noloop: bool,
    /// The choice of `CLIENT CACHING` for the next command.
    pub(crate) next: Option<bool>,
}

impl Pushes {
    /// Waits for the next line. Never returns if the client receives none.
    pub(crate) async fn next(&mut self) -> Bytes {
        let next = match &mut self.listening {
            Some(listening) => listening.next().await,
            None => None,
        };
        match next {
            Some(line) => line,
            None => std::future::pending().await,
        }
    }
}

impl Session {
    /// Whether the connection accepts only commands for subscriptions. RESP2 cannot tell messages from other replies.
    pub(crate) fn only_subscribes(&self) -> bool {
        !self.writer.is_resp3 && !self.pushes.subscribed.is_empty()
    }

    pub(crate) fn listener(&mut self) -> Listener {
        let listen = || Listening::new(Arc::clone(&self.server), Arc::clone(&self.registration.client));
        self.pushes.listening.get_or_insert_with(listen).listener.clone()
    }

    /// Starts to push a line for each command of the node.
    pub(crate) fn monitor(&mut self) {
        let listener = self.listener();
        self.server.monitors.add(listener);
        self.registration.client.activity.is_monitor.store(true, Relaxed);
    }

    /// Stops all pushed lines.
    pub(crate) fn end_pushes(&mut self) {
        self.pushes = Pushes::default();
        self.registration.client.activity.subscriptions.iter().for_each(|count| count.store(0, Relaxed));
        self.registration.client.activity.is_monitor.store(false, Relaxed);
        self.note_tracking(None, 0);
    }

    /// Shows the state of CLIENT TRACKING to other clients. `redirect` is the id of the client that gets the messages, or 0.
    pub(crate) fn note_tracking(&self, mode: Option<TrackingMode>, redirect: u64) {
        let tracked = &self.registration.client.activity.tracking;
        tracked.is_on.store(mode.is_some(), Relaxed);
        tracked.is_broadcast.store(mode.is_some_and(|mode| mode.is_broadcast), Relaxed);
        tracked.redirect.store(redirect, Relaxed);
        tracked.is_broken.store(false, Relaxed);
    }

    /// Adds all waiting lines to the replies.
    pub(crate) fn push_all(&mut self) {
        self.push_up_to(usize::MAX);
    }

    /// Adds waiting lines to the replies, but not many more bytes than one reply has.
    pub(crate) fn push_waiting(&mut self) {
        self.push_up_to(limits::REPLY_BYTES_MAX);
    }

    /// Adds a line to the replies, unless the user may not receive it any more.
    pub(crate) fn push_line(&mut self, line: &Bytes) {
        login::renew(self);
        if self.pushes.listening.is_some() {
            self.writer.out.extend_from_slice(line);
            self.pushes.pushed_to = self.writer.out.len();
        }
    }

    fn push_up_to(&mut self, bytes: usize) {
        while self.writer.out.len() < bytes
            && let Some(listening) = &mut self.pushes.listening
            && let Some(line) = listening.try_next()
        {
            self.push_line(&line);
        }
        self.recount();
    }

    /// Tracks the keys that a command is about to read, or to write with NOLOOP.
    pub(super) fn track(&mut self, spec: &Spec, command: &Command) {
        // The node does not know the author of a change. If the command may change nothing, the next change may be foreign.
        if self.pushes.tracking.is_some_and(|mode| mode.has_noloop) && is_sure_write(spec, command) {
            let written = keys(spec, command).map(|key| (self.bucket, Bytes::copy_from_slice(key)));
            written.for_each(|key| self.server.tracking.begin_own_write(self.registration.client.id, key));
        }
        let Some(mode) = self.pushes.tracking.filter(|mode| !mode.is_broadcast) else { return };
        if !spec.has(READONLY) || !mode.next.unwrap_or(!mode.opts_in) {
            return;
        }
        let (client, tracking) = (self.registration.client.id, &self.server.tracking);
        for key in keys(spec, command) {
            let at = (self.bucket, Bytes::copy_from_slice(key));
            let nodes = self.node.preference_list(self.bucket, key);
            let copies = match (nodes.contains(&self.node.id()), nodes.len()) {
                (false, _) => Copies::Elsewhere,
                (true, 1) => Copies::OnlyHere,
                (true, _) => Copies::AlsoHere,
            };
            tracking.read(client, at, copies);
        }
    }

    /// Resets the choice of `CLIENT CACHING` after the next command, or after the transaction that begins there.
    pub(crate) fn end_choice(&mut self, last: &Spec) {
        let goes_on = self.transaction.is_open() || last.name == "client|caching";
        if let Some(mode) = self.pushes.tracking.as_mut().filter(|_| !goes_on) {
            mode.next = None;
        }
    }

    /// Invalidates the keys of a write that has its reply. Even a write that has failed may have had an effect.
    #[inline]
    pub(super) fn track_write(&self, spec: &Spec, command: &Command, has_failed: bool) {
        let tracking = &self.server.tracking;
        if !spec.has(WRITE | MAY_WRITE) || tracking.is_empty() {
            return;
        }
        if spec.name.starts_with("flush") {
            tracking.cleared();
        }
        for key in keys(spec, command) {
            tracking.written(self.bucket, key);
            if self.pushes.tracking.is_some_and(|mode| mode.has_noloop) {
                tracking.end_own_write(self.registration.client.id, &(self.bucket, key.clone()), has_failed);
            }
        }
    }

    /// Notes the expiry of the value that a command has read.
    pub(super) fn track_end(&mut self, spec: &Spec, command: &Command) {
        let Some(at_ms) = self.writer.counts.expires_at.take() else { return };
        if self.pushes.tracking.is_some_and(|mode| !mode.is_broadcast) {
            let ends = keys(spec, command).map(|key| (self.bucket, Bytes::copy_from_slice(key)));
            ends.for_each(|key| self.server.tracking.expires(key, at_ms));
        }
    }
}

fn is_sure_write(spec: &Spec, command: &Command) -> bool {
    let is_condition = |word: &Bytes| CONDITIONS.iter().any(|condition| word.eq_ignore_ascii_case(condition));
    SURE_WRITES.contains(&spec.name.as_str())
        && !(spec.name == "set" && command.iter().skip(3).any(is_condition))
}
