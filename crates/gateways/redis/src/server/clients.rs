//! The open connections, for the limit, for CLIENT LIST and for CLIENT KILL.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slipring_node::ClientMemory;
use slipring_node::accounts::{Caller, DEFAULT_USER};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::listeners::Lines;
use super::reports::{Closing, Reports};

/// The list of open connections. Clones share it.
#[derive(Clone)]
pub(crate) struct Clients(Arc<Shared>);

struct Shared {
    /// The limit for open connections, and the highest limit that clients may set.
    limit: AtomicUsize,
    limit_max: usize,
    accepted: AtomicU64,
    /// The high bits of all ids, or 0 if ids need only be unique on this node.
    id_prefix: AtomicU64,
    rejected: AtomicU64,
    open: Mutex<BTreeMap<u64, Arc<Client>>>,
    reports: Arc<Reports>,
}

/// The connections of a node that were active last.
#[derive(Serialize, Deserialize)]
pub struct ActiveClients {
    /// The number of all connections.
    pub connections: usize,
    /// The fields of `CLIENT LIST` for each selected connection, and `tot-cmds` as in Redis 8. Long values are cut.
    pub fields: Vec<BTreeMap<String, String>>,
}

/// The two ends of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ends {
    /// The client's address.
    pub peer: String,
    /// The node's address.
    pub local: String,
    /// The file descriptor of the node's socket, or -1.
    pub file: i64,
}

impl From<String> for Ends {
    /// The ends of a connection without a socket. Only the client's name is known.
    fn from(peer: String) -> Self {
        Self { peer, local: String::new(), file: -1 }
    }
}

/// One connection, as other clients see it.
pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) ends: Ends,
    since: Instant,
    label: Mutex<Label>,
    pub(crate) activity: Activity,
    task: OnceLock<AbortHandle>,
    /// The queue for pushed lines, once the connection has one.
    lines: Mutex<Option<Lines>>,
    pub(super) reports: Arc<Reports>,
    /// Whether the end of the connection is reported.
    is_reported: AtomicBool,
}

/// The names and settings of a client.
#[derive(Clone, Default)]
pub(crate) struct Label {
    pub(crate) name: Bytes,
    pub(crate) library: Bytes,
    pub(crate) library_version: Bytes,
    pub(crate) bucket: u32,
    pub(crate) is_resp3: bool,
    /// The user of the last login, or of the first command.
    pub(crate) caller: Option<Arc<Caller>>,
}

/// Names up to this length count in no budget, and logs keep no more of a name.
pub(crate) const SHORT_NAME_BYTES: usize = 1024;

impl Label {
    /// The bytes that the client has chosen.
    pub(crate) fn bytes(&self) -> usize {
        self.name.len() + self.library.len() + self.library_version.len()
    }
}

/// The last activity of a connection. The connection updates it once per batch of commands.
#[derive(Default)]
pub(crate) struct Activity {
    /// Milliseconds since the begin of the connection.
    at_ms: AtomicU64,
    /// The index of the command in the table.
    pub(crate) command: AtomicUsize,
    /// The number of commands that it has run.
    pub(crate) commands: AtomicU64,
    /// The number of commands in the transaction, or -1.
    pub(crate) queued: AtomicI64,
    pub(crate) queued_bytes: AtomicUsize,
    /// The size of the input buffer.
    pub(crate) input_bytes: AtomicUsize,
    /// The bytes that the client has not read, and the size of the output buffer.
    pub(crate) unsent_bytes: AtomicUsize,
    pub(crate) output_bytes: AtomicUsize,
    pub(crate) is_monitor: AtomicBool,
    /// Present while it waits in a blocking command. `true` ends the wait with an error, `false` as a timeout does.
    pub(crate) blocked: Mutex<Option<tokio::sync::oneshot::Sender<bool>>>,
    /// Whether a command changes users now.
    pub(crate) is_changing_users: AtomicBool,
    pub(crate) tracking: Tracked,
    /// The number of subscriptions: to channels, patterns and sharded channels.
    pub(crate) subscriptions: [AtomicUsize; 3],
}

/// The state of CLIENT TRACKING for a connection.
#[derive(Default)]
pub(crate) struct Tracked {
    pub(crate) is_on: AtomicBool,
    pub(crate) is_broadcast: AtomicBool,
    /// The id of the client that receives the messages, or 0.
    pub(crate) redirect: AtomicU64,
    /// Whether that client missed a message.
    pub(crate) is_broken: AtomicBool,
    /// Whether another client has sent its messages to this one. This stays so until the connection ends.
    pub(crate) is_target: AtomicBool,
}

impl Tracked {
    /// The id of the client that receives the messages; 0 for the client itself, and -1 without tracking.
    pub(crate) fn shown_redirect(&self) -> i64 {
        if self.is_on.load(Relaxed) { self.redirect.load(Relaxed) as i64 } else { -1 }
    }
}

/// An entry in the list of open connections. Dropping it removes the entry.
pub(crate) struct Registration {
    clients: Clients,
    pub(crate) client: Arc<Client>,
}

impl Clients {
    pub(crate) fn new(limit: usize, reports: Reports) -> Self {
        Self(Arc::new(Shared {
            limit: limit.into(),
            limit_max: limit,
            accepted: 0.into(),
            id_prefix: 0.into(),
            rejected: 0.into(),
            open: Mutex::default(),
            reports: Arc::new(reports),
        }))
    }

    pub(crate) fn reports(&self) -> &Reports {
        &self.0.reports
    }

    /// Makes the ids unique in the cluster, with a number that only this node has.
    pub(crate) fn set_node_number(&self, number: u64) {
        self.0.id_prefix.store(number << u32::BITS, Relaxed);
    }

    fn next_id(&self, open: &BTreeMap<u64, Arc<Client>>) -> u64 {
        let prefix = self.0.id_prefix.load(Relaxed);
        loop {
            let count = self.0.accepted.fetch_add(1, Relaxed) + 1;
            // Behind a prefix, the count wraps around.
            let id = if prefix == 0 { count } else { prefix | u64::from(count as u32) };
            if !open.contains_key(&id) {
                return id;
            }
        }
    }

    /// Adds a connection to the list. Returns `None` if the limit is reached.
    pub(crate) fn register(&self, ends: Ends) -> Option<Registration> {
        let mut open = self.0.open.lock();
        if open.len() >= self.limit() {
            drop(open);
            self.0.rejected.fetch_add(1, Relaxed);
            self.0.reports.close(Closing::Full, &ends.peer, "");
            return None;
        }
        let id = self.next_id(&open);
        let (label, task, lines) = (Mutex::default(), OnceLock::new(), Mutex::default());
        let activity = Activity { queued: (-1).into(), ..Activity::default() };
        let (since, reports, is_reported) = (Instant::now(), Arc::clone(&self.0.reports), false.into());
        let client = Arc::new(Client { id, ends, since, label, activity, task, lines, reports, is_reported });
        open.insert(id, Arc::clone(&client));
        Some(Registration { clients: self.clone(), client })
    }

    /// The open connections, the oldest first.
    pub(crate) fn open(&self) -> Vec<Arc<Client>> {
        self.0.open.lock().values().cloned().collect()
    }

    /// Describes the `count` connections with the shortest idle time. `name_of` names commands by their ids.
    pub(crate) fn most_active<'n>(&self, count: usize, name_of: impl Fn(usize) -> &'n str) -> ActiveClients {
        let mut open = self.open();
        open.sort_by_cached_key(|client| client.idle());
        let describe = |client: &Arc<Client>| {
            let line = client.line(&name_of);
            let fields = line.split_ascii_whitespace().filter_map(|field| field.split_once('='));
            let commands = client.activity.commands.load(Relaxed).to_string();
            fields
                .chain([("tot-cmds", commands.as_str())])
                .map(|(name, value)| (name.to_owned(), value.chars().take(SHORT_NAME_BYTES).collect()))
                .collect()
        };
        ActiveClients { connections: open.len(), fields: open.iter().take(count).map(describe).collect() }
    }

    /// The open connection with this id.
    pub(crate) fn find(&self, id: u64) -> Option<Arc<Client>> {
        self.0.open.lock().get(&id).cloned()
    }

    /// The number of clients that wait in a blocking command.
    pub(crate) fn blocked(&self) -> usize {
        self.0.open.lock().values().filter(|client| client.activity.blocked.lock().is_some()).count()
    }

    pub(crate) fn count(&self) -> usize {
        self.0.open.lock().len()
    }

    /// The limit for open connections.
    pub(crate) fn limit(&self) -> usize {
        self.0.limit.load(Relaxed)
    }

    /// The highest limit that the node's open files allow.
    pub(crate) fn limit_max(&self) -> usize {
        self.0.limit_max
    }

    /// Changes the limit. Open connections stay open.
    pub(crate) fn set_limit(&self, limit: usize) {
        self.0.limit.store(limit.min(self.0.limit_max), Relaxed);
    }

    /// The number of connections that were rejected because of the limit.
    pub(crate) fn rejected(&self) -> u64 {
        self.0.rejected.load(Relaxed)
    }

    /// The number of connections that were accepted since the start.
    pub(crate) fn accepted(&self) -> u64 {
        self.0.accepted.load(Relaxed)
    }
}

impl Client {
    pub(crate) fn label(&self) -> Label {
        self.label.lock().clone()
    }

    /// The user at the time of the last login.
    pub(crate) fn caller(&self) -> Option<Arc<Caller>> {
        self.label.lock().caller.clone()
    }

    pub(crate) fn is_resp3(&self) -> bool {
        self.label.lock().is_resp3
    }

    /// Whether the client has subscriptions.
    pub(crate) fn is_subscriber(&self) -> bool {
        self.activity.subscriptions.iter().any(|count| count.load(Relaxed) > 0)
    }

    /// Whether the client receives lines that answer no command.
    pub(crate) fn receives_pushes(&self) -> bool {
        let is_set = |flag: &AtomicBool| flag.load(Relaxed);
        self.is_subscriber() || is_set(&self.activity.is_monitor) || is_set(&self.activity.tracking.is_on)
    }

    /// Whether the client may wait for lines without sending anything.
    pub(crate) fn may_be_silent(&self) -> bool {
        self.receives_pushes() || self.activity.tracking.is_target.load(Relaxed)
    }

    /// The name of the user.
    pub(crate) fn user(&self) -> String {
        self.label.lock().caller.as_ref().map_or(DEFAULT_USER, |caller| caller.name()).to_owned()
    }

    pub(crate) fn relabel(&self, change: impl FnOnce(&mut Label)) {
        change(&mut self.label.lock());
    }

    /// Stores the queue for pushed lines.
    pub(super) fn listens(&self, lines: Lines) {
        *self.lines.lock() = Some(lines);
    }

    /// Pushes a line that another client has caused. Returns `false` if this connection does not receive it.
    pub(crate) fn push(&self, line: &Bytes, memory: &ClientMemory) -> bool {
        let lines = self.lines.lock().clone();
        lines.is_some_and(|lines| lines.send(self, line, memory))
    }

    /// Stores the task that serves the connection, so that other clients can end it. Must be called once.
    pub(crate) fn served_by(&self, task: AbortHandle) {
        let _ = self.task.set(task);
    }

    /// Closes the connection at once. Returns `false` if its task has not started.
    pub(crate) fn end(&self, closing: Closing) -> bool {
        let Some(task) = self.task.get() else { return false };
        self.report(closing, "");
        task.abort();
        true
    }

    /// Counts and logs why the connection ends. Only the first reason counts.
    pub(crate) fn report(&self, closing: Closing, detail: &str) {
        if !self.is_reported.swap(true, Relaxed) {
            self.reports.close(closing, &self.ends.peer, detail);
        }
    }

    /// Notes the client's last command.
    pub(crate) fn touch(&self, now: Instant, command: usize) {
        self.activity.command.store(command, Relaxed);
        let since = now.saturating_duration_since(self.since).as_millis();
        self.activity.at_ms.store(u64::try_from(since).unwrap_or(u64::MAX), Relaxed);
    }

    pub(crate) fn age(&self) -> Duration {
        self.since.elapsed()
    }

    fn idle(&self) -> Duration {
        self.age().saturating_sub(Duration::from_millis(self.activity.at_ms.load(Relaxed)))
    }

    /// The connection's line in CLIENT LIST. `name_of` names commands by their ids.
    pub(crate) fn line<'n>(&self, name_of: impl Fn(usize) -> &'n str) -> String {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (label, activity, age) = (self.label(), &self.activity, self.age());
        let idle = self.idle();
        let queued = activity.queued.load(Relaxed);
        let flags = [
            (activity.is_monitor.load(Relaxed), "O"),
            (self.is_subscriber(), "P"),
            (queued >= 0, "x"),
            (activity.blocked.lock().is_some(), "b"),
            (activity.tracking.is_on.load(Relaxed), "t"),
            (activity.tracking.is_broken.load(Relaxed), "R"),
            (activity.tracking.is_broadcast.load(Relaxed), "B"),
            (self.ends.local.starts_with('/'), "U"),
        ];
        let flags: String = flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect();
        let flags = if flags.is_empty() { "N" } else { &flags };
        let bytes = |counter: &AtomicUsize| counter.load(Relaxed);
        let [channels, patterns, sharded] = activity.subscriptions.each_ref().map(bytes);
        let [input, unsent, output, queued_bytes] =
            [&activity.input_bytes, &activity.unsent_bytes, &activity.output_bytes, &activity.queued_bytes]
                .map(bytes);
        let (lines, line_bytes) = self.lines.lock().as_ref().map_or((0, 0), Lines::backlog);
        let backlog = unsent + line_bytes;
        format!(
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={flags} db={} sub={} psub={} ssub={} \
             multi={queued} watch=0 qbuf={input} qbuf-free=0 argv-mem=0 multi-mem={queued_bytes} rbs={output} \
             rbp={output} obl={unsent} oll={lines} omem={backlog} tot-mem={} events=r cmd={} user={} redir={} resp={} \
             lib-name={} lib-ver={}\n",
            self.id,
            self.ends.peer,
            self.ends.local,
            self.ends.file,
            text(&label.name),
            age.as_secs(),
            idle.as_secs(),
            label.bucket,
            channels,
            patterns,
            sharded,
            input + output.max(unsent) + line_bytes + queued_bytes,
            name_of(bytes(&activity.command)),
            label.caller.as_ref().map_or(DEFAULT_USER, |caller| caller.name()),
            activity.tracking.shown_redirect(),
            if label.is_resp3 { 3 } else { 2 },
            text(&label.library),
            text(&label.library_version),
        )
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.clients.0.open.lock().remove(&self.client.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(peer: &str) -> Ends {
        Ends { peer: peer.to_owned(), local: "c:3".to_owned(), file: 7 }
    }

    #[test]
    fn connection_is_listed_until_it_closes() {
        let clients = Clients::new(10, Reports::default());
        let (first, second) = (clients.register(from("a:1")), clients.register(from("b:2")));
        let lines: Vec<_> = clients.open().iter().map(|client| client.line(|_| "get")).collect();
        let starts = ["id=1 addr=a:1 laddr=c:3 fd=7 name= ", "id=2 addr=b:2 laddr=c:3 fd=7 name= "];
        assert!(lines.iter().zip(starts).all(|(line, start)| line.starts_with(start)), "{lines:?}");
        drop(first);
        assert_eq!((clients.count(), clients.accepted()), (1, 2));
        drop(second);
        assert_eq!(clients.count(), 0);
    }

    #[test]
    fn only_clients_that_wait_for_lines_may_be_silent() {
        let registration =
            Clients::new(1, Reports::default()).register(from("a:1")).expect("below the limit");
        let (client, activity) = (&registration.client, &registration.client.activity);
        client.relabel(|label| label.is_resp3 = true);
        assert!(!client.may_be_silent());
        let flags = [&activity.is_monitor, &activity.tracking.is_on, &activity.tracking.is_target];
        for flag in flags {
            flag.store(true, Relaxed);
            assert!(client.may_be_silent());
            flag.store(false, Relaxed);
        }
        activity.subscriptions[1].store(1, Relaxed);
        assert!(client.may_be_silent());
    }

    #[test]
    fn connection_above_the_limit_is_rejected() {
        let clients = Clients::new(3, Reports::default());
        let mut open: Vec<_> = (0..3).map(|_| clients.register(from("a:1"))).collect();
        assert!(open.iter().all(Option::is_some));
        assert!(clients.register(from("a:1")).is_none());
        assert_eq!((clients.count(), clients.limit(), clients.rejected()), (3, 3, 1));
        open.pop();
        clients.set_limit(2);
        assert!(clients.register(from("a:1")).is_none());
        clients.set_limit(9);
        assert!(clients.register(from("a:1")).is_some() && clients.limit() == 3);
    }
}
