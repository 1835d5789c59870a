//! Records warnings that are logged on a test's thread.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::Level;
use tracing::subscriber::DefaultGuard;

/// The time limit for a log message.
const PATIENCE: Duration = Duration::from_secs(40);

/// Records log messages until it is dropped.
pub(crate) struct Log {
    text: Text,
    _kept: DefaultGuard,
}

#[derive(Clone, Default)]
struct Text(Arc<Mutex<String>>);

impl Write for Text {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().push_str(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Log {
    /// Starts to record.
    pub(crate) fn keep() -> Self {
        let text = Text::default();
        let writer = text.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(Level::WARN)
            .with_ansi(false)
            .with_writer(move || writer.clone())
            .finish();
        Self { text, _kept: tracing::subscriber::set_default(subscriber) }
    }

    /// The logged failures of sources, one line each.
    pub(crate) fn failures(&self) -> Vec<String> {
        let text = self.text.0.lock();
        text.lines().filter(|line| line.contains("a source of addresses failed")).map(str::to_owned).collect()
    }

    /// Waits for a logged failure with all these words.
    pub(crate) async fn expect_failure(&self, words: &[&str]) {
        let until = Instant::now() + PATIENCE;
        while !self.failures().iter().any(|line| words.iter().all(|word| line.contains(word))) {
            assert!(Instant::now() < until, "expected {words:?} in {:#?}", self.failures());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}
