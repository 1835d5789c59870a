//! Pushed lines: commands of other clients for MONITOR, changed keys for CLIENT TRACKING, and messages for subscribers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use slipring_formats::resp::Command;
use slipring_model::limits;
use slipring_node::Internals;

use super::own_writes::OwnWrites;
use super::subscriptions::Subscribed;
use super::{Session, login};
use crate::server::listeners::{Listener, Listening};
use crate::server::monitors;
use crate::server::tracking::Copies;
use crate::spec::flags::{ADMIN, BLOCKING, MAY_WRITE, READONLY, SECRET, WRITE};
use crate::spec::{CommandGroup, Spec, keys};

#[derive(Default)]
pub(crate) struct Pushes {
    listening: Option<Listening>,
    pub(crate) tracking: Option<TrackingMode>,
    pub(super) subscribed: Subscribed,
    /// The end of the pushed lines among the replies to the current command.
    pub(super) pushed_to: usize,
    /// The EXEC that runs. Monitors get it after its commands.
    exec: Option<Box<Command>>,
    /// The calls of the script whose reply was just written.
    pub(super) script_trace: Option<ScriptTrace>,
    /// The number of changes that tracking had seen before the oldest pending script.
    changes_before_scripts: Option<u64>,
    /// Whether tracking holds back the broadcasts for keys of the pending commands.
    holds_broadcasts: bool,
    pub(super) own_writes: OwnWrites,
}

/// The commands that a script has called.
pub(super) struct ScriptTrace {
    pub(super) calls: Vec<Vec<Bytes>>,
    /// Whether no call is missing. The executor limits the size of a trace.
    pub(super) is_whole: bool,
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
    #[inline]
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

    /// Shows a command to clients in MONITOR, unless it is unknown or manages the server.
    pub(super) fn tell_monitors(&mut self, spec: &Spec, words: &[Bytes]) {
        if spec.facts.is_exec && self.transaction.is_under_way() {
            self.pushes.exec = Some(Box::new(words.into()));
        } else if spec.facts.is_listed && !spec.has(ADMIN) {
            let redacted = spec.has(SECRET).then(|| monitors::redact(words));
            self.send_to_monitors(&self.registration.client.ends.peer, redacted.as_deref().unwrap_or(words));
        }
    }

    /// Ends EXEC, after all its replies. As in Redis, monitors see it after its commands.
    pub(crate) fn end_exec(&mut self) {
        self.transaction.end();
        if let Some(exec) = self.pushes.exec.take() {
            self.send_to_monitors(&self.registration.client.ends.peer, &exec);
        }
        if let Some(mode) = &mut self.pushes.tracking {
            mode.next = None;
        }
        self.end_pipeline();
    }

    fn send_to_monitors(&self, client: &str, words: &[Bytes]) {
        let line = monitors::line(self.node.wall_ms(), self.database.number(), client, words);
        self.server.monitors.send(&line, Internals::of(&self.node).client_memory());
    }

    /// Whether the response to a script must list its calls.
    pub(crate) fn observes_scripts(&self) -> bool {
        !self.server.monitors.is_empty() || self.pushes.tracking.is_some()
    }

    /// Shows and tracks the calls of a script, as if its client had sent them.
    pub(super) fn complete_script(&mut self, script: &Spec, words: &[Bytes], is_tracked: bool) {
        let Some(trace) = self.pushes.script_trace.take() else { return };
        let mut read = BTreeSet::new();
        if !trace.is_whole {
            read.extend(keys(script, words));
        }
        for call in &trace.calls {
            let spec = self.server.catalogue.find(call);
            if !self.server.monitors.is_empty() && !spec.has(ADMIN) {
                self.send_to_monitors("lua", call);
            }
            self.track_write(spec, call, false);
            if spec.has(READONLY) {
                read.extend(keys(spec, call));
            }
        }
        self.forget_effects();
        let expires_at = self.writer.counts.expires_at.take();
        let Some(since) = self.pushes.changes_before_scripts.filter(|_| is_tracked) else { return };
        for key in read {
            let at = (self.bucket, Bytes::copy_from_slice(key));
            self.server.tracking.has_read(
                self.registration.client.id,
                at.clone(),
                self.copies_of(key),
                since,
            );
            if let Some(at_ms) = expires_at {
                self.server.tracking.expires(at, at_ms);
            }
        }
    }

    /// Stops all pushed lines.
    pub(crate) fn end_pushes(&mut self) {
        self.end_tracked_commands();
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

    /// Prepares client-side caching for a command that is about to run.
    pub(super) fn track(&mut self, spec: &Spec, command: &[Bytes]) {
        self.begin_own_write(spec, command);
        let client = self.registration.client.id;
        let tracking = &self.server.tracking;
        let named = || keys(spec, command).map(|key| (self.bucket, Bytes::copy_from_slice(key)));
        if spec.has(WRITE | MAY_WRITE)
            && !spec.has(BLOCKING)
            && (!spec.facts.has_one_key || self.transaction.is_running())
        {
            self.pushes.holds_broadcasts |= tracking.hold_broadcasts(client, named(), spec.name == "mset");
        }
        if !self.tracks_reads() {
            return;
        }
        if spec.group == CommandGroup::Scripting {
            self.pushes.changes_before_scripts.get_or_insert_with(|| tracking.change_count());
            // The response tells the keys that the script has read.
            return;
        }
        if spec.has(READONLY) {
            for key in named() {
                let copies = self.copies_of(&key.1);
                tracking.read(client, key, copies);
            }
        }
    }

    /// Whether the client caches the keys that the current command reads.
    #[inline]
    pub(super) fn tracks_reads(&self) -> bool {
        self.pushes.tracking.is_some_and(|mode| !mode.is_broadcast && mode.next.unwrap_or(!mode.opts_in))
    }

    fn copies_of(&self, key: &Bytes) -> Copies {
        let nodes = self.node.preference_list(self.bucket, key);
        match (nodes.contains(&self.node.id()), nodes.len()) {
            (false, _) => Copies::Elsewhere,
            (true, 1) => Copies::OnlyHere,
            (true, _) => Copies::AlsoHere,
        }
    }

    /// Notes that no command is pending.
    #[inline]
    pub(super) fn end_tracked_commands(&mut self) {
        self.pushes.changes_before_scripts = None;
        self.end_own_writes();
        self.release_broadcasts();
    }

    /// Sends the broadcasts that have waited for the end of the pending commands.
    #[inline]
    pub(super) fn release_broadcasts(&mut self) {
        if std::mem::take(&mut self.pushes.holds_broadcasts) {
            self.server.tracking.release_broadcasts(self.registration.client.id);
        }
    }

    /// Resets the choice of `CLIENT CACHING` after the next command, unless a transaction begins there.
    #[inline(always)]
    pub(super) fn end_choice(&mut self, last: &Spec) {
        if let Some(mode) = &mut self.pushes.tracking
            && !self.transaction.is_under_way()
            && last.name != "client|caching"
        {
            mode.next = None;
        }
    }

    /// Invalidates the keys of a write that has its reply. Even a write that has failed may have had an effect.
    #[inline]
    pub(super) fn track_write(&self, spec: &Spec, command: &[Bytes], has_failed: bool) {
        let tracking = &self.server.tracking;
        if !spec.has(WRITE | MAY_WRITE) || tracking.is_empty() || keeps_entries(spec, command) {
            return;
        }
        if has_failed && self.pushes.holds_broadcasts {
            tracking.expect_no_changes(self.registration.client.id);
        }
        if spec.name.starts_with("flush") {
            tracking.cleared();
        }
        for key in keys(spec, command) {
            if self.has_noloop() {
                self.track_own_write(spec, command, key, has_failed);
            } else {
                tracking.written(self.bucket, key, None);
            }
        }
    }

    /// Notes the expiry of the value that a command has read.
    pub(super) fn track_expiry(&mut self, spec: &Spec, command: &[Bytes]) {
        let Some(at_ms) = self.writer.counts.expires_at.take() else { return };
        if self.pushes.tracking.is_some_and(|mode| !mode.is_broadcast) {
            let ends = keys(spec, command).map(|key| (self.bucket, Bytes::copy_from_slice(key)));
            ends.for_each(|key| self.server.tracking.expires(key, at_ms));
        }
    }
}

/// Whether a command changes only the consumer groups or the last id of a stream. Redis invalidates nothing for that.
pub(super) fn keeps_entries(spec: &Spec, command: &[Bytes]) -> bool {
    match spec.name.as_str() {
        "xack" | "xautoclaim" | "xclaim" | "xreadgroup" | "xsetid" => true,
        "xgroup|create" => !command.iter().skip(5).any(|word| word.eq_ignore_ascii_case(b"mkstream")),
        name => name.starts_with("xgroup|"),
    }
}
