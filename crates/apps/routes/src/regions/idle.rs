//! The open connections of a client between its requests.
//!
//! Invariant: no request is sent on a connection whose end has arrived, because a write there would have an unknown outcome.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use futures::FutureExt;
use parking_lot::Mutex;
use slipring_http_client::Duplex;
use tokio::io::AsyncReadExt;
use tokio::runtime::{self, Handle};

const CONNECTIONS_MAX: usize = 64;
/// Short, because only a new connection shows that a machine has vanished before a write is sent to it.
const IDLE_TIME_MAX: Duration = Duration::from_secs(2);

/// The oldest connection comes first.
#[derive(Default)]
pub(super) struct IdleConnections(Mutex<VecDeque<IdleConnection>>);

struct IdleConnection {
    url: String,
    stream: Box<dyn Duplex>,
    since: Instant,
    /// A socket works only while the runtime that opened it runs.
    runtime: runtime::Id,
}

impl IdleConnections {
    /// Keeps a connection whose request and response are complete.
    pub(super) fn put(&self, url: &str, stream: Box<dyn Duplex>) {
        let runtime = Handle::current().id();
        let mut idle = self.0.lock();
        if idle.len() == CONNECTIONS_MAX {
            idle.pop_front();
        }
        idle.push_back(IdleConnection { url: url.to_owned(), stream, since: Instant::now(), runtime });
    }

    /// The most recent connection to an address that is still open.
    pub(super) async fn take(&self, url: &str) -> Option<Box<dyn Duplex>> {
        loop {
            let mut stream = self.remove(url)?;
            // A runtime with one thread looks at its sockets only while the program waits.
            tokio::task::yield_now().await;
            if stream.read_u8().now_or_never().is_none() {
                return Some(stream);
            }
        }
    }

    /// Closes the connections to an address that has failed.
    pub(super) fn close(&self, url: &str) {
        self.0.lock().retain(|connection| connection.url != url);
    }

    fn remove(&self, url: &str) -> Option<Box<dyn Duplex>> {
        let runtime = Handle::current().id();
        let mut idle = self.0.lock();
        idle.retain(|connection| connection.since.elapsed() < IDLE_TIME_MAX);
        let index =
            idle.iter().rposition(|connection| connection.url == url && connection.runtime == runtime)?;
        Some(idle.remove(index)?.stream)
    }
}
