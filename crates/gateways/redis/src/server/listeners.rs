//! Pushed lines, which answer no command: the channel from their source to the connection of a client.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use slipring_node::{ClientMemory, Held};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use super::Server;
use super::clients::Client;
use super::reports::Closing;

/// The most waiting lines of one client.
const LINES_MAX: usize = 10_000;
/// The most bytes of waiting lines, apart from a single longer one.
const LINE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// A line and the memory that it holds.
type Line = (Bytes, Held);

/// Sends lines to one client. Clones send to the same client.
#[derive(Clone)]
pub(crate) struct Listener {
    pub(crate) client: Arc<Client>,
    lines: Lines,
}

/// The queue of lines for one client.
#[derive(Clone)]
pub(crate) struct Lines {
    sender: mpsc::Sender<Line>,
    /// The bytes of waiting lines.
    waiting: Arc<AtomicUsize>,
}

/// The receiving end of a [`Listener`]. Dropping it ends all pushed lines of the client.
pub(crate) struct Listening {
    server: Arc<Server>,
    pub(crate) listener: Listener,
    lines: mpsc::Receiver<Line>,
}

impl Listener {
    /// Sends a line. Returns `false` if the client receives no more lines. A client that is too slow is disconnected,
    /// because it must not miss a line.
    pub(crate) fn send(&self, line: &Bytes, memory: &ClientMemory) -> bool {
        self.lines.send(&self.client, line, memory)
    }
}

impl Lines {
    /// The number of waiting lines, and their bytes.
    pub(super) fn backlog(&self) -> (usize, usize) {
        if self.sender.is_closed() {
            return (0, 0);
        }
        (LINES_MAX - self.sender.capacity(), self.waiting.load(Relaxed))
    }

    /// Sends a line to `client`, as [`Listener::send`] does.
    pub(super) fn send(&self, client: &Client, line: &Bytes, memory: &ClientMemory) -> bool {
        let waiting = self.waiting.fetch_add(line.len(), Relaxed);
        let has_room = waiting == 0 || waiting + line.len() <= LINE_BYTES_MAX;
        let held = memory.hold(line.len()).ok().filter(|_| has_room);
        match held.map(|held| self.sender.try_send((line.clone(), held))) {
            Some(Ok(())) => return true,
            Some(Err(TrySendError::Closed(_))) => {}
            Some(Err(TrySendError::Full(_))) | None => {
                client.end(Closing::Slow);
            }
        }
        false
    }
}

impl Listening {
    pub(crate) fn new(server: Arc<Server>, client: Arc<Client>) -> Self {
        let (sender, lines) = mpsc::channel(LINES_MAX);
        let queue = Lines { sender, waiting: Arc::default() };
        client.listens(queue.clone());
        Self { server, listener: Listener { client, lines: queue }, lines }
    }

    /// Waits for the next line.
    pub(crate) async fn next(&mut self) -> Option<Bytes> {
        let line = self.lines.recv().await;
        self.taken(line)
    }

    /// The next line, if one waits.
    pub(crate) fn try_next(&mut self) -> Option<Bytes> {
        let line = self.lines.try_recv().ok();
        self.taken(line)
    }

    fn taken(&self, line: Option<Line>) -> Option<Bytes> {
        let (line, _held) = line?;
        self.listener.lines.waiting.fetch_sub(line.len(), Relaxed);
        Some(line)
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        let client = self.listener.client.id;
        self.server.monitors.remove(client);
        self.server.tracking.remove(client);
    }
}
