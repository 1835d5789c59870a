//! Work on a second thread that shortens the start of a node, while the first one replays the WAL.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

const HEAP_INTERVAL: Duration = Duration::from_millis(20);
/// A start may wait for other nodes without end, but a replay fills the heap early.
const HEAP_CHECKS_MAX: usize = 250;

/// Ends the work when it is dropped.
pub(crate) struct WarmUp {
    stop: Sender<()>,
    /// Absent if the system has no thread to spare. The start is then only slower.
    thread: Option<JoinHandle<()>>,
}

impl WarmUp {
    pub(crate) fn begin() -> Self {
        let (stop, stopped) = channel();
        Self { stop, thread: Builder::new().name("warm-up".to_owned()).spawn(move || run(&stopped)).ok() }
    }
}

impl Drop for WarmUp {
    /// Waits for the thread, because the crypto library frees its generator when the process exits.
    fn drop(&mut self) {
        let _ = self.stop.send(());
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn run(stopped: &Receiver<()>) {
    // The first random byte needs a long measurement of CPU jitter. A failure recurs when the node makes a key.
    let _ = rustls::crypto::aws_lc_rs::default_provider().secure_random.fill(&mut [0]);
    for _ in 0..HEAP_CHECKS_MAX {
        #[cfg(target_os = "linux")]
        crate::huge_pages::follow_heap();
        if stopped.recv_timeout(HEAP_INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}
