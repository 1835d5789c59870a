//! The session of one client. It runs commands in order.
//!
//! A command that waits for other nodes does not delay the next one, unless that one uses the same key or has no keys.
//! Then the session first waits for all pending replies, or the command joins their batch. So each client sees the effects of its
//! commands in order.

mod batches;
mod calls;
mod executing;
mod fan_out;
mod handler;
pub(crate) mod login;
mod meter;
mod posted;
mod pushes;
pub(crate) mod quota;
mod redirect;
mod reply_mode;
mod series;
mod staleness;
mod strong;
mod subscriptions;
mod transaction;
mod view;
mod waiting;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::future::OptionFuture;
use slipring_model::{BucketId, Error, ErrorKind, Mutant};
use slipring_node::{CallOptions, ConnectionRate, Held, Node, Region, Seat};
use slipring_resp::Command;

use super::commands::Found;
use super::reply::error_text;
use super::server::Server;
use super::server::clients::Registration;
use super::server::monitors;
use super::server::reports::Closing;
use super::spec::flags::{ADMIN, BLOCKING, MAY_WRITE, PUBLISHES, PUBSUB, SECRET, WHILE_SUBSCRIBED, WRITE};
use super::spec::{Spec, keys};
use super::time_slice::TimeSlice;
use super::write::Writer;
pub(crate) use executing::Blocked;
pub(crate) use handler::Handler;
use handler::Rest;
use login::Login;
use meter::Meter;
use pushes::Pushes;
pub(crate) use pushes::TrackingMode;
use redirect::Redirections;
pub(crate) use reply_mode::ReplyMode;
pub(crate) use series::Series;
pub(crate) use staleness::Socket;
use staleness::Staleness;
pub(crate) use strong::watch;
pub(crate) use subscriptions::{confirm, subscribe, topics, unsubscribe};
pub(crate) use transaction::Transaction;
pub use view::View;
use waiting::{Content, Waiting};

/// The bytes of one connection that do not count. The limit for connections bounds their sum.
pub(crate) const SMALL_BYTES: usize = 32 * 1024;

/// The session of one client.
pub(crate) struct Session {
    pub(crate) node: Node,
    pub(crate) server: Arc<Server>,
    pub(crate) registration: Registration,
    pub(crate) view: View,
    pub(crate) bucket: BucketId,
    pub(crate) writer: Writer,
    pub(crate) is_closing: bool,
    pub(crate) staleness: Staleness,
    pub(crate) transaction: Transaction,
    pub(crate) choices: Choices,
    pub(crate) pushes: Pushes,
    pub(crate) redirections: Redirections,
    /// Present after a command that must wait for a change of its keys.
    pub(crate) blocked: Option<Box<Blocked>>,
    waiting: Waiting,
    memory: Memory,
    /// The work since other connections on this thread last had their turn.
    pub(crate) time_slice: TimeSlice,
    pub(crate) meter: Meter,
}

/// The choices of a client for its connection. RESET undoes them.
#[derive(Default)]
pub(crate) struct Choices {
    pub(crate) reply_mode: ReplyMode,
    /// The options of its requests.
    pub(crate) options: CallOptions,
    /// The fewest acknowledgements that it has chosen for writes.
    pub(crate) fewest_write_acks: Option<u8>,
    /// Its user.
    pub(crate) login: Login,
}

/// The part of the clients' memory that one connection uses, and its limits.
struct Memory {
    /// The size of the input buffer.
    input_bytes: usize,
    held: Held,
    /// Present if the user has limits. `held` is a part of its memory then.
    seat: Option<Seat>,
    rate: Option<ConnectionRate>,
    /// The next commands on keys that are refused, because the node had no room for them in time.
    refusals: usize,
}

/// The state of replies at the begin of a command.
#[derive(Clone, Copy)]
struct Mark {
    written: usize,
    waiting: usize,
    errors: u64,
}

impl Session {
    pub(crate) fn new(node: Node, server: Arc<Server>, registration: Registration, view: View) -> Self {
        let rate = node.client_limits().connection_rate.map(ConnectionRate::new);
        Self {
            memory: Memory {
                input_bytes: 0,
                held: node.client_memory().held(),
                seat: None,
                rate,
                refusals: 0,
            },
            redirections: Redirections::new(&node),
            waiting: Waiting::new(node.turn()),
            staleness: Staleness::new(&node),
            node,
            server,
            registration,
            view,
            bucket: BucketId(0),
            writer: Writer::default(),
            is_closing: false,
            blocked: None,
            transaction: Transaction::default(),
            choices: Choices::default(),
            pushes: Pushes::default(),
            time_slice: TimeSlice::begin(),
            meter: Meter::begin(),
        }
    }

    /// The part of the ring for commands on all keys.
    pub(crate) fn region(&self) -> Region {
        self.view.region(&self.node, self.bucket)
    }

    /// The buckets that the client sees.
    pub(crate) fn buckets(&self) -> Vec<BucketId> {
        self.view.buckets(&self.node, self.bucket)
    }

    /// Closes the connection after its replies, and reports why.
    pub(crate) fn close(&mut self, closing: Closing, detail: &str) {
        self.registration.client.report(closing, detail);
        self.is_closing = true;
    }

    /// Begins a batch of commands that were read together.
    pub(crate) fn begin(&mut self) {
        self.time_slice = TimeSlice::since(self.meter.restart());
    }

    /// Counts an input buffer of `bytes`. Returns `false` if the clients' memory is full.
    pub(crate) fn count_input(&mut self, bytes: usize) -> bool {
        self.memory.input_bytes = bytes;
        self.has_room()
    }

    /// Counts `bytes` of values that a command collects. Returns `false` if the clients' memory is full.
    pub(crate) fn count_values(&mut self, bytes: usize) -> bool {
        self.waiting.value_bytes = bytes;
        self.has_room()
    }

    /// Whether this connection uses memory that other clients may need.
    pub(crate) fn holds_memory(&self) -> bool {
        self.memory.held.bytes() > 0
    }

    /// Counts the memory of this connection. Returns `false` if the clients' memory is full.
    #[inline]
    fn has_room(&mut self) -> bool {
        let bytes = self.bytes();
        self.memory.held.try_set(bytes)
    }

    /// As [`Self::has_room`], for a large reply.
    ///
    /// The budget had room for the response of a write before its change was stored. So only the limit of a user keeps that reply
    /// from its client, who would otherwise not know the outcome.
    fn has_room_for_reply(&mut self, is_write: bool) -> bool {
        if is_write && self.memory.seat.is_none() {
            self.recount();
            return true;
        }
        self.has_room()
    }

    /// Counts the memory of this connection, even if the clients' memory is full.
    pub(crate) fn recount(&mut self) {
        let bytes = self.bytes();
        self.memory.held.set(bytes);
    }

    fn bytes(&self) -> usize {
        let replies = self.waiting.bytes() + self.writer.out.capacity();
        let kept = self.transaction.bytes() + self.pushes.subscribed.bytes();
        (self.memory.input_bytes + kept + replies).saturating_sub(SMALL_BYTES)
    }

    #[inline]
    fn mark(&self) -> Mark {
        let (written, errors) = (self.writer.out.len(), self.writer.counts.error_count);
        Mark { written, waiting: self.waiting.len(), errors }
    }

    /// Runs one command. Its reply goes to the writer, or to the queue if earlier replies are pending. Takes the command
    /// if its own reply is pending.
    pub(crate) async fn run(&mut self, Found { spec, handler, .. }: Found, command: &mut Command) {
        let before = self.mark();
        self.pushes.pushed_to = 0;
        self.choices.reply_mode.next();
        let denial = login::denial(self, spec, command)
            .or_else(|| self.wrong_bucket(spec, command))
            .or_else(|| quota::refusal(self, spec))
            .or_else(|| self.hold_fan_out(spec, command));
        let runs_now = denial.is_none() && spec.accepts(command.len()) && !self.transaction.queues(spec);
        if runs_now {
            self.tell_monitors(spec, command);
            self.track(spec, command);
        }
        match denial {
            None => {
                if let Some(rest) = self.dispatch(spec, handler, command) {
                    rest.await;
                }
            }
            Some(denial) => self.in_order(|session| session.refuse(spec, &denial)),
        }
        // This must come before a pause, because the reply is not counted until then.
        let confirms = runs_now && spec.confirms();
        if !self.has_room() && !confirms {
            self.blocked = None;
            self.take_back(before, spec.has(WRITE | MAY_WRITE) && runs_now);
        }
        if self.choices.reply_mode.is_silent() && !confirms {
            self.hide(before);
        }
        if runs_now {
            self.measure(spec, command, before);
        } else {
            self.meter.restart();
        }
        self.pause_if_due().await;
    }

    /// The error for a valid command that the selected bucket does not have.
    fn wrong_bucket(&self, spec: &Spec, command: &Command) -> Option<String> {
        if !spec.needs_executor() || !spec.accepts(command.len()) || self.is_strong() {
            return None;
        }
        match self.node.check_collections(self.bucket) {
            _ if spec.needs_order() => Some(self.needs_strong_bucket(&spec.name)),
            checked => checked.err().map(|problem| {
                format!("ERR {} cannot run in this bucket, because {problem}", spec.name.to_uppercase())
            }),
        }
    }

    /// Lets other tasks run if the time slice was over at the end of the last command.
    pub(crate) async fn pause_if_due(&mut self) {
        if self.time_slice.is_over(self.meter.last) {
            self.time_slice.pause().await;
            self.meter.restart();
        }
    }

    /// Shows the command to clients in MONITOR, unless it manages the server or may contain a password.
    fn tell_monitors(&mut self, spec: &Spec, command: &Command) {
        if self.server.monitors.is_empty() || spec.has(ADMIN | SECRET) {
            return;
        }
        if spec.name == "exec" {
            self.pushes.exec = Some(Box::new(command.clone()));
        } else {
            self.send_to_monitors(command);
        }
    }

    /// Shows EXEC to clients in MONITOR, if it was the last command. As in Redis, it follows the commands that it has run.
    #[inline]
    pub(crate) fn show_exec(&mut self) {
        if let Some(exec) = self.pushes.exec.take() {
            self.send_to_monitors(&exec);
        }
    }

    fn send_to_monitors(&self, command: &Command) {
        let place = (self.bucket.0, self.registration.client.ends.peer.as_str());
        let line = monitors::line(self.node.wall_ms(), place, command);
        self.server.monitors.send(&line, self.node.client_memory());
    }

    /// Replaces the reply to the last command by an error, because there is no memory for the reply.
    fn take_back(&mut self, before: Mark, is_write: bool) {
        let error = self.no_room(is_write);
        self.transaction.lacks_room();
        if self.waiting.len() == before.waiting {
            self.writer.out.truncate(before.written.max(self.pushes.pushed_to));
            self.writer.out.shrink_to_fit();
            self.writer.error(error_text(&error));
        } else {
            let (mut writer, text) = (Writer::default(), error_text(&error));
            self.writer.counts.add_error(text.as_bytes());
            writer.error(text);
            self.waiting.replace_last(writer.out);
        }
        self.recount();
    }

    /// Drops the reply to a command that began at `before`.
    fn hide(&mut self, before: Mark) {
        self.writer.out.truncate(before.written.max(self.pushes.pushed_to));
        self.waiting.hide_from(before.waiting);
    }

    /// The error for a command that finds no memory.
    pub(crate) fn no_room(&self, is_write: bool) -> Error {
        match is_write {
            false => self.memory.held.refusal(),
            true => {
                let message = "the command was run, but clients have too many bytes in flight for its reply";
                Error::new(ErrorKind::OutcomeUnknown, message)
            }
        }
    }

    fn dispatch<'s>(&'s mut self, spec: &'static Spec, handler: Handler, command: &'s Command) -> Rest<'s> {
        if !spec.accepts(command.len()) {
            self.in_order(|session| session.refuse(spec, &wrong_arity(&spec.name)));
        } else if self.only_subscribes() && !spec.has(WHILE_SUBSCRIBED) {
            self.in_order(|session| session.refuse_subscribed(spec));
        } else if self.transaction.queues(spec) {
            self.queue(spec, command);
            if Mutant::RunQueued.is_planted() {
                return Some(Box::pin(async move {
                    let before = self.mark();
                    OptionFuture::from(self.execute(spec, handler, command)).await;
                    self.hide(before);
                }));
            }
        } else {
            return self.execute(spec, handler, command);
        }
        None
    }

    /// Runs a command, and begins its trace if it is sampled. A transaction has one trace for all of its commands.
    fn execute<'s>(&'s mut self, spec: &'static Spec, handler: Handler, command: &'s Command) -> Rest<'s> {
        let is_alone = self.transaction.together.is_none() && spec.name != "exec";
        let span = is_alone.then(|| self.node.traces().begin_request(None, || spec.name.clone())).flatten();
        let Some(span) = span else { return self.handle(spec, handler, command) };
        Some(Box::pin(async move {
            let traced = async {
                OptionFuture::from(self.handle(spec, handler, command)).await;
                // A request belongs to the trace within which it is sent.
                self.send_batch();
            };
            span.within(traced).await;
            self.meter.span = Some(span);
        }))
    }

    fn handle<'s>(&'s mut self, spec: &'static Spec, handler: Handler, command: &'s Command) -> Rest<'s> {
        let handler = if self.prefers_executor(spec, command) { Handler::Executor } else { handler };
        if !matches!(handler, Handler::Service(_)) {
            self.waiting.turn.run();
        }
        match handler {
            Handler::Now(run) => {
                self.in_order(|session| run(session, command));
                None
            }
            Handler::Service(service) => calls::call_service(self, (spec, service), command),
            Handler::Executor => self.execute_command(spec, command),
            Handler::Wait(run) => Some(run(self, command)),
        }
    }

    /// Refuses a command before it runs.
    fn refuse(&mut self, spec: &Spec, error: &str) {
        self.server.stats.reject(spec.id);
        self.refuse_unqueued(spec, error.as_bytes());
    }

    /// Refuses a command because of the client's subscriptions.
    fn refuse_subscribed(&mut self, spec: &Spec) {
        let error = format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
             context",
            spec.name
        );
        self.refuse(spec, &error);
    }

    /// Runs `reply`, and queues its output if earlier replies are pending.
    pub(crate) fn in_order(&mut self, reply: impl FnOnce(&mut Self)) {
        let before = self.mark();
        reply(self);
        self.queue_since(before);
    }

    /// Queues the output since `before`, if earlier replies are pending.
    #[inline]
    fn queue_since(&mut self, before: Mark) {
        if before.waiting > 0
            && self.waiting.len() == before.waiting
            && self.writer.out.len() > before.written
        {
            self.waiting.push(Content::Written(self.writer.out.split_off(before.written)));
        }
    }

    /// Whether a command must wait for all pending replies: it uses a key of a pending command, it has no keys, the
    /// queue is full, or the node is busy. A message waits for commands with keys, because its receivers may read these
    /// keys.
    pub(crate) fn comes_after_pending(&self, spec: &Spec, command: &Command) -> bool {
        if spec.has(PUBLISHES) && !self.waiting.has_keys() {
            return self.waiting.is_full();
        }
        self.waiting.len() > 0
            && (self.waiting.is_full()
                || self.node.is_load_high()
                || spec.keys.first == 0
                || spec.has(PUBSUB | BLOCKING)
                || spec.has_hidden_keys()
                || keys(spec, command).any(|key| self.waiting.touches(key)))
    }
}

pub(crate) fn wrong_arity(name: &str) -> String {
    format!("ERR wrong number of arguments for '{name}' command")
}

/// A copy of a command in its own buffer.
fn copy(command: &Command) -> Command {
    let mut all = BytesMut::with_capacity(command.iter().map(Bytes::len).sum());
    command.iter().for_each(|argument| all.extend_from_slice(argument));
    let all = all.freeze();
    let mut at = 0;
    let part = |argument: &Bytes| {
        let from = at;
        at += argument.len();
        all.slice(from..at)
    };
    command.iter().map(part).collect()
}
